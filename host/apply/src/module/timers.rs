//! The modules' timers in the host table.
//!
//! A timer has two rows: one by name, and an empty one that orders the module's timers by due time.
//! The leader proposes `FireTimer` when one is due (`instar_node::module_timers`). That entry removes or
//! reschedules the timer together with the handler's writes, so it fires exactly once.

use std::ops::ControlFlow;

use bytes::Bytes;
use instar_env::{Bug, RarePath};
use instar_runtime::Timer;
use instar_storage::host_table::HOST_TABLE;
use instar_storage::{Overlay, StorageError, Tables, View};
use prost::Message;
use proto::after_prefix;
use proto::instar::log::ModuleTimer;

use super::commands::{TIMER, TIMER_BY_DUE_TIME, module_slot, prefix};
use crate::host_table;
use crate::limits::{MODULE_TIMER_INTERVAL_MS, MODULE_TIMERS_AT_ONCE};

/// Replicated time resumes from the last entry after a restart. While timers wait, an idle leader
/// therefore logs the time at this interval, or restarts could postpone them forever.
const TIME_CHECKPOINT_MS: u64 = 10_000;

/// What the leader proposes at one point in time.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The module of each entry to propose.
    pub fire: Vec<String>,
    /// How long until the next timer is due.
    pub wait_ms: Option<u64>,
}

pub fn plan(view: &View, now_ms: u64) -> Result<Plan, StorageError> {
    let mut plan = Plan::default();
    let modules = modules_with_timers(view)?;
    for module in &modules {
        for (due_ms, _) in earliest(view, module, MODULE_TIMERS_AT_ONCE)? {
            if due_ms > now_ms {
                plan.wait_ms = plan.wait_ms.into_iter().chain([due_ms - now_ms]).min();
                break;
            }
            plan.fire.push(module.clone());
        }
    }
    let idle_ms = now_ms.saturating_sub(view.applied_state().time_ms);
    if plan.fire.is_empty() && idle_ms >= TIME_CHECKPOINT_MS {
        plan.fire.extend(modules.into_iter().next());
    }
    Ok(plan)
}

fn key(module: &str, name: &[u8]) -> Vec<u8> {
    [&prefix(TIMER, module), name].concat()
}

fn due_key(module: &str, due_ms: u64, name: &[u8]) -> Vec<u8> {
    [&prefix(TIMER_BY_DUE_TIME, module)[..], &due_ms.to_be_bytes(), name].concat()
}

pub(super) fn read(
    tables: &impl Tables,
    module: &str,
    name: &[u8],
) -> Result<Option<ModuleTimer>, StorageError> {
    host_table::row(tables, &key(module, name))
}

/// Sets or cancels a timer at replicated time `now_ms`.
pub(super) fn write(
    overlay: &mut Overlay,
    module: &str,
    name: &[u8],
    timer: Option<Timer>,
    now_ms: u64,
) -> Result<(), StorageError> {
    let stored = timer.map(|Timer { after_ms, every_ms, payload }| ModuleTimer {
        due_ms: now_ms.saturating_add(after_ms),
        every_ms: if every_ms == 0 { 0 } else { every_ms.max(MODULE_TIMER_INTERVAL_MS) },
        payload,
    });
    replace(overlay, module, name, stored.as_ref())
}

fn replace(
    overlay: &mut Overlay,
    module: &str,
    name: &[u8],
    timer: Option<&ModuleTimer>,
) -> Result<(), StorageError> {
    let key = key(module, name);
    let before = host_table::row::<ModuleTimer>(overlay, &key)?;
    if let Some(before) = &before {
        overlay.delete(HOST_TABLE, &due_key(module, before.due_ms, name))?;
    }
    match timer {
        Some(timer) => {
            overlay.put(HOST_TABLE, &key, &timer.encode_to_vec())?;
            overlay.put(HOST_TABLE, &due_key(module, timer.due_ms, name), &[])
        }
        None if before.is_some() => overlay.delete(HOST_TABLE, &key),
        None => Ok(()),
    }
}

/// Removes or reschedules the module's earliest timer if it is due, and returns its name and
/// payload.
pub(super) fn take_due(
    overlay: &mut Overlay,
    module: &str,
    now_ms: u64,
) -> Result<Option<(Vec<u8>, Bytes)>, StorageError> {
    let earliest = earliest(overlay, module, 1)?.pop();
    let is_due = |due_ms: u64| due_ms <= now_ms || Bug::TimerFiresEarly.is_planted();
    let Some((_, name)) = earliest.filter(|(due_ms, _)| is_due(*due_ms)) else {
        RarePath::TimerNotDue.reached();
        return Ok(None);
    };
    let timer = read(overlay, module, &name)?;
    let timer =
        timer.ok_or_else(|| StorageError::corrupt("the modules' timers", "a row is missing"))?;
    let next = (now_ms - timer.due_ms).checked_rem(timer.every_ms).map(|late_ms| ModuleTimer {
        due_ms: (now_ms - late_ms).saturating_add(timer.every_ms),
        ..timer.clone()
    });
    replace(overlay, module, &name, next.as_ref())?;
    Ok(Some((name, timer.payload)))
}

/// The due times and names of a module's `limit` earliest timers.
pub fn earliest(
    tables: &impl Tables,
    module: &str,
    limit: usize,
) -> Result<Vec<(u64, Vec<u8>)>, StorageError> {
    let prefix = prefix(TIMER_BY_DUE_TIME, module);
    let mut timers = Vec::new();
    tables.scan(HOST_TABLE, &prefix, &after_prefix(&prefix), false, &mut |key, _| {
        let parts = key[prefix.len()..].split_first_chunk();
        timers.extend(parts.map(|(due_ms, name)| (u64::from_be_bytes(*due_ms), name.to_vec())));
        if timers.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    Ok(timers)
}

/// The enabled modules that have timers. Without timers this is one lookup.
pub fn modules_with_timers(tables: &impl Tables) -> Result<Vec<String>, StorageError> {
    let mut modules = Vec::new();
    let mut from = vec![TIMER_BY_DUE_TIME];
    while tables.kind(HOST_TABLE).is_some() {
        let mut next = None;
        tables.scan(HOST_TABLE, &from, &[TIMER_BY_DUE_TIME + 1], false, &mut |key, _| {
            let name = key[1..].split(|byte| *byte == 0).next().unwrap_or_default();
            next = Some(String::from_utf8_lossy(name).into_owned());
            ControlFlow::Break(())
        })?;
        let Some(module) = next else { break };
        from = after_prefix(&prefix(TIMER_BY_DUE_TIME, &module));
        if module_slot(tables, &module)?.is_some_and(|slot| slot.enabled) {
            modules.push(module);
        }
    }
    Ok(modules)
}
