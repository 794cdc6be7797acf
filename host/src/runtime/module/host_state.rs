//! The host state of a module instance for one call: what it may read, and its buffered writes.
//!
//! Writes are only buffered here, so a call that fails leaves no trace in the state.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use instar_config::limits::{
    MODULE_MEMORY_BYTES, MODULE_READ_ROWS, MODULE_WRITE_BYTES, MODULE_WRITES,
};
use instar_storage::Tables;

use super::abi::{KeyRefusal, RowRefusal};
use super::types::{Access, KeyValue, Written};
use crate::runtime::engine::fuel::PER_ROW_READ;
use crate::runtime::sandbox::{Abort, CallState, StoreData};
use crate::runtime::{Budget, Fault};

pub(in crate::runtime) struct ModuleState {
    call: CallState,
    /// The module's name, for log lines.
    pub name: String,
    /// Logged lines, as level and text.
    pub lines: Vec<(&'static str, String)>,
    /// `None` during `describe`.
    access: Option<Access>,
    may_write: bool,
    written: Written,
    written_bytes: usize,
}

impl StoreData for ModuleState {
    fn call_state(&mut self) -> &mut CallState {
        &mut self.call
    }
}

/// Whether `key` sorts before `end`. An empty `end` is unbounded.
fn is_before(key: &[u8], end: &[u8]) -> bool {
    end.is_empty() || key < end
}

impl ModuleState {
    pub fn new(name: &str, access: Option<Access>, may_write: bool, fuel: u64) -> Self {
        let budget = Budget { fuel, memory_bytes: MODULE_MEMORY_BYTES };
        ModuleState {
            call: CallState::new(budget),
            name: name.to_owned(),
            lines: Vec::new(),
            access,
            may_write,
            written: Written::default(),
            written_bytes: 0,
        }
    }

    pub fn into_written(self) -> Written {
        self.written
    }

    fn access(&mut self) -> Result<&mut Access, Fault> {
        self.access.as_mut().ok_or_else(|| Fault::new("it reached for the state in `describe`"))
    }

    fn check_key(&mut self, key: &[u8]) -> Result<Result<(), KeyRefusal>, Fault> {
        let granted = self.access()?.prefixes.iter().any(|prefix| key.starts_with(prefix));
        Ok(match (key.is_empty(), granted) {
            (true, _) => Err(KeyRefusal::NoKey),
            (false, true) => Ok(()),
            (false, false) => Err(KeyRefusal::NotGranted),
        })
    }

    /// A range is granted if it starts under a granted prefix and ends no later than that prefix
    /// does.
    fn check_range(&mut self, start: &[u8], end: &[u8]) -> Result<Result<(), KeyRefusal>, Fault> {
        let inside = |prefix: &Bytes| {
            let limit = prefix_end(prefix);
            start.starts_with(prefix)
                && (limit.is_empty() || (!end.is_empty() && end <= limit.as_slice()))
        };
        let granted = self.access()?.prefixes.iter().any(inside);
        Ok(if granted { Ok(()) } else { Err(KeyRefusal::NotGranted) })
    }

    /// Reads one key, and returns the fuel used. Like all reads, it uses at most `fuel`.
    pub fn get(
        &mut self,
        key: &[u8],
        fuel: u64,
    ) -> Result<(Result<Option<KeyValue>, KeyRefusal>, u64), Abort> {
        if let Err(refusal) = self.check_key(key)? {
            return Ok((Err(refusal), 0));
        }
        if let Some(written) = self.written.keys.get(key) {
            let key = Bytes::copy_from_slice(key);
            let own = written.clone().map(|written| own(key, written));
            let used = PER_ROW_READ + own.as_ref().map_or(0, |kv| kv.value.len() as u64);
            return Ok((Ok(own), used));
        }
        let (mut found, used) = self.access()?.keys.range(key, None, 1, fuel)?;
        let found = found.pop();
        Ok((Ok(found.clone()), used + found.as_ref().map_or(0, units_of)))
    }

    /// Reads a range of keys, merged with the buffered writes.
    pub fn range(
        &mut self,
        start: &[u8],
        end: &[u8],
        limit: u32,
        fuel: u64,
    ) -> Result<(Result<Vec<KeyValue>, KeyRefusal>, u64), Abort> {
        if let Err(refusal) = self.check_range(start, end)? {
            return Ok((Err(refusal), 0));
        }
        if !end.is_empty() && start >= end {
            return Ok((Ok(Vec::new()), 0));
        }
        let limit = limit.min(MODULE_READ_ROWS);
        let mut rows = first_written(&self.written.keys, start, end, limit);
        let own_units = rows.len() as u64 * PER_ROW_READ;
        // Each buffered write may hide a stored key.
        let fetch_limit = limit.saturating_add(rows.len() as u32);
        let (found, used) = self.access()?.keys.range(start, Some(end), fetch_limit, fuel)?;
        let mut merged: Vec<KeyValue> = Vec::with_capacity(found.len());
        let complete = found.len() < fetch_limit as usize;
        let last = found.last().map(|kv| kv.key.clone());
        for kv in found {
            if !rows.contains_key(&kv.key) {
                merged.push(kv);
            }
        }
        if !complete && let Some(last) = last {
            rows.retain(|key, _| *key <= last);
        }
        merged.extend(rows.into_iter().filter_map(|(key, row)| row.map(|row| own(key, row))));
        merged.sort_by(|a, b| a.key.cmp(&b.key));
        merged.truncate(limit as usize);
        let units = merged.iter().map(units_of).sum::<u64>();
        Ok((Ok(merged), used + own_units + units))
    }

