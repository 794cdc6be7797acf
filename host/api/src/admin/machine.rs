//! Admin requests for state machines: upload, download, prepare, activate, roll back, finalise and
//! repair.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use instar_apply::machine::repair::{derived_fault, invalid_rows};
use instar_apply::machine::whole_state::Unproven;
use instar_apply::{Handle, MachineDigest};
use instar_node::background;
use instar_node::upload::Upload;
use instar_storage::host_table::digest_name;
use proto::instar::log::host_command::Kind;
use proto::instar::v1::dry_run::Status;
use proto::instar::{log as log_pb, v1 as pb};
use tokio::time::Instant;

use super::machine_list::{active_digest, list, list_with_probes};
use super::shared::Shared;
use super::support::{
    DEADLINE_EXCEEDED, FAILED_PRECONDITION, NOT_FOUND, POLL_INTERVAL, PREPARE_TIMEOUT, blocking,
    compile_error, digest_of, propose, reject, stored_component, unavailable, upload,
};
use super::{Admin, finalise, upgrade};
use crate::error::RequestError;

/// How long `Prepare` waits for dry runs once all voters are ready. A caller's deadline may date from
/// when they ended after this time.
const DRY_RUN_WAIT: Duration = Duration::from_secs(8);

pub async fn activate(
    Admin { shared, handle }: Admin<'_>,
    request: pb::ActivateRequest,
) -> Result<(), RequestError> {
    upgrade::check_upload(shared).await?;
    let digest = Bytes::copy_from_slice(&digest_of(&request.digest)?);
    let expected_active = or_active(shared, handle, request.expected_active).await?;
    let without_voters = voters_to_leave_out(shared, &request.without_members)?;
    let activate = log_pb::Activate { digest, expected_active, without_voters, is_upgrade: false };
    propose(handle, Kind::Activate(activate)).await
}

/// The IDs for the names or hexadecimal IDs in `--without-member`.
fn voters_to_leave_out(shared: &Shared, names: &[String]) -> Result<Vec<u64>, RequestError> {
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let mut voters = shared.node.raft.members();
    voters.retain(|member| !member.is_learner);
    let mut ids = BTreeSet::new();
    for name in names {
        let mut named = voters
            .iter()
            .filter(|it| it.name == *name || u64::from_str_radix(name, 16) == Ok(it.id));
        let (Some(voter), None) = (named.next(), named.next()) else {
            let message = format!(
                "{name:?} does not name one voter: give an ID from `instarctl member list`"
            );
            return Err(reject(NOT_FOUND, message));
        };
        ids.insert(voter.id);
    }
    if 2 * ids.len() >= voters.len() {
        return Err(reject(
            FAILED_PRECONDITION,
            "a quorum must prepare the machine: name fewer members in --without-member",
        ));
    }
    Ok(Vec::from_iter(ids))
}

/// Removes voters from the listing of a component, unless they have refused it.
fn leave_out(machines: &mut pb::Machines, digest: &[u8], ids: &[u64]) {
    for component in machines.components.iter_mut().filter(|it| it.digest == digest) {
        component
            .voters
            .retain(|voter| !ids.contains(&voter.member_id) || !voter.refusal.is_empty());
    }
}

pub async fn roll_back(
    Admin { shared, handle }: Admin<'_>,
    request: pb::RollbackRequest,
) -> Result<(), RequestError> {
    let expected_active = or_active(shared, handle, request.expected_active).await?;
    propose(handle, Kind::Rollback(log_pb::Rollback { expected_active, for_query: false })).await
}

pub async fn finalise(
    Admin { shared, handle }: Admin<'_>,
    request: pb::FinaliseRequest,
) -> Result<(), RequestError> {
    handle.read_index().await?;
    if request.expected_active.is_empty() {
        finalise::check_not_rolled_back(&list(shared)?)?;
    }
    let expected_active = or_active(shared, handle, request.expected_active).await?;
    if !request.force {
        finalise::check_members(shared).await?;
        finalise::wait_for_proof(shared, handle, &expected_active).await?;
    }
    propose(handle, Kind::Finalise(log_pb::Finalise { expected_active })).await
}

/// Finds what a faulty state machine has left, and with `write` corrects it.
pub async fn repair(
    Admin { shared, handle }: Admin<'_>,
    request: pb::RepairRequest,
) -> Result<pb::RepairResponse, RequestError> {
    handle.read_index().await?;
    let (found, mut rows) = examine(shared).await?;
    let mut left = found.clone();
    if !request.write || left == pb::RepairResponse::default() {
        return Ok(found);
    }
    loop {
        let repair = log_pb::Repair { rows, rebuilds: true, rollback_index: 0 };
        propose(handle, Kind::Repair(repair)).await?;
        let before = left.invalid_rows;
        (left, rows) = examine(shared).await?;
        if left == pb::RepairResponse::default() {
            return Ok(found);
        }
        if left.invalid_rows == 0 || left.invalid_rows >= before {
            let fault = left.examples.first().unwrap_or(&left.derived_fault);
            let message = format!(
                "the active state machine causes a fault that a repair does not fix; deploy a \
                 correct state machine, and repair again: {fault}"
            );
            return Err(reject(FAILED_PRECONDITION, message));
        }
    }
}

