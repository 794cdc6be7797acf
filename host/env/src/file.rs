//! Data files: the Raft log and the state. A simulation injects faults only into these.

use std::fs::File;
use std::io;

use crate::simulator;

/// A data file on a simulated disk.
pub trait SimulatedFile: Send + Sync + std::fmt::Debug {
    fn length(&self) -> io::Result<u64>;
    fn set_length(&self, length: u64) -> io::Result<()>;
    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()>;
    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()>;
    fn sync(&self) -> io::Result<()>;
}

/// Syncs a data file that was written through another descriptor.
pub fn sync_all(file: &File) -> io::Result<()> {
    match simulator::current() {
        Some(simulator) => simulator.sync(file),
        None => file.sync_all(),
    }
}
