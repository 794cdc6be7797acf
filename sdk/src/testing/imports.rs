//! The SDK's functions in a native test: the host's imports, with the same rules and limits.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use super::state::{Changes, Effects, KeyChanges, State, Timer};
use crate::context::Caller;
use crate::kv::{self, KeyValue};
use crate::log::Level;
use crate::module::Moment;
use crate::{lease, store, timer};

/// The keys, and separately the rows and timers, that a call writes, and their total size.
const MAX_WRITES: usize = 10_000;
const MAX_WRITE_BYTES: usize = 8 << 20;
/// The keys or rows that a read returns.
const MAX_READ_ROWS: u32 = 1_000;
/// The leases that a call grants or revokes.
const MAX_LEASES: usize = 100;
/// A timer's name, and separately its payload.
const MAX_TIMER_BYTES: usize = 4 << 10;
const MIN_TIMER_INTERVAL_MS: u64 = 10;

/// What the running export may do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Hook {
    Init,
    ReadOnly,
    React,
    /// `call` or `on_timer`.
    Call,
}

/// The current call, with its pending writes.
pub struct Running {
    pub state: Arc<State>,
    pub hook: Hook,
    pub moment: Moment,
    pub caller: Caller,
    pub wall_time_ms: u64,
    pub fuel: u64,
    pub effects: Effects,
    pub written_bytes: usize,
    pub random_words: u64,
    pub log: Vec<String>,
    pub is_engine_specific: bool,
}

thread_local! {
    static CURRENT_CALL: RefCell<Option<Running>> = const { RefCell::new(None) };
}

/// Makes `running` the current call while `export` runs.
pub fn during<R>(running: Running, export: impl FnOnce() -> R) -> (R, Running) {
    CURRENT_CALL.set(Some(running));
    let result = export();
    (result, CURRENT_CALL.take().expect("the current call is still set"))
}

/// For the imports that `init` may use too.
fn in_any_export<R>(import: impl FnOnce(&mut Running) -> R) -> R {
    CURRENT_CALL.with_borrow_mut(|running| {
        import(running.as_mut().expect("no module call is running: use `testing::Host`"))
    })
}

fn in_call<R>(import: impl FnOnce(&mut Running) -> R) -> R {
    in_any_export(|it| {
        assert!(
            it.hook != Hook::Init,
            "`init` sees only the configuration: it cannot use keys, rows, leases, timers, the \
             caller or the time"
        );
        import(it)
    })
}

pub fn get(key: &[u8]) -> Result<Option<KeyValue>, kv::Refusal> {
    in_call(|it| {
        it.check_key(key)?;
        Ok(it.key_value(key))
    })
}

pub fn range(
    start: &[u8],
    end: &[u8],
    limit: u32,
    keys_only: bool,
) -> Result<Vec<KeyValue>, kv::Refusal> {
    in_call(|it| {
        let keys = it.keys_in(start, end, limit.min(MAX_READ_ROWS))?;
        let found = keys.iter().filter_map(|key| it.key_value(key));
        let strip =
            |kv| if keys_only { KeyValue { value: Vec::new(), lease: 0, ..kv } } else { kv };
        Ok(found.map(strip).collect())
    })
}

pub fn put(key: &[u8], value: &[u8], lease: i64) -> Result<(), kv::Refusal> {
    in_call(|it| {
        it.check_key(key)?;
        it.write_keys([(key.to_vec(), Some((value.to_vec(), lease)))].into())
    })
}

pub fn delete(key: &[u8]) -> Result<(), kv::Refusal> {
    in_call(|it| {
        it.check_key(key)?;
        it.write_keys([(key.to_vec(), None)].into())
    })
}

pub fn delete_range(start: &[u8], end: &[u8], limit: u32) -> Result<u32, kv::Refusal> {
    in_call(|it| {
        let keys = it.keys_in(start, end, limit)?;
        let count = keys.len() as u32;
        it.write_keys(keys.into_iter().map(|key| (key, None)).collect()).map(|()| count)
    })
}

pub fn stored(key: &[u8]) -> Option<Vec<u8>> {
    in_call(|it| it.row(key))
}

