//! The host commands that activate a state machine and roll it back. They only change the slots.

use bytes::Bytes;
use instar_storage::Overlay;
use proto::instar::log as pb;
use proto::instar::v1::RolledBack;
use proto::instar::v1::rolled_back::Cause;

use super::{environment, schema, upgrade};
use crate::auth_state;
use crate::command::{
    CommandContext, FAILED_PRECONDITION, Failed, digest_of, expect_active, reject, whole,
};
use crate::host_table::{MachineDigest, readiness, slots, write_slots};

/// Activates a machine on probation, if the voters have reported that they can run it.
pub(crate) fn activate(
    activate: &pb::Activate,
    overlay: &mut Overlay,
    context: &CommandContext<'_>,
) -> Result<(), Failed> {
    let digest = digest_of(&activate.digest)?;
    expect_active(&activate.expected_active, context)?;
    if digest == context.active {
        return Err(reject(FAILED_PRECONDITION, "this machine is active already").into());
    }
    let before = slots(overlay)?;
    if activate.is_upgrade && (before.on_probation || before.migration.is_some()) {
        let message = "another state machine is on probation, or migrates the rows";
        return Err(reject(FAILED_PRECONDITION, message).into());
    }
    // An unproven machine must not become the rollback target.
    let keeps_previous = before.on_probation && environment::of(&before).rules().guards_probation;
    if keeps_previous && before.previous == digest.as_slice() {
        return return_to_previous(&before, Cause::Operator, overlay);
    }
    whole(overlay, &digest, false)?;
    if whole(overlay, &context.active, false).is_err() {
        let message = "the component of the active machine is not in the state, so there would be no way back: put \
                       any machine again, which brings it there";
        return Err(reject(FAILED_PRECONDITION, message).into());
    }
    let mut voters = context.voters.clone();
    let reports = readiness(overlay, &digest)?;
    let has_refused = |id: &u64| reports.get(id).is_some_and(|it| !it.refusal.is_empty());
    voters.retain(|id| !activate.without_voters.contains(id) || has_refused(id));
    if voters.len() <= context.voters.len() / 2 {
        return Err(reject(FAILED_PRECONDITION, "a quorum must have prepared this machine").into());
    }
    let tables = check_reports(&digest, &voters, &before, overlay, context)?;
    check_authentication(overlay, &digest)?;
    let mut after = match tables {
        Some(tables) => schema::with_tables(&before, context.description, &tables),
        None => before,
    };
    if !keeps_previous {
        after.previous = Bytes::copy_from_slice(&context.active);
    }
    after.active = Bytes::copy_from_slice(&digest);
    after.on_probation = true;
    after.rolled_back = None;
    // The new machine may succeed at the migration step that the previous one failed.
    schema::resume_migration(&mut after, overlay)?;
    write_slots(overlay, &after)?;
    if activate.is_upgrade {
        upgrade::note_activated(&activate.digest, overlay)?;
    }
    Ok(())
}

/// Checks the voters' readiness reports. Returns the machine's tables.
fn check_reports(
    digest: &MachineDigest,
    voters: &[u64],
    before: &pb::Slots,
    overlay: &Overlay,
    context: &CommandContext<'_>,
) -> Result<Option<Vec<pb::Table>>, Failed> {
    let mut successor = None;
    let readiness = readiness(overlay, digest)?;
    for voter in voters {
        match readiness.get(voter) {
            Some(ready) if ready.refusal.is_empty() => {
                schema::check_successor(before, context.description, ready).map_err(|reason| {
                    reject(FAILED_PRECONDITION, format!("this machine cannot take over: {reason}"))
                })?;
                successor = Some(ready);
            }
            Some(ready) => {
                let reason = &ready.refusal;
                let message = format!("member {voter:x} cannot run this machine: {reason}");
                return Err(reject(FAILED_PRECONDITION, message).into());
            }
            None => {
                let message = format!(
                    "member {voter:x} has not compiled this machine yet: wait for it with `instarctl machine prepare`"
                );
                return Err(reject(FAILED_PRECONDITION, message).into());
            }
        }
    }
    let report = |voter| readiness.get(voter);
    let dry_runs_checked = voters
        .iter()
        .filter_map(report)
        .try_for_each(|ready| schema::check_dry_runs(before, ready));
    dry_runs_checked
        .and_then(|()| schema::compare_dry_runs(context.voters.iter().filter_map(report)))
        .map_err(|reason| reject(FAILED_PRECONDITION, reason.to_string()))?;
    Ok(successor.map(|ready| ready.tables.clone()))
}

/// Makes the previous machine active again.
pub(crate) fn roll_back(
    rollback: &pb::Rollback,
    overlay: &mut Overlay,
    context: &CommandContext<'_>,
) -> Result<(), Failed> {
    expect_active(&rollback.expected_active, context)?;
    let before = slots(overlay)?;
    if before.previous.is_empty() {
        let message = "there is no previous machine to go back to, since the active one was finalised or is itself \
                       what was gone back to; `instarctl machine activate` takes any whose schema is that of the rows";
        return Err(reject(FAILED_PRECONDITION, message).into());
    }
    let cause = if rollback.for_query { Cause::Query } else { Cause::Operator };
    return_to_previous(&before, cause, overlay)
}

fn return_to_previous(
    before: &pb::Slots,
    cause: Cause,
    overlay: &mut Overlay,
) -> Result<(), Failed> {
    check_authentication(overlay, &digest_of(&before.previous)?)?;
    // A host command is applied alone.
    let index = overlay.base().applied_state().applied_index() + 1;
    Ok(write_slots(overlay, &rolled_back(before, index, cause, ""))?)
}

/// While authentication is enabled, rejects a machine that does not support it.
fn check_authentication(overlay: &Overlay, digest: &MachineDigest) -> Result<(), Failed> {
    if !auth_state::is_enabled(overlay.base())? || auth_state::is_known_everywhere(overlay, digest)?
    {
        return Ok(());
    }
    let message = "this machine cannot take over: it knows no users and permissions, and would serve everybody, while \
                   authentication is on; turn that off first (`instarctl auth disable`), or take a newer machine";
    Err(reject(FAILED_PRECONDITION, message).into())
}

/// The slots after a rollback in the entry `index`. `fault` is in its stored form.
pub fn rolled_back(slots: &pb::Slots, index: u64, cause: Cause, fault: &str) -> pb::Slots {
    let active = slots.previous.clone();
    let mut after =
        pb::Slots { active, previous: Bytes::new(), on_probation: false, ..slots.clone() };
    if environment::of(slots).rules().guards_probation {
        let (machine, fault) = (slots.active.clone(), fault.to_owned());
        after.rolled_back = Some(RolledBack { machine, index, cause: cause.into(), fault });
        after.unchecked_rollback = index;
    }
    after
}
