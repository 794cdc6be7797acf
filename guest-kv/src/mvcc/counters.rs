//! Per-directory key counts, which serve a prefix count without a scan (version 1.1, schema 2).
//!
//! A directory is a key prefix that ends in a slash. Only a key's first `LEVELS` directories are
//! counted, and only those of at most `DIRECTORY_BYTES`. The table is durable and has two kinds of
//! rows:
//! - `0`: the migration's progress (`Counted`). Until the migration starts the table is empty, so a
//!   rollback to schema 1 is possible.
//! - `1` followed by a directory: the number of live keys in it (8 bytes big-endian). Omitted if
//!   zero.
//!
//! Invariant, at the end of every call: the counts cover exactly the live keys that the migration
//! has passed. The migration runs in key order, so a write updates the counts only if its key is
//! before the migration's cursor. Later keys are counted when the migration reaches them.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use crate::mvcc::revision::number;
use crate::tables::{CURRENT, DIRECTORY, Tables, corrupt};
use crate::types::Progress;

/// Whether this build keeps counts. The crate's unit tests always do.
pub const ENABLED: bool = cfg!(any(test, feature = "counters"));

const COUNTED_KEY: &[u8] = &[0];
const COUNT: u8 = 1;

/// Directories counted per key. Bounds the work that a write of a deeply nested key causes.
const LEVELS: usize = 8;
const DIRECTORY_BYTES: usize = 512;

/// Limits on the keys and directories of one migration step, which takes a few milliseconds.
const STEP_ROWS: u32 = 1000;
const STEP_DIRECTORIES: usize = 1000;

/// The number of directories with pending changes that triggers a write.
const PENDING_DIRECTORIES_MAX: usize = 10_000;

/// The keys that the counts cover.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Counted {
    Nothing,
    /// All keys before this one.
    Before(Vec<u8>),
    Everything,
}

impl Counted {
    fn read<T: Tables>(tables: &T) -> Self {
        if !ENABLED {
            return Counted::Nothing;
        }
        let counted = tables.get(DIRECTORY, COUNTED_KEY, |row| match row {
            [0, key @ ..] => Counted::Before(key.to_vec()),
            [1] => Counted::Everything,
            _ => corrupt("invalid migration progress in the directory table"),
        });
        counted.unwrap_or(Counted::Nothing)
    }

    fn write<T: Tables>(&self, tables: &mut T) {
        match self {
            Counted::Nothing => tables.delete(DIRECTORY, COUNTED_KEY),
            Counted::Before(key) => tables.put(DIRECTORY, COUNTED_KEY, &[&[0], &key[..]].concat()),
            Counted::Everything => tables.put(DIRECTORY, COUNTED_KEY, &[1]),
        }
    }

    fn includes(&self, key: &[u8]) -> bool {
        match self {
            Counted::Nothing => false,
            Counted::Before(next) => key < next.as_slice(),
            Counted::Everything => true,
        }
    }
}

/// Pending count changes from the keys that one transaction creates and deletes.
#[derive(Default)]
pub struct Changes {
    /// Loaded for the first key that has a directory. Transactions never change it.
    counted: Option<Counted>,
    deltas: BTreeMap<Vec<u8>, i64>,
}

impl Changes {
    /// Records that a key was created (1) or deleted (-1).
    pub fn note<T: Tables>(&mut self, tables: &mut T, key: &[u8], change: i64) {
        if !key.contains(&b'/') {
            return;
        }
        let counted = self.counted.get_or_insert_with(|| Counted::read(tables));
        if counted.includes(key) {
            self.add(key, change);
        }
        if self.deltas.len() >= PENDING_DIRECTORIES_MAX {
            std::mem::take(self).write(tables);
        }
    }

    fn add(&mut self, key: &[u8], change: i64) {
        for directory in directories(key) {
            match self.deltas.get_mut(directory) {
                Some(sum) => *sum += change,
                None => drop(self.deltas.insert(directory.to_vec(), change)),
            }
        }
    }

    pub fn write<T: Tables>(self, tables: &mut T) {
        for (directory, change) in self.deltas.into_iter().filter(|(_, change)| *change != 0) {
            let key = row_key(&directory);
            match tables.get(DIRECTORY, &key, read_count).unwrap_or(0).checked_add_signed(change) {
                None => corrupt("directory count is negative"),
                Some(0) => tables.delete(DIRECTORY, &key),
                Some(count) => tables.put(DIRECTORY, &key, &count.to_be_bytes()),
            }
        }
    }
}