pub fn stored_rows(start: &[u8], end: &[u8], limit: u32) -> Vec<(Vec<u8>, Vec<u8>)> {
    in_call(|it| {
        let keys = visible(&it.state.rows, &it.effects.rows, start, end, limit.min(MAX_READ_ROWS));
        keys.into_iter().filter_map(|key| it.row(&key).map(|row| (key, row))).collect()
    })
}

pub fn store(key: &[u8], value: Option<&[u8]>) -> Result<(), store::Refusal> {
    in_call(|it| it.write_rows([(key.to_vec(), value.map(<[u8]>::to_vec))].into()))
}

pub fn delete_rows(start: &[u8], end: &[u8], limit: u32) -> Result<u32, store::Refusal> {
    in_call(|it| {
        let keys = visible(&it.state.rows, &it.effects.rows, start, end, limit);
        let count = keys.len() as u32;
        it.write_rows(keys.into_iter().map(|key| (key, None)).collect()).map(|()| count)
    })
}

pub fn grant_lease(ttl_seconds: u32) -> Result<i64, lease::Refusal> {
    in_call(|it| {
        it.check_lease_change(it.hook != Hook::ReadOnly)?;
        it.is_engine_specific = true;
        // Far above the IDs that tests choose, and different for a call and the reaction to it.
        let mut id = (1 << 62) | (it.moment.index << 16) as i64 | ((it.hook as i64) << 12);
        while it.has_lease(id) {
            id += 1;
        }
        it.effects.granted.insert(id, ttl_seconds);
        Ok(id)
    })
}

pub fn revoke_lease(id: i64) -> Result<(), lease::Refusal> {
    in_call(|it| {
        it.check_lease_change(it.hook == Hook::Call)?;
        if !it.has_lease(id) || it.effects.revoked.contains(&id) {
            return Err(lease::Refusal::NotFound);
        }
        if it.state.attached(id).any(|kv| !it.state.covers(&kv.key)) {
            return Err(lease::Refusal::NotGranted);
        }
        it.effects.revoked.insert(id);
        Ok(())
    })
}

pub fn set_timer(
    name: &[u8],
    after_ms: u64,
    every_ms: u64,
    payload: &[u8],
) -> Result<(), timer::Refusal> {
    in_call(|it| {
        let due_ms = it.moment.time_ms.saturating_add(after_ms);
        let every_ms = if every_ms == 0 { 0 } else { every_ms.max(MIN_TIMER_INTERVAL_MS) };
        it.write_timer(name, Some(Timer { due_ms, every_ms, payload: payload.to_vec() }))
    })
}

pub fn cancel_timer(name: &[u8]) -> Result<(), timer::Refusal> {
    in_call(|it| it.write_timer(name, None))
}

pub fn caller() -> Caller {
    in_call(|it| it.caller.clone())
}

pub fn wall_time_ms() -> u64 {
    in_call(|it| it.wall_time_ms)
}

pub fn random(length: u32) -> Vec<u8> {
    in_any_export(|it| {
        it.is_engine_specific = true;
        let entry = if it.hook == Hook::Init { 0 } else { it.moment.index + 1 };
        let seed = mix(mix(entry) ^ it.hook as u64);
        let words = std::iter::repeat_with(|| {
            it.random_words += 1;
            mix(seed.wrapping_add(it.random_words)).to_le_bytes()
        });
        words.flatten().take(length as usize).collect()
    })
}

