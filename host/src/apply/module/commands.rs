//! Which modules there are, as the state has it: activated, disabled, failing. And their own rows.
//!
//! As in `machine_commands`, everything here is a function of the log alone, and in the host's own table.

use bytes::Bytes;
use instar_config::limits;
use instar_storage::host_table::HOST_TABLE;
use instar_storage::{Overlay, StorageError, Tables};
use prost::Message;
use proto::instar::log as pb;
use proto::instar::v1::FailurePolicy;

use crate::apply::machine::commands::{
    self as machine_commands, CommandContext, FAILED_PRECONDITION, Failed, INVALID_ARGUMENT,
    MachineDigest, NOT_FOUND, refuse,
};
use crate::apply::machine::environment;
use crate::runtime::Rejection;

/// Kinds of rows in the host's table, beside those of `machine_commands`.
const SLOT: u8 = 16;
const ROW: u8 = 17;

fn slot_key(name: &str) -> Vec<u8> {
    [&[SLOT], name.as_bytes()].concat()
}

/// What the keys of a module's own rows begin with. No name has a zero byte.
pub fn row_prefix(name: &str) -> Vec<u8> {
    [&[ROW], name.as_bytes(), &[0]].concat()
}

/// All modules that were ever activated, in the order of their names.
pub fn module_slots(tables: &impl Tables) -> Result<Vec<pb::ModuleSlot>, StorageError> {
    let mut slots = Vec::new();
    let mut broken = None;
    machine_commands::rows(tables, &[SLOT], |_, value| match pb::ModuleSlot::decode(value) {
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

/// Whether a module runs this component, or can go back to it.
pub(crate) fn needs(slot: &pb::ModuleSlot, digest: &MachineDigest) -> bool {
    slot.digest == digest.as_slice() || slot.previous == digest.as_slice()
}

/// Frees a module's name.
pub(crate) fn remove_slot(overlay: &mut Overlay, name: &str) -> Result<(), StorageError> {
    overlay.delete(HOST_TABLE, &slot_key(name))
}

/// Puts a module, or another version of it, in its place.
pub(crate) fn activate(
    activate: &pb::ActivateModule,
    overlay: &mut Overlay,
    circumstances: &CommandContext<'_>,
) -> Result<(), Failed> {
    let pb::ActivateModule { name, digest, prefixes, .. } = activate;
    let key: MachineDigest = machine_commands::digest_of(digest)?;
    check_prefixes(prefixes)?;
    let blob = machine_commands::whole(overlay, &key, true)?;
    let readiness = machine_commands::readiness(overlay, &key)?;
    for voter in &circumstances.voters {
        let refusal = match readiness.get(voter) {
            None => "has not compiled this module yet: try again".to_owned(),
            Some(ready) if !ready.refusal.is_empty() => {
                format!("cannot run this module: {}", ready.refusal)
            }
            Some(ready) if ready.name != *name => {
                return Err(named_otherwise(name, &ready.name).into());
            }
            Some(_) => continue,
        };
        let message = format!("member {voter:x} {refusal}");
        return Err(refuse(FAILED_PRECONDITION, message).into());
    }
    let slots = module_slots(overlay)?;
    if slots.iter().any(|slot| slot.removing && slot.name == *name) {
        let message = format!("the module {name:?} is being removed: put it again, and then this");
        return Err(refuse(FAILED_PRECONDITION, message).into());
    }
    if slots.len() >= limits::MODULES && slots.iter().all(|slot| slot.name != *name) {
        let message = format!("there are {} modules already, as many as may be", limits::MODULES);
        return Err(refuse(FAILED_PRECONDITION, message).into());
    }
    let before = slots.iter().find(|slot| slot.name == *name);
    let policy = match environment::of(&machine_commands::slots(overlay)?).has_failure_policies() {
        true => policy_after(activate, before),
        false => FailurePolicy::Unspecified,
    };
    let slot = pb::ModuleSlot {
        name: name.clone(),
        digest: digest.clone(),
        prefixes: prefixes.clone(),
        enabled: true,
        failure_policy: policy.into(),
        previous: match before {
            Some(slot) if slot.digest == *digest => slot.previous.clone(),
            Some(slot) => slot.digest.clone(),
            None => Bytes::new(),
        },
        ..pb::ModuleSlot::default()
    };
    if !blob.prefixes.is_empty() {
        // From now on the slot says what it is granted.
        let blob = pb::Blob { prefixes: Vec::new(), ..blob };
        machine_commands::write_blob(overlay, &key, &blob)?;
    }
    Ok(write_slot(overlay, &slot)?)
}

/// The policy that an activation names, or else the one that the operator chose before, or else `reject`.
fn policy_after(activate: &pb::ActivateModule, before: Option<&pb::ModuleSlot>) -> FailurePolicy {
    let mut chosen =
        [activate.failure_policy()].into_iter().chain(before.map(|it| it.failure_policy()));
    chosen.find(|policy| *policy != FailurePolicy::Unspecified).unwrap_or(FailurePolicy::Reject)
}

/// Notes what a component is to be granted.
pub(crate) fn grant(grant: &pb::GrantModule, overlay: &mut Overlay) -> Result<(), Failed> {
    let key = machine_commands::digest_of(&grant.digest)?;
    check_prefixes(&grant.prefixes)?;
    let blob = pb::Blob {
        prefixes: grant.prefixes.clone(),
        ..machine_commands::whole(overlay, &key, true)?
    };
    Ok(machine_commands::write_blob(overlay, &key, &blob)?)
}

fn check_prefixes(prefixes: &[Bytes]) -> Result<(), Rejection> {
    let (most, most_bytes) = (limits::MODULE_PREFIXES, limits::MODULE_PREFIX_BYTES);
    if prefixes.len() <= most && prefixes.iter().all(|prefix| prefix.len() <= most_bytes) {
        return Ok(());
    }
    let message = format!("a module may be granted {most} prefixes of {most_bytes} bytes at most");
    Err(refuse(INVALID_ARGUMENT, message))
}

fn named_otherwise(name: &str, own: &str) -> Rejection {
    refuse(FAILED_PRECONDITION, format!("this component calls itself {own:?}, and not {name:?}"))
}

pub(crate) fn disable(disable: &pb::DisableModule, overlay: &mut Overlay) -> Result<(), Failed> {
    let slots = module_slots(overlay)?;
    let Some(slot) = slots.into_iter().find(|slot| slot.name == disable.name) else {
        return Err(unknown(&disable.name).into());
    };
    Ok(write_slot(overlay, &pb::ModuleSlot { enabled: false, ..slot })?)
}

pub(crate) fn unknown(name: &str) -> Rejection {
    let message =
        format!("there is no module {name:?}: `instarctl module list` shows those there are");
    refuse(NOT_FOUND, message)
}

/// Whether a module has failed as often in a row as its policy tolerates.
pub fn is_disabled_by_failures(slot: &pb::ModuleSlot) -> bool {
    let disables = match slot.failure_policy() {
        FailurePolicy::Unspecified | FailurePolicy::Disable => true,
        FailurePolicy::Reject | FailurePolicy::Ignore => false,
    };
    disables && slot.failures >= limits::MODULE_FAILURES
}

/// The slot after a failure. `stored` is what the state keeps of the fault.
pub(crate) fn after_failure(slot: &pb::ModuleSlot, stored: &str) -> pb::ModuleSlot {
    let failures = slot.failures.saturating_add(1);
    let mut slot = pb::ModuleSlot { failures, last_failure: stored.to_owned(), ..slot.clone() };
    slot.enabled &= !is_disabled_by_failures(&slot);
    slot
}

/// Puts rows of a module's own in their place.
pub(crate) fn write_rows(
    overlay: &mut Overlay,
    name: &str,
    rows: impl IntoIterator<Item = (Bytes, Option<Bytes>)>,
) -> Result<(), StorageError> {
    let prefix = row_prefix(name);
    for (key, value) in rows {
        let key = [&prefix, &*key].concat();
        match value {
            Some(value) => overlay.put(HOST_TABLE, &key, &value)?,
            None => overlay.delete(HOST_TABLE, &key)?,
        }
    }
    Ok(())
}