    pub fn write_key(
        &mut self,
        key: Vec<u8>,
        value: Option<(Vec<u8>, i64)>,
    ) -> Result<Result<(), KeyRefusal>, Abort> {
        if let Err(refusal) = self.check_key(&key)? {
            return Ok(Err(refusal));
        }
        if !self.may_write {
            return Ok(Err(KeyRefusal::ReadOnly));
        }
        let bytes = key.len() + value.as_ref().map_or(0, |(value, _)| value.len());
        let is_new = !self.written.keys.contains_key(key.as_slice());
        if !self.has_room(self.written.keys.len() + usize::from(is_new), bytes) {
            return Ok(Err(KeyRefusal::TooMuch));
        }
        let value = value.map(|(value, lease)| (Bytes::from(value), lease));
        self.written.keys.insert(key.into(), value);
        Ok(Ok(()))
    }

    pub fn stored(&mut self, key: &[u8]) -> Result<Option<Bytes>, Abort> {
        if let Some(written) = self.written.rows.get(key) {
            return Ok(written.clone());
        }
        let access = self.access()?;
        let key = [&access.row_prefix, key].concat();
        let mut row = None;
        access.view.get(access.table, &key, &mut |value| {
            row = Some(Bytes::copy_from_slice(value));
        })?;
        Ok(row)
    }

    /// Reads a range of the module's own rows, merged with the buffered writes, and returns the
    /// fuel used.
    pub fn stored_rows(
        &mut self,
        start: &[u8],
        end: &[u8],
        limit: u32,
        fuel: u64,
    ) -> Result<(Vec<(Bytes, Bytes)>, u64), Abort> {
        let limit = limit.min(MODULE_READ_ROWS);
        if limit == 0 || (!end.is_empty() && start >= end) {
            return Ok((Vec::new(), 0));
        }
        let mut rows = first_written(&self.written.rows, start, end, limit);
        let access = self.access()?;
        let prefix = &access.row_prefix;
        let first = [prefix, start].concat();
        let scan_end = if end.is_empty() { prefix_end(prefix) } else { [prefix, end].concat() };
        // Scan extra rows, so that buffered deletions do not shorten the page.
        let mut left = limit as usize + rows.len();
        let units = |key: &[u8], value: &[u8]| PER_ROW_READ + (key.len() + value.len()) as u64;
        let own = rows.iter().map(|(key, value)| units(key, value.as_deref().unwrap_or_default()));
        let mut used: u64 = own.sum();
        access.view.scan(access.table, &first, &scan_end, false, &mut |key, value| {
            let key = Bytes::copy_from_slice(&key[prefix.len()..]);
            used += units(&key, value);
            rows.entry(key).or_insert_with(|| Some(Bytes::copy_from_slice(value)));
            left -= 1;
            // Once the fuel is exceeded the call traps, so the guest never sees the truncated
            // result.
            let is_done = left == 0 || used > fuel;
            if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        let alive = rows.into_iter().filter_map(|(key, row)| Some((key, row?)));
        Ok((alive.take(limit as usize).collect(), used))
    }

    pub fn write_row(
        &mut self,
        key: Vec<u8>,
        value: Option<Vec<u8>>,
    ) -> Result<Result<(), RowRefusal>, Abort> {
        self.access()?;
        if !self.may_write {
            return Ok(Err(RowRefusal::ReadOnly));
        }
        let bytes = key.len() + value.as_ref().map_or(0, Vec::len);
        let is_new = !self.written.rows.contains_key(key.as_slice());
        if !self.has_room(self.written.rows.len() + usize::from(is_new), bytes) {
            return Ok(Err(RowRefusal::TooMuch));
        }
        self.written.rows.insert(key.into(), value.map(Bytes::from));
        Ok(Ok(()))
    }

    /// Checks a write against the limits, and counts its bytes if it fits.
    fn has_room(&mut self, rows: usize, bytes: usize) -> bool {
        let fits = rows <= MODULE_WRITES && self.written_bytes + bytes <= MODULE_WRITE_BYTES;
        if fits {
            self.written_bytes += bytes;
        }
        fits
    }
}

/// The buffered writes in a range that can be among its first `limit` rows, or can hide one of
/// them.
fn first_written<T: Clone>(
    written: &BTreeMap<Bytes, Option<T>>,
    start: &[u8],
    end: &[u8],
    limit: u32,
) -> BTreeMap<Bytes, Option<T>> {
    let from = Bytes::copy_from_slice(start);
    let mut alive = 0;
    let range = written.range(from..).take_while(|(key, _)| is_before(key, end));
    let first = range.take_while(|(_, value)| {
        let is_needed = alive < limit;
        alive += u32::from(value.is_some());
        is_needed
    });
    first.map(|(key, value)| (key.clone(), value.clone())).collect()
}

/// The fuel cost of returning a key to the guest.
fn units_of(kv: &KeyValue) -> u64 {
    PER_ROW_READ + (kv.key.len() + kv.value.len()) as u64
}

/// A key as the call that wrote it sees it. Its revisions are not known yet.
fn own(key: Bytes, (value, lease): (Bytes, i64)) -> KeyValue {
    KeyValue { key, value, create_revision: 0, mod_revision: 0, version: 0, lease }
}

/// The first key after all keys with this prefix, or empty if there is none.
fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            break;
        }
    }
    end
}