/// Also returns the first invalid rows.
async fn examine(
    shared: &Shared,
) -> Result<(pb::RepairResponse, Vec<log_pb::repair::Row>), RequestError> {
    let (view, machine) = (shared.views.latest(), shared.machines.active());
    let examined = background::run("repair", move |cancellation| {
        let invalid = invalid_rows(&view)?;
        // A rebuild would only fail on those rows.
        let derived_fault = match invalid.count {
            0 => derived_fault(&machine, &view, &mut |_, _| cancellation.check())?,
            _ => None,
        };
        let (invalid_rows, examples) = (invalid.count, invalid.examples);
        let derived_fault = derived_fault.unwrap_or_default();
        Ok::<_, Unproven>((
            pb::RepairResponse { invalid_rows, examples, derived_fault },
            invalid.first,
        ))
    });
    examined.await.map_err(unavailable)?.map_err(unavailable)
}

/// An empty `expected` matches any active state machine.
async fn or_active(
    shared: &Shared,
    handle: &Handle,
    expected: Bytes,
) -> Result<Bytes, RequestError> {
    if expected.is_empty() {
        handle.read_index().await?;
        return Ok(Bytes::copy_from_slice(&shared.machines.active().digest()));
    }
    Ok(expected)
}

/// Validates and compiles the component locally before uploading it through the log. The active
/// state machine's component is uploaded first if it is missing, so that rollback is possible.
pub async fn put(
    Admin { shared, handle }: Admin<'_>,
    component: Bytes,
) -> Result<(), RequestError> {
    upgrade::check_upload(shared).await?;
    let registry = shared.machines.clone();
    let checked = component.clone();
    blocking(move || registry.compile_untrusted(checked)).await?.map_err(compile_error)?;
    handle.read_index().await?;
    let active = shared.machines.active().digest();
    if let Some(component) = shared.machines.component(&active) {
        upload(shared, handle, &component, Upload::ActiveMachine).await?;
    }
    upload(shared, handle, &component, Upload::Machine).await
}

/// Returns a state machine's component. An empty digest means the active one.
pub async fn component(
    shared: &Shared,
    pb::GetRequest { digest }: pb::GetRequest,
) -> Result<(MachineDigest, Bytes), RequestError> {
    let digest = if digest.is_empty() {
        active_digest(shared, &instar_apply::slots(&*shared.views.latest()).map_err(unavailable)?)
    } else {
        digest_of(&digest)?
    };
    match shared.machines.component(&digest) {
        Some(bundled) => Ok((digest, bundled)),
        None => Ok((digest, stored_component(shared, digest, false).await?)),
    }
}

/// Waits until every voter has reported that it is ready, and a little for their dry runs.
pub async fn prepare(
    Admin { shared, handle }: Admin<'_>,
    request: pb::PrepareRequest,
) -> Result<pb::Machines, RequestError> {
    handle.read_index().await?;
    let digest = digest_of(&request.digest)?;
    let left_out = voters_to_leave_out(shared, &request.without_members)?;
    wait_until_ready(shared, digest, &left_out).await?;
    let mut machines = list_with_probes(shared).await?;
    leave_out(&mut machines, &digest, &left_out);
    Ok(machines)
}

async fn wait_until_ready(
    shared: &Shared,
    digest: MachineDigest,
    left_out: &[u64],
) -> Result<(), RequestError> {
    let (deadline, mut ready_at) = (Instant::now() + PREPARE_TIMEOUT, None);
    loop {
        let mut machines = list(shared)?;
        leave_out(&mut machines, &digest, left_out);
        let component = machines.components.iter().find(|it| it.digest == digest.as_slice());
        let Some(component) = component.filter(|it| it.received_bytes == it.size_bytes) else {
            let name = digest_name(&digest);
            return Err(reject(
                NOT_FOUND,
                format!(
                    "{name} is missing or not fully uploaded: put it first, with `instarctl \
                     machine put`"
                ),
            ));
        };
        check_obstacle(component)?;
        if let Some(voter) = component.voters.iter().find(|voter| !voter.refusal.is_empty()) {
            let id = voter.member_id;
            let reason = &voter.refusal;
            let message = format!("member {id:x} cannot run this machine: {reason}");
            return Err(reject(FAILED_PRECONDITION, message));
        }
        match component.voters.iter().find(|voter| !voter.ready) {
            Some(late) if Instant::now() >= deadline => {
                let message = format!(
                    "member {0:x} has not compiled the machine in time: check it with `instarctl \
                     doctor`, and prepare again; if it does not serve, pass --without-member={0:x}",
                    late.member_id
                );
                return Err(reject(DEADLINE_EXCEEDED, message));
            }
            Some(_) => {}
            None => {
                let is_running =
                    component.dry_run().is_some_and(|it| it.status() == Status::Running);
                if !is_running
                    || ready_at.get_or_insert_with(Instant::now).elapsed() >= DRY_RUN_WAIT
                {
                    return Ok(());
                }
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Rejects early a state machine that activation would reject.
pub(super) fn check_successor(shared: &Shared, digest: &MachineDigest) -> Result<(), RequestError> {
    list(shared)?.component(digest).map_or(Ok(()), check_obstacle)
}

fn check_obstacle(component: &pb::Component) -> Result<(), RequestError> {
    match component.obstacle.as_str() {
        "" => Ok(()),
        reason => {
            Err(reject(FAILED_PRECONDITION, format!("this machine cannot take over: {reason}")))
        }
    }
}
