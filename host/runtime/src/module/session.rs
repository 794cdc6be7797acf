//! One call's view of the state: its grants, its reads, and its buffered writes. Both versions of
//! the interface use it.
//!
//! Writes are only buffered here, so a call that fails leaves no trace in the state. Methods that
//! read return the fuel to charge, and stop once that exceeds the `fuel` passed in, or once the
//! result exceeds the module's memory ([`ReadLimit`]).

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use proto::after_prefix;

use super::read_limit::{ReadLimit, RowPage};
use super::types::{Access, Export, KeyValue, Read, StateReader, Timer, Written};
use crate::engine::fuel::{PER_KEY_READ, PER_ROW_READ, PER_ROW_WRITTEN};
use crate::limits::{
    MODULE_LEASES, MODULE_READ_ROWS, MODULE_TIMER_BYTES, MODULE_V2_WRITE_BYTES, MODULE_V2_WRITES,
    MODULE_WRITE_BYTES, MODULE_WRITES,
};
use crate::{Fault, QueryError};

/// The refusals of the WIT interfaces `kv`, `store` (and `timer`) and `lease`, in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyRefusal {
    NotGranted,
    TooMuch,
    ReadOnly,
    NoKey,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RowRefusal {
    TooMuch,
    ReadOnly,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LeaseRefusal {
    NotGranted,
    TooMuch,
    ReadOnly,
    NotFound,
}

/// How much one call may write.
#[derive(Clone, Copy)]
pub(super) struct WriteLimits {
    /// The limit on written keys. The same limit applies separately to the total of written rows and timers.
    count: usize,
    bytes: usize,
}

impl WriteLimits {
    pub const VERSION_1: Self = Self { count: MODULE_WRITES, bytes: MODULE_WRITE_BYTES };
    pub const VERSION_2: Self = Self { count: MODULE_V2_WRITES, bytes: MODULE_V2_WRITE_BYTES };
}

pub(super) struct Session {
    /// `None` during `describe` and `init`.
    access: Option<Access>,
    export: Export,
    limits: WriteLimits,
    /// See [`ReadLimit::memory_bytes`].
    memory_bytes: Option<usize>,
    written: Written,
    written_bytes: usize,
}

/// Whether `key` sorts before `end`. An empty `end` is unbounded.
fn is_before(key: &[u8], end: &[u8]) -> bool {
    end.is_empty() || key < end
}

impl Session {
    pub fn new(access: Access, export: Export, limits: WriteLimits, memory_bytes: usize) -> Self {
        let limits_reads = access.environment.rules().guests.imports_stop_at_limits;
        let memory_bytes = if limits_reads { Some(memory_bytes) } else { None };
        Session { access: Some(access), export, limits, memory_bytes, ..Self::without_state() }
    }

    /// A session in which every use of the state is a fault.
    pub fn without_state() -> Self {
        Session {
            access: None,
            export: Export::Query,
            limits: WriteLimits::VERSION_1,
            memory_bytes: None,
            written: Written::default(),
            written_bytes: 0,
        }
    }

    pub fn has_state(&self) -> bool {
        self.access.is_some()
    }

    pub fn into_written(self) -> Written {
        self.written
    }

    fn access(&mut self) -> Result<&mut Access, Fault> {
        self.access.as_mut().ok_or_else(|| Fault::new("it used the state in `describe` or `init`"))
    }

    pub fn reader(&mut self) -> Result<&mut dyn StateReader, Fault> {
        Ok(&mut *self.access()?.reader)
    }

    fn read_limit(&self, fuel: u64) -> ReadLimit {
        ReadLimit { fuel, memory_bytes: self.memory_bytes }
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
            let limit = after_prefix(prefix);
            start.starts_with(prefix)
                && (limit.is_empty() || (!end.is_empty() && end <= limit.as_slice()))
        };
        let granted = self.access()?.prefixes.iter().any(inside);
        Ok(if granted { Ok(()) } else { Err(KeyRefusal::NotGranted) })
    }

    pub fn get(
        &mut self,
        key: &[u8],
        fuel: u64,
    ) -> Result<(Result<Option<KeyValue>, KeyRefusal>, u64), QueryError> {
        if let Err(refusal) = self.check_key(key)? {
            return Ok((Err(refusal), 0));
        }
        if let Some(written) = self.written.keys.get(key) {
            let key = Bytes::copy_from_slice(key);
            let own = written.clone().map(|(value, lease)| KeyValue::unwritten(key, value, lease));
            let used = PER_ROW_READ + own.as_ref().map_or(0, |kv| kv.value.len() as u64);
            return Ok((Ok(own), used));
        }
        let bound = self.read_limit(fuel);
        let read = Read { max_bytes: bound.bytes(), ..Read::key(key) };
        let (mut found, used) = self.reader()?.range(read, fuel).map_err(|it| bound.explain(it))?;
        let found = found.pop();
        Ok((Ok(found.clone()), used + found.as_ref().map_or(0, units_of)))
    }

    /// Reads a range of keys, merged with the buffered writes.
    pub fn range(
        &mut self,
        start: &[u8],
        end: &[u8],
        limit: u32,
        keys_only: bool,
        fuel: u64,
    ) -> Result<(Result<Vec<KeyValue>, KeyRefusal>, u64), QueryError> {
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
        let bound = self.read_limit(fuel);
        let read =
            Read { start, end: Some(end), limit: fetch_limit, keys_only, max_bytes: bound.bytes() };
        let (found, used) = match self.reader()?.range(read, fuel) {
            Err(error) if bound.has_ended(&error) && !keys_only => {
                return self.range_key_by_key(start, end, limit, bound);
            }
            found => found.map_err(|error| bound.explain(error))?,
        };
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
        for (key, row) in rows {
            if let Some((value, lease)) = row {
                merged.push(KeyValue::unwritten(key, value, lease));
            }
        }
        merged.sort_by(|a, b| a.key.cmp(&b.key));
        merged.truncate(limit as usize);
        if keys_only {
            for kv in &mut merged {
                kv.value = Bytes::new();
                kv.lease = 0;
            }
        }
        let units = merged.iter().map(units_of).sum::<u64>();
        Ok((Ok(merged), used + own_units + units))
    }

    /// Repeats a read that passed `bound`. It may have fetched more keys than it returns, because
    /// the writes of this call or entry may hide some; this one fetches only the values it returns.
    fn range_key_by_key(
        &mut self,
        start: &[u8],
        end: &[u8],
        limit: u32,
        bound: ReadLimit,
    ) -> Result<(Result<Vec<KeyValue>, KeyRefusal>, u64), QueryError> {
        let left = |used| bound.fuel.checked_sub(used).ok_or_else(Fault::out_of_fuel);
        let wasted = bound.bytes() as u64;
        let (keys, units) = self.range(start, end, limit, true, left(wasted)?)?;
        let mut found = Vec::new();
        let mut bytes = 0;
        let mut used = wasted + units;
        for KeyValue { key, .. } in keys.into_iter().flatten() {
            let (kv, units) = self.get(&key, left(used)?)?;
            let Ok(Some(kv)) = kv else { continue };
            bytes += kv.key.len() + kv.value.len();
            used += units;
            if bytes > bound.bytes() {
                return Err(bound.exceeded().into());
            }
            found.push(kv);
        }
        Ok((Ok(found), used))
    }

    pub fn write_key(
        &mut self,
        key: Vec<u8>,
        value: Option<(Vec<u8>, i64)>,
    ) -> Result<Result<(), KeyRefusal>, QueryError> {
        if let Err(refusal) = self.check_key(&key)? {
            return Ok(Err(refusal));
        }
        if !self.export.may_write() {
            return Ok(Err(KeyRefusal::ReadOnly));
        }
        let bytes = key.len() + value.as_ref().map_or(0, |(value, _)| value.len());
        let is_new = !self.written.keys.contains_key(key.as_slice());
        if !self.reserve(self.written.keys.len() + usize::from(is_new), bytes) {
            return Ok(Err(KeyRefusal::TooMuch));
        }
        let value = value.map(|(value, lease)| (Bytes::from(value), lease));
        self.written.keys.insert(key.into(), value);
        Ok(Ok(()))
    }

    pub fn stored(&mut self, key: &[u8]) -> Result<Option<Bytes>, QueryError> {
        if let Some(written) = self.written.rows.get(key) {
            return Ok(written.clone());
        }
        let access = self.access()?;
        access.reader.check_rows()?;
        let key = [&access.row_prefix, key].concat();
        let mut row = None;
        access.tables.get(access.table, &key, &mut |value| {
            row = Some(Bytes::copy_from_slice(value));
        })?;
        Ok(row)
    }

    /// Reads a range of the module's own rows, merged with the buffered writes.
    pub fn stored_rows(
        &mut self,
        start: &[u8],
        end: &[u8],
        limit: u32,
        keys_only: bool,
        fuel: u64,
    ) -> Result<(Vec<(Bytes, Bytes)>, u64), QueryError> {
        let limit = limit.min(MODULE_READ_ROWS);
        if limit == 0 || (!end.is_empty() && start >= end) {
            return Ok((Vec::new(), 0));
        }
        let rows = first_written(&self.written.rows, start, end, limit);
        let mut page = RowPage::new(limit, keys_only, self.read_limit(fuel));
        let access = self.access()?;
        access.reader.check_rows()?;
        let prefix = &*access.row_prefix;
        let first = [prefix, start].concat();
        let scan_end = if end.is_empty() { after_prefix(prefix) } else { [prefix, end].concat() };
        // Scan extra rows, so that buffered deletions do not shorten the page.
        let mut left = limit as usize + rows.len();
        let units = |key: &[u8], value: &[u8]| PER_ROW_READ + (key.len() + value.len()) as u64;
        let own = rows.iter().map(|(key, value)| units(key, value.as_deref().unwrap_or_default()));
        let mut used: u64 = own.sum();
        let mut own = rows.iter().peekable();
        access.tables.scan(access.table, &first, &scan_end, false, &mut |key, value| {
            let key = &key[prefix.len()..];
            used += units(key, value);
            let mut is_hidden = false;
            while let Some((own_key, own_value)) = own.next_if(|(own_key, _)| **own_key <= *key) {
                is_hidden = own_key == key;
                if let Some(own_value) = own_value {
                    page.push(own_key, own_value);
                }
            }
            if !is_hidden {
                page.push(key, value);
            }
            left -= 1;
            // Once the fuel is exceeded the call traps, so the guest never sees the truncated
            // result.
            let is_done = left == 0 || used > fuel || page.is_too_large();
            if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        for (key, value) in own {
            if let Some(value) = value {
                page.push(key, value);
            }
        }
        Ok((page.finish()?, used))
    }

    pub fn write_row(
        &mut self,
        key: Vec<u8>,
        value: Option<Vec<u8>>,
    ) -> Result<Result<(), RowRefusal>, QueryError> {
        self.access()?;
        if !self.export.may_write() {
            return Ok(Err(RowRefusal::ReadOnly));
        }
        let bytes = key.len() + value.as_ref().map_or(0, Vec::len);
        let is_new = !self.written.rows.contains_key(key.as_slice());
        if !self.reserve(self.rows_written() + usize::from(is_new), bytes) {
            return Ok(Err(RowRefusal::TooMuch));
        }
        self.written.rows.insert(key.into(), value.map(Bytes::from));
        Ok(Ok(()))
    }

    /// Deletes the first `limit` keys of a range, or none if they exceed the limits.
    pub fn delete_keys(
        &mut self,
        start: &[u8],
        end: &[u8],
        limit: u32,
        fuel: u64,
    ) -> Result<(Result<u32, KeyRefusal>, u64), QueryError> {
        if let Err(refusal) = self.check_range(start, end)? {
            return Ok((Err(refusal), 0));
        }
        if !self.export.may_write() {
            return Ok((Err(KeyRefusal::ReadOnly), 0));
        }
        let (keys, used) = self.first_keys(start, limit, fuel, |this, from, limit, fuel| {
            // A page after the last granted key is refused, and is empty anyway.
            let (page, used) = this.range(from, end, limit, true, fuel)?;
            Ok((page.unwrap_or_default().into_iter().map(|kv| kv.key).collect(), used))
        })?;
        let new = keys.iter().filter(|key| !self.written.keys.contains_key(*key)).count();
        if !self.reserve(self.written.keys.len() + new, keys.iter().map(Bytes::len).sum()) {
            return Ok((Err(KeyRefusal::TooMuch), used));
        }
        let count = keys.len() as u32;
        self.written.keys.extend(keys.into_iter().map(|key| (key, None)));
        Ok((Ok(count), used + u64::from(count) * PER_ROW_WRITTEN))
    }

    /// Like [`Self::delete_keys`], for the module's own rows.
    pub fn delete_rows(
        &mut self,
        start: &[u8],
        end: &[u8],
        limit: u32,
        fuel: u64,
    ) -> Result<(Result<u32, RowRefusal>, u64), QueryError> {
        self.access()?;
        if !self.export.may_write() {
            return Ok((Err(RowRefusal::ReadOnly), 0));
        }
        let (keys, used) = self.first_keys(start, limit, fuel, |this, from, limit, fuel| {
            let (page, used) = this.stored_rows(from, end, limit, true, fuel)?;
            Ok((page.into_iter().map(|(key, _)| key).collect(), used))
        })?;
        let new = keys.iter().filter(|key| !self.written.rows.contains_key(*key)).count();
        if !self.reserve(self.rows_written() + new, keys.iter().map(Bytes::len).sum()) {
            return Ok((Err(RowRefusal::TooMuch), used));
        }
        let count = keys.len() as u32;
        self.written.rows.extend(keys.into_iter().map(|key| (key, None)));
        Ok((Ok(count), used + u64::from(count) * PER_ROW_WRITTEN))
    }

    /// Collects up to `limit` keys page by page, but at most one more than a call may write.
    fn first_keys(
        &mut self,
        start: &[u8],
        limit: u32,
        fuel: u64,
        page: impl Fn(&mut Self, &[u8], u32, u64) -> Result<(Vec<Bytes>, u64), QueryError>,
    ) -> Result<(Vec<Bytes>, u64), QueryError> {
        let limit = (limit as usize).min(self.limits.count + 1);
        let mut keys = Vec::new();
        let mut from = start.to_vec();
        let mut used = 0;
        // With more than this, the deletion is refused anyway.
        let max_bytes = self.memory_bytes.map_or(usize::MAX, |_| self.limits.bytes);
        let mut bytes = 0;
        while keys.len() < limit && used <= fuel && bytes <= max_bytes {
            let wanted = ((limit - keys.len()) as u32).min(MODULE_READ_ROWS);
            let (found, units) = page(self, &from, wanted, fuel - used)?;
            used += units;
            bytes += found.iter().map(Bytes::len).sum::<usize>();
            let is_last_page = found.len() != wanted as usize;
            if let Some(last) = found.last() {
                from = [&last[..], &[0]].concat();
            }
            keys.extend(found);
            if is_last_page {
                break;
            }
        }
        Ok((keys, used))
    }

    /// Sets a timer, or cancels it.
    pub fn write_timer(
        &mut self,
        name: Vec<u8>,
        timer: Option<Timer>,
    ) -> Result<Result<(), RowRefusal>, QueryError> {
        self.access()?;
        if !self.export.may_write() {
            return Ok(Err(RowRefusal::ReadOnly));
        }
        let payload_bytes = timer.as_ref().map_or(0, |timer| timer.payload.len());
        let is_new = !self.written.timers.contains_key(name.as_slice());
        if name.len().max(payload_bytes) > MODULE_TIMER_BYTES
            || !self.reserve(self.rows_written() + usize::from(is_new), name.len() + payload_bytes)
        {
            return Ok(Err(RowRefusal::TooMuch));
        }
        self.written.timers.insert(name.into(), timer);
        Ok(Ok(()))
    }

    pub fn grant_lease(
        &mut self,
        id: i64,
        ttl_s: u32,
    ) -> Result<Result<(), LeaseRefusal>, QueryError> {
        self.access()?;
        if let Err(refusal) = self.check_lease_change() {
            return Ok(Err(refusal));
        }
        self.written.granted.push((id, ttl_s));
        Ok(Ok(()))
    }

    pub fn revoke_lease(
        &mut self,
        id: i64,
        fuel: u64,
    ) -> Result<(Result<(), LeaseRefusal>, u64), QueryError> {
        self.access()?;
        // A revocation has its own revision and reactions, which a reaction cannot start.
        if self.export == Export::React {
            return Ok((Err(LeaseRefusal::ReadOnly), 0));
        }
        if let Err(refusal) = self.check_lease_change() {
            return Ok((Err(refusal), 0));
        }
        if self.written.revoked.contains(&id) {
            return Ok((Err(LeaseRefusal::NotFound), 0));
        }
        let budget = self.read_limit(fuel).of_machine();
        let keys = if self.written.granted.iter().any(|(granted, _)| *granted == id) {
            Some(Vec::new())
        } else {
            self.reader()?.lease_keys(id, budget)?
        };
        let Some(keys) = keys else {
            return Ok((Err(LeaseRefusal::NotFound), PER_KEY_READ));
        };
        let used =
            PER_KEY_READ + keys.iter().map(|key| PER_ROW_WRITTEN + key.len() as u64).sum::<u64>();
        for key in &keys {
            if self.check_key(key)?.is_err() {
                return Ok((Err(LeaseRefusal::NotGranted), used));
            }
        }
        self.written.revoked.push(id);
        Ok((Ok(()), used))
    }

    fn check_lease_change(&self) -> Result<(), LeaseRefusal> {
        if !self.export.may_write() {
            return Err(LeaseRefusal::ReadOnly);
        }
        if self.written.granted.len() + self.written.revoked.len() < MODULE_LEASES {
            Ok(())
        } else {
            Err(LeaseRefusal::TooMuch)
        }
    }

    fn rows_written(&self) -> usize {
        self.written.rows.len() + self.written.timers.len()
    }

    /// Checks a write against the limits, and counts its bytes if it fits.
    fn reserve(&mut self, rows: usize, bytes: usize) -> bool {
        let fits = rows <= self.limits.count && self.written_bytes + bytes <= self.limits.bytes;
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
    let mut first = BTreeMap::new();
    let mut alive = 0;
    for (key, value) in written.range(from..) {
        if alive == limit || !is_before(key, end) {
            break;
        }
        alive += u32::from(value.is_some());
        first.insert(key.clone(), value.clone());
    }
    first
}

/// The fuel cost of returning a key to the guest.
fn units_of(kv: &KeyValue) -> u64 {
    PER_ROW_READ + (kv.key.len() + kv.value.len()) as u64
}
