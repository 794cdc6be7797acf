//! The checks before a state machine is finalised, which cannot be undone.
//!
//! Invariant: without `force`, a schema migration begins only after a member has completed a dry run of it on a
//! state that is at least as new as the finalise request. Earlier dry runs do not count: probation may have lasted
//! for days, and a restored state holds the dry-run reports of another cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use instar_apply::{Handle, MachineDigest};
use instar_node::upload::Upload;
use instar_storage::host_table::digest_name;
use proto::instar::v1::ServingState;
use proto::instar::v1::dry_run::Status;
use proto::instar::{log as log_pb, v1 as pb};
use tokio::time::Instant;

use super::shared::{DryRunRequest, Shared};
use super::support::{
    FAILED_PRECONDITION, POLL_INTERVAL, PREPARE_TIMEOUT, reject, stored_component, unavailable,
    upload,
};
use crate::error::RequestError;

/// For this long, a caller that has timed out and asks again waits for the same dry run.
const RETRY_WINDOW: Duration = Duration::from_secs(3600);

/// The operator would believe that the new state machine is finalised.
pub fn check_not_rolled_back(machines: &pb::Machines) -> Result<(), RequestError> {
    let Some(rollback) = machines.automatic_rollback() else { return Ok(()) };
    let (title, name) = (machines.title(&machines.active), digest_name(&machines.active));
    let message = format!(
        "{rollback}. Deploy a fixed state machine, or keep {title} with `instarctl machine \
         finalise --expect {name}`"
    );
    Err(reject(FAILED_PRECONDITION, message))
}

/// Fails if a member's state shows that the state machine on probation may be faulty.
pub async fn check_members(shared: &Shared) -> Result<(), RequestError> {
    if !instar_apply::slots(&*shared.views.latest()).map_err(unavailable)?.on_probation {
        return Ok(());
    }
    let raft = &shared.node.raft;
    let members = raft.members();
    let states = join_all(members.iter().map(|member| raft.serving_state(member.id))).await;
    let is_suspect = |state| matches!(state, ServingState::Stalled | ServingState::Corrupt);
    let Some((member, state)) = members.iter().zip(states).find(|(_, state)| is_suspect(*state))
    else {
        return Ok(());
    };
    let message = format!(
        "member {} does not serve ({}), and the new state machine may be the cause. Run `instarctl \
         doctor`; then roll back, or finalise with --force",
        member.name,
        state.label()
    );
    Err(reject(FAILED_PRECONDITION, message))
}

/// Fails if a dry run of the state machine on probation has failed. Before a migration, it also starts
/// another, and waits until that is complete.
pub async fn wait_for_proof(
    shared: &Shared,
    handle: &Handle,
    expected: &[u8],
) -> Result<(), RequestError> {
    let (mut deadline, mut seen) = (Instant::now() + PREPARE_TIMEOUT, BTreeMap::new());
    let mut begun_at = None;
    loop {
        let (view, active) = (shared.views.latest(), shared.machines.active());
        let (slots, digest) = (instar_apply::slots(&*view).map_err(unavailable)?, active.digest());
        if !slots.on_probation || digest != expected {
            return Ok(());
        }
        let upload = instar_apply::blobs(&*view)
            .map_err(unavailable)?
            .get(&digest)
            .map_or(0, |it| it.number);
        let mut reports = instar_apply::readiness(&*view, &digest).map_err(unavailable)?;
        drop(view);
        let members = shared.node.raft.members();
        reports.retain(|id, _| members.iter().any(|member| member.id == *id));
        if let Some((id, ready)) = reports.iter().find(|(_, it)| !it.refusal.is_empty()) {
            let reason = &ready.refusal;
            let message = format!(
                "member {id:x} has found a fault: {reason}. Roll it back, or finalise with --force"
            );
            return Err(reject(FAILED_PRECONDITION, message));
        }
        if active.description().schema_version <= slots.schema_version {
            return Ok(());
        }
        let Some(index) = begun_at else {
            begun_at = Some(begin_dry_run(shared, handle, digest).await?);
            continue;
        };
        let is_proof = |it: log_pb::Rehearsal| {
            it.is_whole
                && it.entries == 0
                && it.from_schema == slots.schema_version
                && it.index >= index
        };
        if reports.values().any(|ready| ready.rehearsal.is_some_and(is_proof)) {
            return Ok(());
        }
        if reports != seen {
            (deadline, seen) = (Instant::now() + PREPARE_TIMEOUT, reports);
        }
        let dry_runs = seen.values().filter_map(|ready| ready.dry_run.as_ref());
        let mut ended = dry_runs.filter(|it| it.upload == upload && it.status() != Status::Running);
        if ended.clone().count() == members.len() || Instant::now() >= deadline {
            return Err(no_proof(shared, ended.find(|it| it.status() == Status::Incomplete)));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Has the members begin a dry run, unless this is a retry. Returns an index that their states have.
async fn begin_dry_run(
    shared: &Shared,
    handle: &Handle,
    digest: MachineDigest,
) -> Result<u64, RequestError> {
    let last = || shared.dry_run_request.lock();
    if let Some(request) = last().filter(|it| it.digest == digest && it.at.elapsed() < RETRY_WINDOW)
    {
        return Ok(request.index);
    }
    let index = shared.views.latest().applied_state().applied_index() + 1;
    upload(shared, handle, &stored_component(shared, digest, false).await?, Upload::Machine)
        .await?;
    *last() = Some(DryRunRequest { digest, index, at: Instant::now() });
    Ok(index)
}

fn no_proof(shared: &Shared, incomplete: Option<&pb::DryRun>) -> RequestError {
    // The next request starts another.
    *shared.dry_run_request.lock() = None;
    let why = incomplete.map_or("no member has completed one", |it| &it.detail);
    let message = format!(
        "the migration cannot be undone, and it has no complete dry run: {why}. Remove the cause; \
         or test the migration with `machine test --from-backup`, and finalise with --force"
    );
    reject(FAILED_PRECONDITION, message)
}
