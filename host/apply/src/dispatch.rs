//! Routes the next entries to the state machine, a module or a host command.
//!
//! Host commands are barriers: each is executed and committed alone, except for module calls and
//! timers. A machine switch is part of the entry that causes it, so its effects, the slots and the
//! applied state are one transaction. Whether an entry causes a switch depends only on the log,
//! never on batch boundaries.

use instar_config::Ruleset;
use instar_env::RarePath;
use instar_raft::history;
use instar_raft::status::MembershipStatus;
use instar_raft::types::Entry;
use instar_runtime::{Outcome, Rejection};
use instar_storage::Overlay;
use proto::instar::log::BeginHistory;
use proto::instar::log::host_command::Kind;

use super::command::CommandContext;
use super::entries::{host_command_of, kind_of};
use super::execution::Execution;
use super::failure::ApplyFailure;
use super::machine::context::MachineContext;
use super::machine::{auto_rollback, environment, migration, repair, schema};
use super::module::active::{self, ActiveModules};
use super::module::{activation, batch, former_mounts, removal};
use super::{deferred_reads, host_commands, host_table, skip_revisions};

/// Executes at least the first entry, and at most those before the next barrier. Also returns the
/// enabled modules after these entries, if they changed. `entries` must not be empty.
pub(super) fn execute(
    context: MachineContext<'_>,
    modules: &ActiveModules,
    members: &MembershipStatus,
    entries: &[Entry],
) -> Result<(Execution, Option<ActiveModules>), ApplyFailure> {
    assert_eq!(
        context.machine.environment(),
        context.environment(),
        "the state decides in which environment the machine runs"
    );
    let entry = &entries[0];
    if modules.are_involved_in(entry) {
        return batch::execute(context, modules, entries);
    }
    let execution = match host_command_of(entry).map(kind_of) {
        Some(Some(Kind::MigrateStep(step))) => {
            RarePath::MigrationStepApplied.reached();
            return Ok((migration::execute_step(context, entry, &step)?, None));
        }
        Some(Some(Kind::Repair(it))) => return Ok((repair::execute(context, entry, &it)?, None)),
        Some(Some(Kind::SkipRevisions(skip))) => skip_revisions::execute(context, entry, skip)?,
        Some(Some(Kind::BeginHistory(begin @ BeginHistory { skip: Some(skip), .. })))
            if history::has_effect(members.applied().history, begin) =>
        {
            skip_revisions::execute(context, entry, skip)?
        }
        Some(command) => execute_host_command(context, members, entry, command)?,
        None => {
            let plain = &entries[..modules.plain_entries(entries)];
            return Ok((auto_rollback::run_machine(context, plain)?, None));
        }
    };
    let modules = modules.reload(&execution.applied.overlay, context.registry)?;
    Ok((execution, modules))
}

/// Asserts that an execution of the first of `entries` can be committed as one transaction.
pub(super) fn assert_one_batch(
    context: MachineContext<'_>,
    entries: &[Entry],
    execution: &Execution,
) {
    let executed = &entries[..execution.entries];
    assert!(!executed.is_empty(), "a batch has at least one entry");
    assert!(
        execution.has_modules
            || executed.len() == 1
            || executed.iter().all(|entry| host_command_of(entry).is_none()),
        "a host command is committed alone"
    );
    debug_assert_eq!(
        deferred_reads::before_compaction(executed).len(),
        executed.len(),
        "a compaction begins a batch"
    );
    let overlay = &execution.applied.overlay;
    assert_eq!(
        overlay.base().applied_state().applied,
        context.view().applied_state().applied,
        "entries are executed on the latest state"
    );
    assert!(overlay.entry_is_empty(), "every write belongs to an entry that has ended");
}

/// Bounded guests have rules that earlier environments did not check. An entry after which a
/// machine or an enabled module would break them is rejected: it would stall every member.
fn check_code(
    context: MachineContext<'_>,
    overlay: &Overlay,
) -> Result<Result<(), Rejection>, ApplyFailure> {
    let slots = host_table::slots(overlay)?;
    if Ruleset::of(environment::of(&slots)) == Ruleset::Original {
        return Ok(Ok(()));
    }
    environment::check(&slots)?;
    match context.check_machines(&slots)? {
        Ok(()) => active::try_init_enabled(overlay, context.registry),
        rejected => Ok(rejected),
    }
}

/// The module of a `configure --unmount`.
fn unmounted_by(command: Option<&Kind>) -> Option<String> {
    let Some(Kind::ConfigureModule(configure)) = command else { return None };
    let mount = configure.settings.as_ref()?.mount.as_ref()?;
    mount.is_empty().then(|| configure.name.clone())
}

fn execute_host_command(
    context: MachineContext<'_>,
    members: &MembershipStatus,
    entry: &Entry,
    command: Option<Kind>,
) -> Result<Execution, ApplyFailure> {
    let view = context.view();
    let revision = view.applied_state().revision;
    let membership = members.applied();
    let command_context = CommandContext {
        active: context.machine.digest(),
        description: context.machine.description(),
        voters: membership.stored.membership().voter_ids().collect(),
        environments: environment::common(&membership.stored),
    };
    let mut overlay = Overlay::new(view);
    let configured = match &command {
        Some(Kind::ActivateModule(activate)) => {
            Some((activate.name.clone(), activate.has_activation_hook))
        }
        Some(Kind::ConfigureModule(configure)) => Some((configure.name.clone(), false)),
        _ => None,
    };
    let changes_mounts = configured.is_some() || matches!(command, Some(Kind::RemoveModule(_)));
    let unmounted = unmounted_by(command.as_ref());
    let changes_code = matches!(command, Some(Kind::Settle(_) | Kind::Activate(_)));
    let mut response = host_commands::execute(command, &mut overlay, &command_context)?;
    if response.is_ok()
        && let Some((name, has_hook)) = configured
        && let Err(rejection) = activation::complete(context, &mut overlay, &name, has_hook)?
    {
        overlay.discard_entry();
        response = Err(rejection);
    }
    if changes_code
        && response.is_ok()
        && let Err(rejection) = check_code(context, &overlay)?
    {
        overlay.discard_entry();
        response = Err(rejection);
    }
    if changes_mounts && response.is_ok() && context.module_rules().guards_former_mounts {
        let now_ms = host_command_of(entry).map_or(0, |command| command.time_ms);
        let (before, rules) = (context.view(), context.module_rules());
        former_mounts::record(&*before, &mut overlay, unmounted.as_deref(), now_ms, rules)?;
    }
    assert!(response.is_ok() || overlay.entry_is_empty(), "a rejected command writes nothing");
    let mut outcome = Outcome::from_host(response, &mut overlay, revision, context.environment());
    let slots = host_table::slots(&overlay)?;
    outcome.task_pending =
        schema::next_step(&slots).is_some() || removal::next_step(&overlay)?.is_some();
    let switch =
        if slots != *context.slots { Some((context.successor(&slots)?, slots)) } else { None };
    Ok(Execution { switch, ..Execution::of_host(entry, overlay, outcome) })
}
