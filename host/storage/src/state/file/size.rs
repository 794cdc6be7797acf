//! The sizes of the state: the size of its rows, which clients see and the quota limits, and the size of its
//! file.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The number of rows, and the total size of their keys and values.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) rows: u64,
    pub(crate) bytes: u64,
}

impl Totals {
    pub(crate) fn add(&mut self, row_bytes: usize) {
        self.rows += 1;
        self.bytes += row_bytes as u64;
    }

    pub(crate) fn remove(&mut self, row_bytes: usize) {
        self.rows = self.rows.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(row_bytes as u64);
    }
}

/// The sizes of a view.
#[derive(Debug, Clone)]
pub struct Size {
    pub(crate) totals: Totals,
    /// The rows that were put since the file was opened.
    pub(crate) put: Totals,
    /// The highest `totals.bytes` that this file has held.
    pub(crate) peak_bytes: u64,
    /// The keys and values of the derived tables.
    pub(crate) derived_bytes: u64,
    /// By how much the values in the file are shorter than in `totals`.
    pub(crate) compressed_away_bytes: u64,
    pub(crate) has_unpacked_rows: bool,
    pub(crate) disk_usage: DiskUsage,
}

impl Size {
    /// The reported size of an empty state: four of etcd's pages. Sizes are rounded up to a page.
    const EMPTY_BYTES: u64 = 16 << 10;
    const PAGE_BYTES: u64 = 4 << 10;
    /// What a row takes in the file beyond its key and value: its lengths, and a pointer or its
    /// share of the unused end of a page.
    pub(crate) const ROW_BYTES: u64 = 32;

    /// etcd's `dbSizeInUse`: the keys and values of all durable rows, before compression. The quota
    /// limits this.
    pub fn in_use_bytes(&self) -> u64 {
        Self::reported(self.totals.bytes)
    }

    /// etcd's `dbSize`: the highest `in_use_bytes` since the last defragmentation.
    pub fn peak_bytes(&self) -> u64 {
        Self::reported(self.peak_bytes.max(self.totals.bytes))
    }

    /// The disk space that the state file occupies, as of the last checkpoint.
    pub fn file_bytes(&self) -> u64 {
        self.disk_usage.bytes()
    }

    /// An estimate of `file_bytes` after a defragmentation, from format 2 on. The saved derived tables
    /// are compressed, but there can be two copies of them.
    pub fn needed_bytes(&self) -> u64 {
        self.packed_bytes() + self.derived_bytes
    }

    /// The part of `needed_bytes` that is for the durable rows.
    pub(crate) fn packed_bytes(&self) -> u64 {
        let stored_bytes = self.totals.bytes.saturating_sub(self.compressed_away_bytes);
        stored_bytes + self.totals.rows * Self::ROW_BYTES
    }

    /// The number of durable rows that were put since this file was opened.
    pub fn put_rows(&self) -> u64 {
        self.put.rows
    }

    /// The keys and values of those rows.
    pub fn put_bytes(&self) -> u64 {
        self.put.bytes
    }

    /// Whether many rows were written in an earlier format than the file now has.
    pub fn has_unpacked_rows(&self) -> bool {
        self.has_unpacked_rows
    }

    fn reported(bytes: u64) -> u64 {
        Self::EMPTY_BYTES + bytes.next_multiple_of(Self::PAGE_BYTES)
    }
}

/// The file's disk usage as of the last `read`. Clones share the value.
#[derive(Debug, Clone)]
pub(crate) struct DiskUsage {
    bytes: Arc<AtomicU64>,
}

impl DiskUsage {
    pub(crate) fn new(path: &Path) -> Self {
        let disk_usage = Self { bytes: Arc::default() };
        disk_usage.read(path);
        disk_usage
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Updates the value; call it after a write. It counts allocated blocks, because redb doubles
    /// the file's length in advance. An in-memory file counts as 0.
    pub(crate) fn read(&self, path: &Path) {
        let bytes = fs::metadata(path).map_or(0, |metadata| metadata.blocks() * 512);
        self.bytes.store(bytes, Ordering::Relaxed);
    }
}
