//! The slow requests of the `machine` commands, which report their progress on stderr.

use std::time::Duration;

use bytes::Bytes;
use instar_config::logging::one_line;
use proto::instar::v1 as pb;
use proto::instar::v1::dry_run::Status;

use super::component::{unavailable_members, upload_chunks};
use crate::client::{Client, Retry};
use crate::commands::rpc;
use crate::commands::support::progress::{component_progress, with_progress};
use crate::failure::Failure;
use crate::output::{Format, Output, dry_run_text, line, migrating, shadow};

/// The polling interval for the progress of a dry run or a migration.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

async fn list(client: &Client) -> Result<pb::Machines, Failure> {
    rpc!(client, Read, machine.list(pb::ListRequest {}))
}

/// An empty component stands for the member's built-in state machine.
pub async fn upload(
    client: &Client,
    output: &Output,
    component: &Bytes,
) -> Result<pb::PutResponse, Failure> {
    let chunks: Vec<_> = upload_chunks(component).map(|data| pb::PutRequest { data }).collect();
    let sent = client.call(Retry::Never, |connection| {
        let mut service = client.machine(connection);
        let chunks = chunks.clone();
        async move { service.put(tokio_stream::iter(chunks)).await }
    });
    with_progress(output, sent, async || {
        let machines = list(client).await?;
        let arriving = machines.components.iter().find(|it| it.received_bytes < it.size_bytes);
        let validating = || "the member is validating the component".to_owned();
        Ok(arriving.map_or_else(validating, |it| status(&machines, it)))
    })
    .await
}

/// Says what the members are doing with a component.
fn status(machines: &pb::Machines, component: &pb::Component) -> String {
    let pb::Component { received_bytes, size_bytes, voters, .. } = component;
    let ready = voters.iter().filter(|voter| voter.ready).count();
    match component.dry_run() {
        Some(dry_run) if ready == voters.len() => dry_run_text(dry_run),
        _ => {
            let is_awaited = |id| voters.iter().any(|voter| voter.member_id == id && !voter.ready);
            let progress = component_progress(*received_bytes, *size_bytes, ready, voters.len());
            match unavailable_members(machines, is_awaited).as_str() {
                "" => progress,
                down => format!("{progress}{down}; --without-member goes on without it"),
            }
        }
    }
}

async fn status_of(client: &Client, digest: &[u8]) -> Result<String, Failure> {
    let machines = list(client).await?;
    Ok(machines.component(digest).map(|it| status(&machines, it)).unwrap_or_default())
}

/// Waits until every voter can run a state machine. Their dry runs may go on.
pub async fn prepare(
    client: &Client,
    output: &Output,
    request: &pb::PrepareRequest,
) -> Result<pb::Machines, Failure> {
    let digest = &request.digest;
    let prepared = async { rpc!(client, Never, machine.prepare(request.clone())) };
    with_progress(output, prepared, async || status_of(client, digest).await).await
}

/// Waits until no voter's dry run goes on, and fails if one has found a fault. `machines` is the
/// response to `prepare`.
pub async fn wait_for_dry_runs(
    client: &Client,
    output: &Output,
    request: &pb::PrepareRequest,
    mut machines: pb::Machines,
) -> Result<pb::Machines, Failure> {
    let digest = &request.digest;
    let waiting = async {
        loop {
            let voters = machines.component(digest).map_or(&[][..], |it| &it.voters);
            let is_running = |voter: &&pb::Readiness| {
                voter.dry_run.as_ref().is_some_and(|it| it.status() == Status::Running)
            };
            let running = Vec::from_iter(voters.iter().filter(is_running).map(|it| it.member_id));
            if running.is_empty() {
                return Ok(machines);
            }
            let down = unavailable_members(&machines, |id| running.contains(&id));
            if !down.is_empty() {
                let message = format!("a dry run cannot go on{down}");
                return Err(Failure::error(message)
                    .with_hint("start that member, or name it in --without-member"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            // It fails with the reason if a member has refused the state machine meanwhile.
            machines = rpc!(client, Read, machine.prepare(request.clone()))?;
        }
    };
    with_progress(output, waiting, async || status_of(client, digest).await).await
}

/// Runs the state machine in shadow mode on one member. Returns the final report.
pub async fn shadow_run(
    client: &Client,
    output: &Output,
    digest: &Bytes,
    time: Duration,
) -> Result<pb::ShadowReport, Failure> {
    let request =
        pb::ShadowRequest { digest: digest.clone(), duration_ms: time.as_millis() as u64 };
    let mut reports = rpc!(client, Never, machine.shadow(request))?;
    loop {
        let report = reports.message().await?.ok_or_else(|| {
            Failure::error("the member ended the shadow run without a report: run it again")
        })?;
        if report.finished {
            return Ok(report);
        }
        if output.format == Format::Simple {
            err_line!("{}", shadow::progress(&report));
        }
    }
}

/// Before a migration, the member waits for a dry run that goes on.
pub async fn finalise(
    client: &Client,
    output: &Output,
    request: pb::FinaliseRequest,
) -> Result<pb::Machines, Failure> {
    let finalised = async { rpc!(client, Never, machine.finalise(request)) };
    with_progress(output, finalised, async || {
        let machines = list(client).await?;
        let dry_run = machines.component(&machines.active).and_then(pb::Component::dry_run);
        Ok(dry_run.map(dry_run_text).unwrap_or_default())
    })
    .await
}

pub async fn wait_for_migration(
    client: &Client,
    output: &Output,
    mut machines: pb::Machines,
) -> Result<pb::Machines, Failure> {
    while let Some(migration) = &machines.migration {
        if !migration.failure.is_empty() {
            let message = format!("the migration has stopped: {}", one_line(&migration.failure));
            let hint = "to resume the migration, run `machine deploy` with a fixed state machine \
                that has the same schema and tables";
            return Err(Failure::error(message).with_hint(hint));
        }
        if output.format == Format::Simple {
            line(migrating(&machines, migration))?;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        machines = list(client).await?;
    }
    Ok(machines)
}
