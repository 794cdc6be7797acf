//! The host commands that activate, configure, disable and grant prefixes to modules, and the
//! modules' rows in the host table.
//!
//! Like all host commands, they depend only on the log.

use bytes::Bytes;
use instar_runtime::{Fault, Rejection};
use instar_storage::host_table::HOST_TABLE;
use instar_storage::{Overlay, StorageError, Tables};
use prost::Message;
use proto::instar::log as pb;
use proto::instar::v1::FailurePolicy;

use super::{settings, versions};
use crate::command::{
    self, CommandContext, FAILED_PRECONDITION, Failed, INTERNAL, INVALID_ARGUMENT, NOT_FOUND,
    reject,
};
use crate::host_table::{self, MachineDigest};
use crate::limits;
use crate::machine::{environment, upgrade};

/// Key tags in the host table. `host_table` uses the lower ones.
const SLOT: u8 = 16;
pub(super) const ROW: u8 = 17;
pub(super) const TIMER: u8 = 18;
pub(super) const TIMER_BY_DUE_TIME: u8 = 19;
const WALL_CLOCK_ROW: &[u8] = &[20];
pub(super) const REQUEST: u8 = 21;
pub(super) const REQUEST_BY_TIME: u8 = 22;
pub(super) const REQUEST_SIZE: u8 = 23;
pub(super) const FAILED_STEP: u8 = 24;
pub(super) const FORMER_MOUNTS_ROW: &[u8] = &[25];
pub(super) const TENANT_ROWS: u8 = 26;

fn slot_key(name: &str) -> Vec<u8> {
    [&[SLOT], name.as_bytes()].concat()
}

/// The key prefix of a module's rows with this tag. Names never contain a zero byte.
pub(super) fn prefix(tag: u8, name: &str) -> Vec<u8> {
    [&[tag], name.as_bytes(), &[0]].concat()
}

/// The key prefix of a module's private rows.
pub fn row_prefix(name: &str) -> Vec<u8> {
    prefix(ROW, name)
}

/// The key prefixes of everything that a module has stored.
pub(super) fn data_prefixes(name: &str) -> [Vec<u8>; 8] {
    [
        ROW,
        TIMER,
        TIMER_BY_DUE_TIME,
        REQUEST,
        REQUEST_BY_TIME,
        REQUEST_SIZE,
        FAILED_STEP,
        TENANT_ROWS,
    ]
    .map(|tag| prefix(tag, name))
}

/// The latest wall-clock time that a module was told.
pub(super) fn wall_clock_ms(tables: &impl Tables) -> Result<u64, StorageError> {
    Ok(host_table::row::<pb::WallClock>(tables, WALL_CLOCK_ROW)?.map_or(0, |row| row.time_ms))
}

pub(super) fn write_wall_clock(overlay: &mut Overlay, time_ms: u64) -> Result<(), StorageError> {
    overlay.put(HOST_TABLE, WALL_CLOCK_ROW, &pb::WallClock { time_ms }.encode_to_vec())
}

pub(super) fn module_slot(
    tables: &impl Tables,
    name: &str,
) -> Result<Option<pb::ModuleSlot>, StorageError> {
    host_table::row(tables, &slot_key(name))
}

/// The slots of all modules that were activated and not removed, in name order.
pub fn module_slots(tables: &impl Tables) -> Result<Vec<pb::ModuleSlot>, StorageError> {
    let mut slots = Vec::new();
    let mut broken = None;
    host_table::rows(tables, &[SLOT], |_, value| match pb::ModuleSlot::decode(value) {
        Ok(slot) => slots.push(slot),
        Err(error) => broken = Some(error),
    })?;
    match broken {
        None => Ok(slots),
        Some(error) => Err(StorageError::corrupt("the modules' table", error)),
    }
}

pub fn write_slot(overlay: &mut Overlay, slot: &pb::ModuleSlot) -> Result<(), StorageError> {
    overlay.put(HOST_TABLE, &slot_key(&slot.name), &slot.encode_to_vec())
}

/// Whether this component is the module's current or rollback version.
pub(crate) fn needs(slot: &pb::ModuleSlot, digest: &MachineDigest) -> bool {
    slot.digest == digest.as_slice() || slot.previous == digest.as_slice()
}

/// Frees a module's name.
pub(crate) fn remove_slot(overlay: &mut Overlay, name: &str) -> Result<(), StorageError> {
    overlay.delete(HOST_TABLE, &slot_key(name))
}