/// The output function of SplitMix64.
fn mix(word: u64) -> u64 {
    let word = word.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

pub fn fuel_left() -> u64 {
    in_any_export(|it| {
        it.is_engine_specific = true;
        it.fuel
    })
}

pub fn log(level: Level, message: &str) {
    in_any_export(|it| it.log.push(format!("{level:?}: {message}")));
}

/// The first `limit` keys of a range that exist once the changes are applied.
fn visible<V, C>(
    stored: &BTreeMap<Vec<u8>, V>,
    changes: &Changes<C>,
    start: &[u8],
    end: &[u8],
    limit: u32,
) -> Vec<Vec<u8>> {
    let (from, limit) = ((Bound::Included(start), Bound::Unbounded), limit as usize);
    let kept = stored.range::<[u8], _>(from).filter(|(key, _)| !changes.contains_key(*key));
    let put = changes.range::<[u8], _>(from).filter(|(_, change)| change.is_some());
    let keys = kept.map(|(key, _)| key).take(limit).chain(put.map(|(key, _)| key).take(limit));
    let mut keys: Vec<_> = keys.filter(|key| end.is_empty() || key[..] < *end).cloned().collect();
    keys.sort();
    keys.truncate(limit);
    keys
}

impl Running {
    fn check_key(&self, key: &[u8]) -> Result<(), kv::Refusal> {
        match (key.is_empty(), self.state.covers(key)) {
            (true, _) => Err(kv::Refusal::NoKey),
            (false, true) => Ok(()),
            (false, false) => Err(kv::Refusal::NotGranted),
        }
    }

    fn keys_in(&self, start: &[u8], end: &[u8], limit: u32) -> Result<Vec<Vec<u8>>, kv::Refusal> {
        if self.state.covers_range(start, end) {
            Ok(visible(&self.state.keys, &self.effects.keys, start, end, limit))
        } else {
            Err(kv::Refusal::NotGranted)
        }
    }

    fn key_value(&self, key: &[u8]) -> Option<KeyValue> {
        let Some(change) = self.effects.keys.get(key) else {
            return self.state.keys.get(key).cloned();
        };
        let (value, lease) = change.clone()?;
        Some(KeyValue { key: key.to_vec(), value, lease, ..KeyValue::default() })
    }

    fn row(&self, key: &[u8]) -> Option<Vec<u8>> {
        match self.effects.rows.get(key) {
            Some(change) => change.clone(),
            None => self.state.rows.get(key).cloned(),
        }
    }

    fn write_keys(&mut self, changes: KeyChanges) -> Result<(), kv::Refusal> {
        if self.hook == Hook::ReadOnly {
            return Err(kv::Refusal::ReadOnly);
        }
        let added = changes.keys().filter(|key| !self.effects.keys.contains_key(*key)).count();
        let sizes =
            changes.iter().map(|(key, it)| key.len() + it.as_ref().map_or(0, |it| it.0.len()));
        if !self.reserve(self.effects.keys.len() + added, sizes.sum()) {
            return Err(kv::Refusal::TooMuch);
        }
        self.effects.keys.extend(changes);
        Ok(())
    }

    fn write_rows(&mut self, changes: Changes<Vec<u8>>) -> Result<(), store::Refusal> {
        if self.hook == Hook::ReadOnly {
            return Err(store::Refusal::ReadOnly);
        }
        let added = changes.keys().filter(|key| !self.effects.rows.contains_key(*key)).count();
        let sizes = changes.iter().map(|(key, row)| key.len() + row.as_ref().map_or(0, Vec::len));
        if !self.reserve(self.rows_and_timers() + added, sizes.sum()) {
            return Err(store::Refusal::TooMuch);
        }
        self.effects.rows.extend(changes);
        Ok(())
    }

    fn write_timer(&mut self, name: &[u8], change: Option<Timer>) -> Result<(), timer::Refusal> {
        if self.hook == Hook::ReadOnly {
            return Err(timer::Refusal::ReadOnly);
        }
        let payload = change.as_ref().map_or(0, |timer| timer.payload.len());
        let count = self.rows_and_timers() + usize::from(!self.effects.timers.contains_key(name));
        if name.len().max(payload) > MAX_TIMER_BYTES || !self.reserve(count, name.len() + payload) {
            return Err(timer::Refusal::TooMuch);
        }
        self.effects.timers.insert(name.to_vec(), change);
        Ok(())
    }

    fn rows_and_timers(&self) -> usize {
        self.effects.rows.len() + self.effects.timers.len()
    }

    /// Counts `bytes` as written, if they and a total of `count` writes are within the limits.
    fn reserve(&mut self, count: usize, bytes: usize) -> bool {
        let fits = count <= MAX_WRITES && self.written_bytes + bytes <= MAX_WRITE_BYTES;
        if fits {
            self.written_bytes += bytes;
        }
        fits
    }

    fn has_lease(&self, id: i64) -> bool {
        self.state.leases.contains_key(&id) || self.effects.granted.contains_key(&id)
    }

    fn check_lease_change(&self, is_allowed: bool) -> Result<(), lease::Refusal> {
        match (is_allowed, self.effects.granted.len() + self.effects.revoked.len()) {
            (false, _) => Err(lease::Refusal::ReadOnly),
            (true, MAX_LEASES..) => Err(lease::Refusal::TooMuch),
            (true, _) => Ok(()),
        }
    }
}