/// The number of live keys from `start` to `end`, or `None` unless the range is a directory and the
/// migration has finished.
pub fn count<T: Tables>(tables: &T, start: &[u8], end: &[u8]) -> Option<u64> {
    if !ENABLED || end_of(start)? != end || directories(start).last() != Some(start) {
        return None;
    }
    let is_known = Counted::read(tables) == Counted::Everything;
    is_known.then(|| tables.get(DIRECTORY, &row_key(start), read_count).unwrap_or(0))
}

/// Runs one step of the migration from schema 1, resuming from the progress stored in the table.
pub fn migrate<T: Tables>(tables: &mut T) -> Progress {
    let start = match Counted::read(tables) {
        Counted::Nothing => Vec::new(),
        Counted::Before(key) => key,
        Counted::Everything => return Progress::Done,
    };
    let (mut found, mut full) = (Changes::default(), None);
    let next = tables.scan(CURRENT, &start, &[], STEP_ROWS, &mut |key, _| {
        found.add(key, 1);
        if found.deltas.len() < STEP_DIRECTORIES {
            return ControlFlow::Continue(());
        }
        full = Some([key, &[0]].concat());
        ControlFlow::Break(())
    });
    found.write(tables);
    match full.or(next) {
        Some(next) => {
            Counted::Before(next.clone()).write(tables);
            Progress::More(next)
        }
        None => {
            Counted::Everything.write(tables);
            Progress::Done
        }
    }
}

/// Checks a row of the table against the live keys.
pub fn check_row<T: Tables>(tables: &T, key: &[u8], row: &[u8]) -> Result<(), String> {
    let counted = Counted::read(tables);
    let Some(directory) = key.strip_prefix(&[COUNT]) else {
        return if key == COUNTED_KEY {
            Ok(())
        } else {
            Err(format!("the directories have the malformed row {key:?}"))
        };
    };
    let (Some(count), Some(end)) = (number(row, 0), end_of(directory)) else {
        return Err(format!("directory {directory:?} has no number, or no slash"));
    };
    let end = match counted {
        Counted::Nothing => return Err("keys are counted before the migration".to_owned()),
        Counted::Before(key) => key.min(end),
        Counted::Everything => end,
    };
    let alive = if directory < &end[..] { tables.count(CURRENT, directory, &end) } else { 0 };
    if u64::try_from(count) == Ok(alive) && alive > 0 {
        Ok(())
    } else {
        Err(format!("directory {directory:?} has {alive} keys, and {count} are counted"))
    }
}

/// Checks that each directory of a live key has a count, if the migration has passed the key.
pub fn check_key<T: Tables>(tables: &T, key: &[u8]) -> Result<(), String> {
    if !Counted::read(tables).includes(key) {
        return Ok(());
    }
    let has_count = |directory: &[u8]| tables.get(DIRECTORY, &row_key(directory), |_| ()).is_some();
    match directories(key).find(|directory| !has_count(directory)) {
        None => Ok(()),
        Some(directory) => Err(format!("{key:?} is alive, and {directory:?} is not counted")),
    }
}

fn directories(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    let slashes = key.iter().enumerate().filter(|(_, byte)| **byte == b'/');
    let directories = slashes.map(|(at, _)| &key[..=at]).take(LEVELS);
    directories.take_while(|directory| directory.len() <= DIRECTORY_BYTES)
}

/// The exclusive end of a directory's key range, or `None` if `directory` does not end in a slash.
fn end_of(directory: &[u8]) -> Option<Vec<u8>> {
    let before = directory.strip_suffix(b"/")?;
    Some([before, &[b'/' + 1]].concat())
}

fn row_key(directory: &[u8]) -> Vec<u8> {
    [&[COUNT], directory].concat()
}

fn read_count(row: &[u8]) -> u64 {
    let count = number(row, 0).and_then(|count| u64::try_from(count).ok());
    count.unwrap_or_else(|| corrupt("invalid directory count"))
}

#[cfg(test)]
mod tests;
