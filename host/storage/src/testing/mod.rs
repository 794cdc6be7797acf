//! Test support for this crate and the server: a simulated disk, scratch directories, and the
//! encoders with which the fuzzer builds log files.

pub mod disk;

/// The trait that a test implements to simulate a file.
pub use redb::StorageBackend;

pub use crate::log::layout::{Extent, FILE_HEADER_BYTES, FileHeader, SECTOR_BYTES};
pub use crate::log::record::Record;

/// A temporary directory, in memory if possible: fsyncs on a real disk would dominate the test
/// time.
pub fn scratch() -> tempfile::TempDir {
    let memory = tempfile::tempdir_in("/dev/shm");
    memory.or_else(|_| tempfile::tempdir()).expect("create a temporary directory")
}
