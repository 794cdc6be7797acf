//! Executes a batch of entries whose first entry involves modules.
//!
//! The entries run one after another on one overlay, and are committed together. Where the batch
//! ends does not affect any result.

use std::slice;

use instar_raft::types::{Command, Entry};
use instar_runtime::LocalFailure;

use super::active::{ActiveModule, ActiveModules, Work};
use super::draft::Draft;
use super::entry::{EntryContext, Executed};
use super::hooks::apply_request;
use super::kv_access::Effects;
use super::reader::Origin;
use super::{mounted, procedures};
use crate::entries::{command_of, commands_of};
use crate::execution::Execution;
use crate::failure::ApplyFailure;
use crate::limits::MODULE_BATCH_FUEL;
use crate::machine::context::MachineContext;

/// Executes at least the first entry, and at most those before the next barrier. Also returns the
/// enabled modules after them, if they changed.
pub(crate) fn execute(
    context: MachineContext<'_>,
    modules: &ActiveModules,
    entries: &[Entry],
) -> Result<(Execution, Option<ActiveModules>), ApplyFailure> {
    // Version 1 modules read the committed view, and a rollback must be committed before the next
    // entry.
    let is_alone = context.slots.on_probation
        || context.module_rules().reads_committed_state
        || modules.iter().any(ActiveModule::is_version_1);
    let mut time_ms = context.view().applied_state().time_ms;
    let mut draft = Draft::new(context);
    let mut rest = entries;
    let mut commands = Vec::<instar_runtime::Entry>::new();
    let mut outcomes = Vec::new();
    let mut fuel_used = 0;
    let mut has_changed_modules = false;
    while let Some(entry) = rest.first() {
        time_ms = commands.last().map_or(time_ms, |command| command.time_ms);
        let Some(work) = modules.work_of(entry) else {
            let plain;
            (plain, rest) = rest.split_at(modules.plain_entries(rest));
            if plain.is_empty() {
                break;
            }
            let plain = commands_of(plain, time_ms);
            draft.run_machine(&plain)?;
            commands.extend(plain);
            outcomes.append(&mut draft.steps);
            continue;
        };
        assert!(!is_alone || commands.is_empty(), "an entry that is alone begins its batch");
        let command = commands_of(slice::from_ref(entry), time_ms).pop();
        let command = command.ok_or(LocalFailure::Broken)?;
        let stamped = command_of(entry).ok_or(LocalFailure::Broken)?;
        let executed = execute_entry(&mut draft, modules, &command, stamped, &work)?;
        rest = &rest[1..];
        commands.push(command);
        fuel_used += executed.outcome.module_fuel;
        outcomes.push(executed.outcome);
        has_changed_modules = executed.has_changed_modules;
        // The overlay keeps a part of each entry in memory until the batch ends, to be able to undo it.
        let is_full = fuel_used >= MODULE_BATCH_FUEL || draft.tables()?.has_spilled();
        if is_alone || has_changed_modules || is_full {
            break;
        }
    }
    let (applied, switch) = draft.finish(outcomes)?;
    let modules = if has_changed_modules {
        modules.reload(&applied.overlay, context.registry)?
    } else {
        None
    };
    let entries = entries.len() - rest.len();
    Ok((
        Execution { entries, commands, applied, switch, derived: None, has_modules: true },
        modules,
    ))
}

pub(super) fn execute_entry<'a>(
    draft: &mut Draft<'a>,
    modules: &'a ActiveModules,
    command: &instar_runtime::Entry,
    stamped: &Command,
    work: &Work,
) -> Result<Executed, ApplyFailure> {
    let origin = match work {
        Work::Request(_, Effects::OfLeases { is_expiry: true }) => Origin::LeaseExpiry,
        Work::Request(request, _) | Work::Mounted(request) => Origin::ClientOf(request.clone()),
        Work::Unmounted(_) => Origin::Client(None),
        Work::Call(call) => Origin::Client(call.identity.clone()),
        Work::Timer(timer) => Origin::Timer(timer.name.clone()),
    };
    let mut entry = EntryContext::new(draft, modules, command, origin, stamped)?;
    let result = match work {
        Work::Request(request, effects) => apply_request(&mut entry, request, effects, None),
        Work::Mounted(request) => mounted::apply(&mut entry, request),
        Work::Unmounted(rejection) => Err(rejection.clone().into()),
        Work::Call(call) => procedures::call(&mut entry, call),
        Work::Timer(timer) => procedures::fire_timer(&mut entry, &timer.name),
    };
    entry.finish(result)
}
