//! Shadow runs: passes live entries and reads to a prepared state machine on this member, and
//! streams reports to the operator.

use std::time::Duration;

use instar_apply::ShadowRun;
use proto::instar::v1 as pb;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::Admin;
use super::support::{
    FAILED_PRECONDITION, INVALID_ARGUMENT, POLL_INTERVAL, digest_of, reject, unavailable,
};
use crate::error::RequestError;
use crate::limits;

/// The interval between progress reports.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// Starts a shadow run. It ends after the requested duration, or when the receiver is dropped.
pub async fn begin(
    Admin { shared, handle }: Admin<'_>,
    request: pb::ShadowRequest,
) -> Result<mpsc::Receiver<pb::ShadowReport>, RequestError> {
    let digest = digest_of(&request.digest)?;
    let duration = Duration::from_millis(request.duration_ms);
    if duration.is_zero() || duration > limits::SHADOW_DURATION {
        let max_s = limits::SHADOW_DURATION.as_secs();
        let message = format!("the duration of a shadow run must be between 1 ms and {max_s} s");
        return Err(reject(INVALID_ARGUMENT, message));
    }
    handle.read_index().await?;
    let name = instar_storage::host_table::digest_name(&digest);
    if shared.machines.active().digest() == digest {
        let message = format!("{name} is active already: there is nothing to compare it with");
        return Err(reject(FAILED_PRECONDITION, message));
    }
    let view = shared.views.latest();
    let is_there = instar_apply::blobs(&*view).map_err(unavailable)?.contains_key(&digest);
    let compiled = if is_there { shared.machines.compiled(&digest) } else { None };
    let Some(machine) = compiled else {
        let message = format!(
            "{name} is not ready on this member: run `instarctl machine put` and `machine prepare` \
             first"
        );
        return Err(reject(FAILED_PRECONDITION, message));
    };
    let slots = instar_apply::slots(&*view).map_err(unavailable)?;
    let machine =
        instar_apply::as_activated(&slots, shared.machines.active().description(), &machine);
    let run = shared.node.shadows.begin(machine, &view);
    let run = run.map_err(|error| reject(FAILED_PRECONDITION, error))?;
    let (sender, reports) = mpsc::channel(limits::SHADOW_REPORTS);
    tokio::spawn(report_until_done(run, duration, sender));
    Ok(reports)
}

async fn report_until_done(
    run: ShadowRun,
    duration: Duration,
    reports: mpsc::Sender<pb::ShadowReport>,
) {
    let deadline = Instant::now() + duration;
    while !run.is_done() {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            break;
        }
        tokio::select! {
            () = reports.closed() => return,
            () = sleep(left.min(REPORT_INTERVAL)) => {}
        }
        // A slow client misses some progress reports.
        drop(reports.try_send(pb::ShadowReport { differences: Vec::new(), ..run.report() }));
    }
    run.close();
    let drained = Instant::now() + limits::SHADOW_DRAIN;
    while !run.is_done() && Instant::now() < drained {
        tokio::select! {
            () = reports.closed() => return,
            () = sleep(POLL_INTERVAL) => {}
        }
    }
    let mut report = run.report();
    report.finished = true;
    if !run.is_done() {
        let seconds = limits::SHADOW_DRAIN.as_secs();
        report.aborted =
            format!("the machine is still running {seconds} s after it received its last request");
    }
    // Sending fails only if the client has disconnected.
    drop(reports.send(report).await);
}