/// Activates a module, or another version of it.
pub(crate) fn activate(
    activate: &pb::ActivateModule,
    overlay: &mut Overlay,
    context: &CommandContext<'_>,
) -> Result<(), Failed> {
    let pb::ActivateModule { name, digest, prefixes, .. } = activate;
    let key: MachineDigest = command::digest_of(digest)?;
    check_prefixes(prefixes)?;
    let blob = command::whole(overlay, &key, true)?;
    check_ready(overlay, name, &key, &context.voters)?;
    let slots = module_slots(overlay)?;
    if slots.iter().any(|slot| slot.removing && slot.name == *name) {
        let message = format!("the module {name:?} is being removed: put it again, and then this");
        return Err(reject(FAILED_PRECONDITION, message).into());
    }
    if slots.len() >= limits::MODULES && slots.iter().all(|slot| slot.name != *name) {
        let message = format!("there are {} modules already, as many as may be", limits::MODULES);
        return Err(reject(FAILED_PRECONDITION, message).into());
    }
    let before = slots.iter().find(|slot| slot.name == *name);
    versions::check_settings_version(before, activate.expected_settings_version.as_deref())?;
    let rules = &environment::of(&host_table::slots(overlay)?).rules().modules;
    let stored = before.and_then(|it| it.settings.clone());
    let settings = settings::merge(stored, activate.settings.as_ref())?;
    let policy = if rules.has_failure_policies {
        policy_after(activate, before)
    } else {
        FailurePolicy::Unspecified
    };
    let mut slot = pb::ModuleSlot {
        name: name.clone(),
        digest: digest.clone(),
        prefixes: prefixes.clone(),
        enabled: true,
        failure_policy: policy.into(),
        settings,
        previous: match before {
            Some(slot) if slot.digest == *digest => slot.previous.clone(),
            Some(slot) => slot.digest.clone(),
            None => Bytes::new(),
        },
        missed_reactions: before.and_then(|it| it.missed_reactions.clone()),
        ..pb::ModuleSlot::default()
    };
    if rules.records_versions && activate.is_rollback {
        slot = versions::rolled_back(slot, before)?;
    } else if rules.records_versions {
        slot.rollback = before.and_then(|before| versions::rollback_after(activate, before));
    }
    if !activate.replaces.is_empty() {
        slot.prefixes = replaced(before, &activate.replaces)?.prefixes.clone();
        upgrade::note_activated(digest, overlay)?;
    }
    if !blob.prefixes.is_empty() {
        // From now on the slot holds the granted prefixes.
        let blob = pb::Blob { prefixes: Vec::new(), ..blob };
        host_table::write_blob(overlay, &key, &blob)?;
    }
    versions::pass_over_others(overlay, &slot)?;
    Ok(write_slot(overlay, &slot)?)
}

/// The slot that a step of an upgrade replaces. An operator's change since the step was planned wins.
fn replaced<'s>(
    before: Option<&'s pb::ModuleSlot>,
    expected: &Bytes,
) -> Result<&'s pb::ModuleSlot, Rejection> {
    let unchanged = before.filter(|slot| slot.enabled && slot.digest == *expected);
    unchanged.ok_or_else(|| reject(FAILED_PRECONDITION, "the module was disabled or replaced"))
}

/// Rejects a component unless every voter can run it under this name.
fn check_ready(
    tables: &impl Tables,
    name: &str,
    digest: &MachineDigest,
    voters: &[u64],
) -> Result<(), Failed> {
    let readiness = host_table::readiness(tables, digest)?;
    for voter in voters {
        let refusal = match readiness.get(voter) {
            None => "has not compiled this module yet: try again".to_owned(),
            Some(ready) if !ready.refusal.is_empty() => {
                format!("cannot run this module: {}", ready.refusal)
            }
            Some(ready) if ready.name != name => {
                return Err(name_mismatch(name, &ready.name).into());
            }
            Some(_) => continue,
        };
        let message = format!("member {voter:x} {refusal}");
        return Err(reject(FAILED_PRECONDITION, message).into());
    }
    Ok(())
}

/// Changes a module's settings. The caller must then run its `init`.
pub(crate) fn configure(
    configure: &pb::ConfigureModule,
    overlay: &mut Overlay,
) -> Result<(), Failed> {
    let slot = module_slot(overlay, &configure.name)?.filter(|slot| !slot.removing);
    let mut slot = slot.ok_or_else(|| unknown(&configure.name))?;
    versions::check_settings_version(Some(&slot), configure.expected_settings_version.as_deref())?;
    slot.settings = settings::merge(slot.settings, configure.settings.as_ref())?;
    Ok(write_slot(overlay, &slot)?)
}

