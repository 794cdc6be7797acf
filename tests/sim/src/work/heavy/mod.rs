//! Clients that ask for much at once. They are far smaller than real ones, and meet only the limits
//! that the seed has lowered. Checks that the cluster makes progress with their work.
//!
//! Each works in rounds. Under faults a round may fail, and only its results are checked. Afterwards
//! one must succeed completely. It may be retried, because a fault can have late effects, such as an
//! election, whereas a server that cannot handle the load fails every round.

mod keep_alives;
mod reads;
mod writes;

use std::time::Duration;

use anyhow::{Result, bail};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use rand::RngExt;
use tests::check::leases::LeaseRecording;
use tests::client::{Client, within};
use tonic::Status;

use super::{Actor, RECOVERY_TIMEOUT, REQUEST_TIMEOUT};
use crate::plan::{Work, one_of};
use crate::world::world;

/// The longest pause between two rounds under faults, and between two attempts afterwards.
const ROUND_INTERVAL: Duration = Duration::from_secs(8);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Few revisions keep the recording's read-back short.
const PUTS_PER_TXN: usize = 100;

/// Why a round did not succeed.
pub enum Failure {
    /// A fault may have caused it.
    NoProgress(String),
    /// No fault excuses it.
    Violation(String),
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self::NoProgress(status.message().to_owned())
    }
}

/// Runs a random part of the heavy clients. Returns the leases that they have renewed.
pub async fn run(mut actor: Actor) -> Result<Vec<LeaseRecording>> {
    // Half of the seeds have none, because they cost CPU time and hide other faults.
    let share = one_of(&mut actor.random, &[0.0, 0.0, 0.25, 0.5]);
    let mut choose = || actor.random.random_bool(share).then(|| actor.fork());
    // A leader that may expire only one lease per round cannot keep up with that many, and would
    // expire other leases late. `backlog` covers that case.
    let expires_many = !world().plan.limits.contains_key("LEASES_PER_EXPIRY");
    let (leases, ..) = tokio::try_join!(
        run_chosen(choose().filter(|_| expires_many), keep_alives::run),
        run_chosen(choose(), writes::large_leases),
        run_chosen(choose(), writes::large_deletes),
        run_chosen(choose(), reads::bursts),
        run_chosen(choose(), reads::lists),
        run_chosen(choose().filter(|_| world().plan.has(Work::Compaction)), writes::overwrite),
    )?;
    Ok(leases)
}

async fn run_chosen<T: Default>(
    actor: Option<Actor>,
    client: impl AsyncFnOnce(Actor) -> Result<T>,
) -> Result<T> {
    match actor {
        Some(actor) => client(actor).await,
        None => Ok(T::default()),
    }
}

/// Runs rounds until the faults end, and then until one succeeds.
pub async fn repeat(
    actor: &mut Actor,
    what: &str,
    mut round: impl AsyncFnMut(&mut Actor) -> Result<(), Failure>,
) -> Result<()> {
    let mut is_last = !actor.continues_after(ROUND_INTERVAL).await;
    loop {
        let began = actor.now();
        let is_overdue =
            actor.shared.recovered.get().is_some_and(|at| began > at + RECOVERY_TIMEOUT);
        match round(actor).await {
            Ok(()) => {
                world().count(&format!("work: {what}"), 1);
                if is_last {
                    return Ok(());
                }
            }
            Err(Failure::Violation(reason)) => bail!("{what}: {reason}"),
            Err(Failure::NoProgress(reason)) if is_overdue => {
                bail!("without faults, {what} make no progress: {reason}")
            }
            Err(Failure::NoProgress(reason)) => {
                world().trace.note(format_args!("{what}: {reason}"))
            }
        }
        if is_last {
            actor.pause(RETRY_INTERVAL).await
        } else {
            is_last = !actor.continues_after(ROUND_INTERVAL).await
        }
    }
}

/// Puts `keys` keys under a prefix, each as `template` describes.
async fn fill(
    client: &Client,
    prefix: &str,
    keys: usize,
    template: &pb::PutRequest,
) -> Result<(), Status> {
    let put = |number| {
        let put = pb::PutRequest { key: format!("{prefix}{number:04}").into(), ..template.clone() };
        pb::RequestOp { request: Some(Request::RequestPut(put)) }
    };
    for first in (0..keys).step_by(PUTS_PER_TXN) {
        let puts = (first..keys.min(first + PUTS_PER_TXN)).map(put).collect();
        within(REQUEST_TIMEOUT, client.txn_of(puts)).await?;
    }
    Ok(())
}

/// A put of a value of this size.
fn value(bytes: usize) -> pb::PutRequest {
    pb::PutRequest { value: vec![b'v'; bytes].into(), ..Default::default() }
}
