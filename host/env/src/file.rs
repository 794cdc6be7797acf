//! Data files: the Raft log and the state. A simulation injects faults only into these.

use std::fs::File;
use std::io;
use std::ops::Range;

use crate::simulator;

/// A data file on a simulated disk.
pub trait SimulatedFile: Send + Sync + std::fmt::Debug {
    fn length(&self) -> io::Result<u64>;
    fn set_length(&self, length: u64) -> io::Result<()>;
    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()>;
    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()>;
    fn sync(&self) -> io::Result<()>;
}

/// The size of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    pub total_bytes: u64,
    pub free_bytes: u64,
    /// Further free space, which only root may use. 0 if this process is root's.
    pub root_bytes: u64,
}

/// The disk space that one file occupies.
pub trait Allocation: Send + Sync + std::fmt::Debug {
    fn bytes(&self) -> io::Result<u64>;
    /// Gives space to the holes in a range, and extends the file if it is shorter. No content changes.
    fn allocate(&self, range: Range<u64>) -> io::Result<()>;
    /// Returns a range to the file system. It reads as zeros afterwards.
    fn punch_hole(&self, range: Range<u64>) -> io::Result<()>;
}

/// Syncs a data file that was written through another descriptor.
pub fn sync_all(file: &File) -> io::Result<()> {
    match simulator::current() {
        Some(simulator) => simulator.sync(file),
        None => file.sync_all(),
    }
}
