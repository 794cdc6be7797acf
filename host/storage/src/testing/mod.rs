//! Test support for this crate and the server: a simulated disk and scratch directories.

pub mod disk;

/// What a test implements to stand in for a file.
pub use redb::StorageBackend;

/// A directory in memory where that is possible, for what loses no power: a disk would take most of the time.
pub fn scratch() -> tempfile::TempDir {
    let memory = tempfile::tempdir_in("/dev/shm");
    memory.or_else(|_| tempfile::tempdir()).expect("a directory")
}