/// The policy that the activation names, or else the module's previous policy, or else `reject`.
fn policy_after(activate: &pb::ActivateModule, before: Option<&pb::ModuleSlot>) -> FailurePolicy {
    let mut chosen =
        [activate.failure_policy()].into_iter().chain(before.map(|it| it.failure_policy()));
    chosen.find(|policy| *policy != FailurePolicy::Unspecified).unwrap_or(FailurePolicy::Reject)
}

/// Records the prefixes that a component gets when it is activated.
pub(crate) fn grant(grant: &pb::GrantModule, overlay: &mut Overlay) -> Result<(), Failed> {
    let key = command::digest_of(&grant.digest)?;
    check_prefixes(&grant.prefixes)?;
    let blob =
        pb::Blob { prefixes: grant.prefixes.clone(), ..command::whole(overlay, &key, true)? };
    Ok(host_table::write_blob(overlay, &key, &blob)?)
}

fn check_prefixes(prefixes: &[Bytes]) -> Result<(), Rejection> {
    let (max_count, max_bytes) = (limits::MODULE_PREFIXES, limits::MODULE_PREFIX_BYTES);
    if prefixes.len() <= max_count && prefixes.iter().all(|prefix| prefix.len() <= max_bytes) {
        return Ok(());
    }
    let message =
        format!("a module may be granted {max_count} prefixes of {max_bytes} bytes at most");
    Err(reject(INVALID_ARGUMENT, message))
}

fn name_mismatch(name: &str, own: &str) -> Rejection {
    reject(FAILED_PRECONDITION, format!("this component calls itself {own:?}, and not {name:?}"))
}

pub(crate) fn disable(disable: &pb::DisableModule, overlay: &mut Overlay) -> Result<(), Failed> {
    let slots = module_slots(overlay)?;
    let Some(slot) = slots.into_iter().find(|slot| slot.name == disable.name) else {
        return Err(unknown(&disable.name).into());
    };
    versions::pass_over_others(overlay, &slot)?;
    Ok(write_slot(overlay, &pb::ModuleSlot { enabled: false, ..slot })?)
}

pub(crate) fn unknown(name: &str) -> Rejection {
    let message =
        format!("there is no module {name:?}: `instarctl module list` shows those there are");
    reject(NOT_FOUND, message)
}

/// The rejection for a call or query of a module that is not enabled.
pub(super) fn not_enabled(name: &str, slot: Option<&pb::ModuleSlot>) -> Rejection {
    match slot {
        None => unknown(name),
        Some(slot) if !is_disabled_by_failures(slot) => {
            reject(FAILED_PRECONDITION, format!("the module {name:?} is disabled"))
        }
        Some(slot) => {
            let (failures, reason) = (slot.failures, Fault::explain(&slot.last_failure));
            let message = format!(
                "the module {name:?} is disabled since it failed {failures} times in a row: {reason}"
            );
            reject(FAILED_PRECONDITION, message)
        }
    }
}

/// The rejection that a client gets when a module fails.
pub(super) fn failed(name: &str, fault: &Fault) -> Rejection {
    reject(INTERNAL, format!("the module {name:?} failed on this request: {fault}"))
}

/// Whether a module's consecutive failures have reached the limit of a policy that disables it.
pub fn is_disabled_by_failures(slot: &pb::ModuleSlot) -> bool {
    let disables = match slot.failure_policy() {
        FailurePolicy::Unspecified | FailurePolicy::Disable => true,
        FailurePolicy::Reject | FailurePolicy::Ignore => false,
    };
    disables && slot.failures >= limits::MODULE_FAILURES
}

/// The slot after a failure. `stored` is the fault as the state records it.
pub(crate) fn after_failure(slot: &pb::ModuleSlot, stored: &str) -> pb::ModuleSlot {
    let failures = slot.failures.saturating_add(1);
    let mut slot = pb::ModuleSlot { failures, last_failure: stored.to_owned(), ..slot.clone() };
    slot.enabled &= !is_disabled_by_failures(&slot);
    slot
}

/// Writes or deletes the private rows of the module with this [`row_prefix`].
pub fn write_rows(
    overlay: &mut Overlay,
    prefix: &[u8],
    rows: impl IntoIterator<Item = (Bytes, Option<Bytes>)>,
) -> Result<(), StorageError> {
    for (key, value) in rows {
        let key = [prefix, &key].concat();
        match value {
            Some(value) => overlay.put(HOST_TABLE, &key, &value)?,
            None => overlay.delete(HOST_TABLE, &key)?,
        }
    }
    Ok(())
}
