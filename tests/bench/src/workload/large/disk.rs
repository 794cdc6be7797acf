//! Estimates the disk space that a large store needs, and compares it with the free space.

use std::path::Path;

use anyhow::{Result, ensure};

use super::GB;
use crate::usage;

/// The size of a database, and of a backup, per byte of pods. They include the history and a margin.
const INSTAR_DATABASE: f64 = 0.5;
const INSTAR_BACKUP: f64 = 1.15;
const ETCD_DATABASE: f64 = 1.25;
/// A member's Raft log is at most as large as the pods, and at most this large.
const LOG_BYTES_MAX: f64 = 1.5 * GB;
/// The free space that a new member needs, as a multiple of the database: its copy, the margin that
/// Instar asks for, and both logs.
const JOIN_SPACE: f64 = 1.5;

/// The space that a run needs, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Needs {
    /// All members.
    store: f64,
    /// The most that a replacement adds. Only a single member has to stay until the new one serves.
    pub replacement: f64,
    pub backup: f64,
    /// One restored member. Instar has its rows twice until its first start.
    restored: f64,
}

impl Needs {
    pub fn estimate(payload_bytes: f64, members: usize, is_instar: bool) -> Self {
        let database = payload_bytes * if is_instar { INSTAR_DATABASE } else { ETCD_DATABASE };
        Self {
            store: (database + payload_bytes.min(LOG_BYTES_MAX)) * members as f64,
            replacement: database * if members == 1 { JOIN_SPACE } else { JOIN_SPACE - 1.0 },
            backup: if is_instar { payload_bytes * INSTAR_BACKUP } else { database },
            restored: if is_instar { 2.0 * database } else { database },
        }
    }

    /// Describes the needs. Fails if not even the store fits.
    pub fn check(&self, free_bytes: u64) -> Result<String> {
        let restore = self.backup + self.store.max(self.restored);
        let totals = [self.store, self.store + self.replacement, restore].map(|bytes| bytes / GB);
        let ([store, replacement, backup], free) = (totals, free_bytes as f64 / GB);
        let text = format!(
            "the store needs about {store:.1} GB of disk, {replacement:.1} GB during the replacement \
             and {backup:.1} GB for the restore; {free:.1} GB are free"
        );
        ensure!(store <= free, "{text}: lower --gigabytes, or set --data-dir to a larger disk");
        Ok(text)
    }
}

/// Says what is missing, unless the disk has room for `bytes` more.
pub fn shortage(directory: &Path, bytes: f64) -> Result<Option<String>> {
    let (needed, free) = (bytes / GB, usage::free_bytes(directory)? as f64 / GB);
    let text = format!("it needs {needed:.1} GB more of disk, and {free:.1} GB are free");
    Ok((needed > free).then_some(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_store_that_does_not_fit_is_rejected() {
        let needs = Needs::estimate(10.0 * GB, 3, false);
        let text = needs.check(43_000_000_000).expect("the store fits");
        assert!(text.contains("42.0 GB of disk") && text.contains("54.5 GB for the"), "{text}");
        let error = needs.check(41_000_000_000).expect_err("it does not fit").to_string();
        assert!(error.contains("41.0 GB are free: lower --gigabytes"), "{error}");
    }
}
