//! Completes an activation or a change of settings, once the module's slot is written: the steps
//! that run the module or the state machine. Also keeps the state of a module's activation hook.

use bytes::Bytes;
use instar_runtime::{CallError, QueryError, Read, Rejection, StateReader, Timer};
use instar_storage::host_table::HOST_TABLE;
use instar_storage::{Overlay, StorageError, Tables};
use prost::Message;
use proto::after_prefix;
use proto::instar::log::FailedStep;

use super::active::ActiveModule;
use super::commands::{FAILED_STEP, module_slot, module_slots, prefix};
use super::mounts::{Mount, Mounts};
use super::reader::{MachineReader, Origin, ReadMode, SharedQuerier};
use super::timers;
use crate::command::{FAILED_PRECONDITION, INTERNAL, reject};
use crate::failure::ApplyFailure;
use crate::host_table;
use crate::limits::MODULE_STEP_REASON_CHARS;
use crate::machine::context::MachineContext;

/// The timer that runs a module's activation hook. The module sets it again for each further step.
pub(super) const HOOK_TIMER: &[u8] = b"instar.activate";

/// The timer that tells a module that it has missed the changes made while it was disabled.
const ENABLED_TIMER: &[u8] = b"instar.enabled";

/// How far a module's activation hook has come.
#[derive(Debug, PartialEq, Eq)]
pub enum HookState {
    /// Also for a module without a hook.
    Done,
    Running,
    /// With the module's own reason, if it gave one.
    Failed(String),
}

pub fn hook_state(tables: &impl Tables, module: &str) -> Result<HookState, StorageError> {
    if timers::read(tables, module, HOOK_TIMER)?.is_some() {
        return Ok(HookState::Running);
    }
    let failed = host_table::row::<FailedStep>(tables, &prefix(FAILED_STEP, module))?;
    Ok(failed.map_or(HookState::Done, |step| HookState::Failed(step.reason)))
}

/// Keeps the step at `cursor` for the next activation or change of settings.
pub(super) fn record_failure(
    overlay: &mut Overlay,
    module: &str,
    cursor: Bytes,
    reason: &str,
) -> Result<(), StorageError> {
    let step =
        FailedStep { cursor, reason: reason.chars().take(MODULE_STEP_REASON_CHARS).collect() };
    overlay.put(HOST_TABLE, &prefix(FAILED_STEP, module), &step.encode_to_vec())
}

/// Returns the cursor of the step that has failed, and forgets the failure.
fn take_failure(overlay: &mut Overlay, module: &str) -> Result<Option<Bytes>, StorageError> {
    let key = prefix(FAILED_STEP, module);
    let Some(step) = host_table::row::<FailedStep>(overlay, &key)? else { return Ok(None) };
    overlay.delete(HOST_TABLE, &key)?;
    Ok(Some(step.cursor))
}

/// Completes an activation. If this returns a rejection, the whole command must be rejected.
/// `has_hook` is set for a version with an activation hook.
pub(crate) fn complete(
    context: MachineContext<'_>,
    overlay: &mut Overlay,
    name: &str,
    has_hook: bool,
) -> Result<Result<(), Rejection>, ApplyFailure> {
    let Some(slot) = module_slot(overlay, name)? else { return Ok(Ok(())) };
    let view = context.view();
    let earlier = module_slot(&*view, name)?;
    let is_new_version = earlier.as_ref().is_none_or(|it| it.digest != slot.digest);
    let is_enabled_again = slot.enabled && earlier.is_some_and(|it| !it.enabled);
    let notices_enabling = match ActiveModule::load(overlay, context.registry, slot)? {
        Ok(module) => module.code.description().notices_enabling,
        Err(rejection) => return Ok(Err(rejection)),
    };
    let failed_cursor = take_failure(overlay, name)?;
    let step = |payload| Timer { after_ms: 0, every_ms: 0, payload };
    let now_ms = view.applied_state().time_ms;
    if is_enabled_again && notices_enabling && context.module_rules().reports_enabling {
        timers::write(overlay, name, ENABLED_TIMER, Some(step(Bytes::new())), now_ms)?;
    }
    if is_new_version {
        // Without a hook, the steps that the previous version has left are cancelled.
        let timer = if has_hook { Some(step(Bytes::new())) } else { None };
        timers::write(overlay, name, HOOK_TIMER, timer, now_ms)?;
    } else if let Some(cursor) = failed_cursor {
        timers::write(overlay, name, HOOK_TIMER, Some(step(cursor)), now_ms)?;
    }
    let before = Mounts::of(&module_slots(&*view)?);
    let mounts = Mounts::of(&module_slots(overlay)?);
    if let Some(mount) = mounts.of_module(name)
        && before.of_module(name) != Some(mount)
    {
        return match mounts.check_overlap(mount) {
            Ok(()) => check_no_keys(context, mount),
            rejected => Ok(rejected),
        };
    }
    Ok(Ok(()))
}

fn check_no_keys(
    context: MachineContext<'_>,
    Mount { prefix, .. }: &Mount,
) -> Result<Result<(), Rejection>, ApplyFailure> {
    let view = context.view();
    let mut reader = MachineReader {
        revision: view.applied_state().revision.max(1),
        tables: view,
        querier: SharedQuerier::new(context.machine),
        mode: ReadMode::Before(None),
        origin: Origin::Client(None),
        wall_time_ms: 0,
    };
    let end = after_prefix(prefix.as_bytes());
    let first = Read { end: Some(&end), keys_only: true, ..Read::key(prefix.as_bytes()) };
    Ok(match reader.range(first, u64::MAX) {
        Ok((keys, _)) if keys.is_empty() => Ok(()),
        Ok(_) => Err(reject(
            FAILED_PRECONDITION,
            format!("cannot mount at {prefix:?}, which has keys: choose another, or delete them"),
        )),
        Err(QueryError::Rejected(rejection)) => Err(rejection),
        Err(QueryError::Failed(CallError::Fault(fault))) => {
            Err(reject(INTERNAL, format!("cannot read the keys under {prefix:?}: {fault}")))
        }
        Err(QueryError::Failed(CallError::Local(failure))) => return Err(failure.into()),
    })
}
