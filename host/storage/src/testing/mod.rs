//! Test support for this crate and the server: a simulated disk and scratch directories.

pub mod disk;

/// The trait that a test implements to simulate a file.
pub use redb::StorageBackend;

/// A temporary directory, in memory if possible: fsyncs on a real disk would dominate the test
/// time.
pub fn scratch() -> tempfile::TempDir {
    let memory = tempfile::tempdir_in("/dev/shm");
    memory.or_else(|_| tempfile::tempdir()).expect("create a temporary directory")
}
