//! The host commands that activate a state machine and roll it back. They only change the slots.

use bytes::Bytes;
use instar_storage::Overlay;
use proto::instar::log as pb;

use super::schema;
use crate::apply::auth_state;
use crate::apply::command::{
    CommandContext, FAILED_PRECONDITION, Failed, digest_of, expect_active, reject, whole,
};
use crate::apply::host_table::{MachineDigest, readiness, slots, write_slots};

/// Activates a machine on probation, if all voters have reported that they can run it.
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
    whole(overlay, &digest, false)?;
    if whole(overlay, &context.active, false).is_err() {
        let message = "the component of the active machine is not in the state, so there would be no way back: put \
                       any machine again, which brings it there";
        return Err(reject(FAILED_PRECONDITION, message).into());
    }
    let before = slots(overlay)?;
    let mut successor = None;
    let readiness = readiness(overlay, &digest)?;
    for voter in &context.voters {
        match readiness.get(voter) {
            Some(ready) if ready.refusal.is_empty() => {
                schema::check_successor(&before, context.description, ready).map_err(|reason| {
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
    let voters = context.voters.iter().filter_map(|voter| readiness.get(voter));
    let dry_runs_checked =
        voters.clone().try_for_each(|ready| schema::check_dry_runs(&before, ready));
    dry_runs_checked
        .and_then(|()| schema::compare_dry_runs(voters))
        .map_err(|reason| reject(FAILED_PRECONDITION, reason.to_string()))?;
    check_authentication(overlay, &digest)?;
    let mut after = match successor {
        Some(successor) => schema::with_tables(&before, context.description, &successor.tables),
        None => before,
    };
    after.previous = Bytes::copy_from_slice(&context.active);
    after.active = Bytes::copy_from_slice(&digest);
    after.on_probation = true;
    // The new machine may succeed at the migration step that the previous one failed.
    if let Some(migration) = &mut after.migration {
        migration.failure.clear();
    }
    Ok(write_slots(overlay, &after)?)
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
    check_authentication(overlay, &digest_of(&before.previous)?)?;
    Ok(write_slots(overlay, &rolled_back(&before))?)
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

/// The slots after a rollback.
pub fn rolled_back(slots: &pb::Slots) -> pb::Slots {
    let active = slots.previous.clone();
    pb::Slots { active, previous: Bytes::new(), on_probation: false, ..slots.clone() }
}
