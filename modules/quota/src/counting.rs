//! Counts existing keys in the background, so that the ledger matches the stored keys.
//!
//! ```text
//! c              the IDs of the quotas for which counting was last started
//! t TASK QUOTA   a task that is not complete, with the last key that it has handled
//! ```
//!
//! No hook reports a new configuration, so `react` compares the quotas' IDs with the row `c`.

use common::{Budget, quoted, unpack};
use instar_sdk::kv::{self, Refusal};
use instar_sdk::{Rejection, log, store, timer};

use crate::Quotas;
use crate::config::{Per, Quota};
use crate::ledger::{self, ACCOUNTS, CHARGES, Charge, row};

const STARTED: &[u8] = b"c";
const TASKS: u8 = b't';
/// Tasks run in this order. The first deletes the rows of a removed quota.
const FORGET: u8 = 0;
/// Charges each key.
const ADD: u8 = 1;
/// Removes the charges for keys that no longer exist.
const SUBTRACT: u8 = 2;

const TIMER: &[u8] = b"count";
/// The timer repeats in case a step fails.
const RETRY_MS: u64 = 60_000;
const STEP_KEYS: usize = 500;
/// The size of a step's keys. Each may be written three times.
const STEP_KEY_BYTES: usize = 512 << 10;
/// Values that are read at once.
pub const BATCH: u32 = 8;

fn task(kind: u8, quota: &[u8]) -> Vec<u8> {
    [&[TASKS, kind], quota].concat()
}

/// Splits a list of IDs. Each is a byte, the length of a prefix, and the prefix.
fn split(mut ids: &[u8]) -> Result<Vec<&[u8]>, Rejection> {
    let mut all = Vec::new();
    while let Some((_, rest)) = ids.split_first() {
        let ([length], prefix) = unpack(rest)?;
        let (id, rest) = ids.split_at((ids.len() - prefix.len() + length as usize).min(ids.len()));
        all.push(id);
        ids = rest;
    }
    Ok(all)
}

/// Whether the rows of an earlier quota with the same ID are still being deleted. Until then
/// nothing may be charged, because charges and sums are deleted separately.
pub fn is_forgetting(quota: &Quota) -> bool {
    store::get(task(FORGET, &quota.id)).is_some()
}

/// Whether the ledger has all keys of a quota.
pub fn is_complete(quotas: &Quotas, quota: &Quota) -> Result<bool, Rejection> {
    let started = store::get(STARTED).unwrap_or_default();
    Ok((started == quotas.ids || split(&started)?.contains(&&quota.id[..]))
        && store::get(task(ADD, &quota.id)).is_none())
}

/// Whether no counting is left to do.
pub fn is_idle(quotas: &Quotas) -> bool {
    store::get(STARTED).is_some_and(|started| started == quotas.ids)
        && store::iter_prefix([TASKS]).next().is_none()
}

/// Starts counting for new quotas, or for all if `again` is set.
pub fn start(quotas: &Quotas, again: bool) -> Result<(), Rejection> {
    let started = store::get(STARTED).unwrap_or_default();
    if started == quotas.ids && !again {
        return Ok(());
    }
    let started = split(&started)?;
    for removed in started.iter().filter(|id| quotas.with_id(id).is_none()) {
        store::put(task(FORGET, removed), [])?;
    }
    for quota in quotas.all.iter().filter(|quota| again || !started.contains(&&quota.id[..])) {
        store::put(task(ADD, &quota.id), [])?;
        store::put(task(SUBTRACT, &quota.id), [])?;
    }
    store::put(STARTED, &quotas.ids)?;
    Ok(timer::set(TIMER, 0, RETRY_MS, [])?)
}

/// Does a bounded part of the first task.
pub fn step(quotas: &Quotas) -> Result<(), Rejection> {
    start(quotas, false)?;
    let Some((name, after)) = store::scan([TASKS], [TASKS + 1], 1).pop() else {
        return Ok(timer::cancel(TIMER)?);
    };
    let (kind, id) = (name[1], &name[2..]);
    let last = match (kind, quotas.with_id(id)) {
        (FORGET, _) => forget(id)?,
        (ADD, Some(quota)) => add(quota, &after)?,
        (SUBTRACT, Some(quota)) => subtract(quota, &after)?,
        _ => None,
    };
    match last {
        Some(last) => store::put(&name, last)?,
        None => store::delete(&name)?,
    }
    Ok(timer::set(TIMER, 0, RETRY_MS, [])?)
}

/// Returns a function that is called with each key, and says whether the step must end.
fn step_limit() -> impl FnMut(&[u8]) -> bool {
    let (budget, mut keys, mut bytes) = (Budget::start(), 0, 0);
    move |key| {
        (keys, bytes) = (keys + 1, bytes + key.len());
        keys >= STEP_KEYS || bytes >= STEP_KEY_BYTES || budget.is_used()
    }
}

fn forget(id: &[u8]) -> Result<Option<Vec<u8>>, Rejection> {
    let mut is_full = step_limit();
    for kind in [CHARGES, ACCOUNTS] {
        for (key, _) in store::iter_prefix(row(kind, id, b"")) {
            store::delete(&key)?;
            if is_full(&key) {
                return Ok(Some(Vec::new()));
            }
        }
    }
    Ok(None)
}

fn add(quota: &Quota, after: &[u8]) -> Result<Option<Vec<u8>>, Rejection> {
    // The writer of an existing key is not known. `subtract` checks the keys that have an owner.
    if quota.per == Per::User {
        return Ok(None);
    }
    let mut is_full = step_limit();
    for stored in common::values(quota.prefix.as_bytes(), after, BATCH) {
        let Ok(stored) = stored else {
            let prefix = quoted(quota.prefix.as_bytes());
            log::warn(format!("cannot count the existing keys: {prefix} is not under a grant"));
            break;
        };
        ledger::settle(quota, &stored.key, Charge::of(quota, &stored, None))?;
        if is_full(&stored.key) {
            return Ok(Some(stored.key));
        }
    }
    Ok(None)
}

fn subtract(quota: &Quota, after: &[u8]) -> Result<Option<Vec<u8>>, Rejection> {
    let (mut is_full, prefix) = (step_limit(), row(CHARGES, &quota.id, b""));
    for (name, charge) in store::iter_prefix(&prefix).after(row(CHARGES, &quota.id, after)) {
        let (key, ([_bytes], owner)) = (&name[prefix.len()..], unpack(&charge)?);
        let stored = match kv::get(key) {
            Err(Refusal::NotGranted) => None,
            stored => stored?,
        };
        ledger::settle(quota, key, stored.and_then(|it| Charge::of(quota, &it, Some(owner))))?;
        if is_full(key) {
            return Ok(Some(key.to_vec()));
        }
    }
    Ok(None)
}
