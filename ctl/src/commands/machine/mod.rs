//! `machine`: lists, uploads, activates, rolls back and finalises state machines.

pub mod component;
mod conformance;
pub mod download;
mod library_files;
pub mod project;

use std::time::Duration;

use bytes::Bytes;
use instar_config::logging::one_line;
use proto::instar::v1 as pb;

use self::component::{parse_digest, read_component, unavailable_members, upload_chunks};
use super::support::progress::{component_progress, connect_for_long_request, with_progress};
use super::{connect, no_arguments, rpc};
use crate::client::Client;
use crate::command_line::Invocation;
use crate::failure::Failure;
use crate::output::{Format, Output, Reply, digest_name, line, migrating, shadow};

/// The polling interval for a migration's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub async fn list(mut invocation: Invocation) -> Result<(), Failure> {
    no_arguments(&invocation)?;
    let (client, output) = connect(&mut invocation).await?;
    let machines = rpc!(client, Read, machine.list(pb::ListRequest {}))?;
    output.print(&Reply::Machines(machines))
}

pub async fn put(mut invocation: Invocation) -> Result<(), Failure> {
    let component = if !invocation.flag("built-in") {
        read_component(&invocation)?
    } else if invocation.arguments.is_empty() {
        Bytes::new()
    } else {
        return Err(Failure::arguments("--built-in cannot be combined with a file"));
    };
    let (client, output) = connect_for_long_request(&mut invocation).await?;
    let chunks: Vec<_> = upload_chunks(&component).map(|data| pb::PutRequest { data }).collect();
    let sent = client.call(crate::client::Retry::Never, |connection| {
        let mut service = client.machine(connection);
        let chunks = chunks.clone();
        async move { service.put(tokio_stream::iter(chunks)).await }
    });
    let response = with_progress(&output, sent, async || {
        let machines = rpc!(client, Read, machine.list(pb::ListRequest {}))?;
        let arriving = machines.components.iter().find(|it| it.received_bytes < it.size_bytes);
        Ok(arriving
            .map_or_else(|| "the member is validating the component".to_owned(), upload_status))
    })
    .await?;
    let digest = response.digest.clone();
    output.print(&Reply::PutMachine(response))?;
    if output.format != Format::Simple {
        return Ok(());
    }
    // A new binary's built-in state machine is often the one that is already active.
    let machines = rpc!(client, Never, machine.list(pb::ListRequest {}));
    if machines.is_ok_and(|machines| machines.active == digest) {
        line("This state machine is already active: nothing to do.")
    } else {
        suggest_next(&output, &format!("prepare {}", digest_name(&digest)))
    }
}

/// Suggests the next command, in the `simple` format only.
fn suggest_next(output: &Output, command: &str) -> Result<(), Failure> {
    match output.format {
        Format::Simple => line(format!("Next: instarctl machine {command}")),
        _ => Ok(()),
    }
}

pub async fn prepare(mut invocation: Invocation) -> Result<(), Failure> {
    let digest = digest(&invocation)?;
    let shadow = invocation.duration("shadow");
    let (client, output) = connect_for_long_request(&mut invocation).await?;
    let request = pb::PrepareRequest { digest: digest.clone() };
    let prepared = async { rpc!(client, Never, machine.prepare(request)) };
    let machines = with_progress(&output, prepared, async || {
        let machines = rpc!(client, Read, machine.list(pb::ListRequest {}))?;
        let named = machines.components.iter().find(|it| it.digest == digest);
        let status = |it: &pb::Component| {
            let is_awaited =
                |id| it.voters.iter().any(|voter| voter.member_id == id && !voter.ready);
            format!("{}{}", upload_status(it), unavailable_members(&machines, is_awaited))
        };
        Ok(named.map(status).unwrap_or_default())
    })
    .await?;
    let name = digest_name(&digest);
    let active = digest_name(&machines.active);
    // `--expect` guards against another operator activating a different state machine first.
    let next = format!("activate {name} --expect {active}");
    if !shadow.is_zero() {
        return shadow_run(&client.without_deadline(), &output, digest, shadow, &next).await;
    }
    output.print(&Reply::Machines(machines))?;
    if name == active { Ok(()) } else { suggest_next(&output, &next) }
}

fn upload_status(component: &pb::Component) -> String {
    let ready = component.voters.iter().filter(|voter| voter.ready).count();
    let received = component.received_bytes;
    let size = component.size_bytes;
    component_progress(received, size, ready, component.voters.len())
}

/// Runs the state machine in shadow mode on one member, then prints the report and the next step.
async fn shadow_run(
    client: &Client,
    output: &Output,
    digest: Bytes,
    time: Duration,
    next: &str,
) -> Result<(), Failure> {
    let name = digest_name(&digest);
    let request = pb::ShadowRequest { digest, duration_ms: time.as_millis() as u64 };
    let mut reports = rpc!(client, Never, machine.shadow(request))?;
    let report = loop {
        let report = reports.message().await?.ok_or_else(|| {
            Failure::error("the member ended the shadow run without a report: run it again")
        })?;
        if report.finished {
            break report;
        }
        if output.format == Format::Simple {
            eprintln!("{}", shadow::progress(&report));
        }
    };
    output.print(&Reply::Shadow(report.clone()))?;
    if !report.aborted.is_empty() {
        return Err(Failure::error(format!("the shadow run was aborted: {}", report.aborted)));
    }
    if !shadow::is_equal(&report) {
        let message = format!("{name} behaves differently from the active state machine");
        let hint = "activate it only if these differences are intended";
        return Err(Failure::error(message).with_hint(hint));
    }
    match report.entries {
        0 if output.format == Format::Simple && report.queries > 0 => {
            line("Only reads were compared: run it again while clients write.")
        }
        0 if output.format == Format::Simple => {
            line("Nothing was compared, because there were no writes: run it again under load.")
        }
        0 => Ok(()),
        _ => suggest_next(output, next),
    }
}

pub async fn activate(mut invocation: Invocation) -> Result<(), Failure> {
    let digest = digest(&invocation)?;
    let expected_active = expected(&mut invocation)?;
    let (client, output) = connect(&mut invocation).await?;
    let finalise = format!("finalise --expect {}", digest_name(&digest));
    let request = pb::ActivateRequest { digest, expected_active };
    let machines = rpc!(client, Never, machine.activate(request))?;
    output.print(&Reply::Machines(machines))?;
    suggest_next(&output, &format!("{finalise}  # when you are sure: this cannot be undone"))
}

pub async fn rollback(mut invocation: Invocation) -> Result<(), Failure> {
    no_arguments(&invocation)?;
    let expected_active = expected(&mut invocation)?;
    let (client, output) = connect(&mut invocation).await?;
    let request = pb::RollbackRequest { expected_active };
    let machines = rpc!(client, Never, machine.rollback(request))?;
    output.print(&Reply::Machines(machines))
}

pub async fn finalise(mut invocation: Invocation) -> Result<(), Failure> {
    no_arguments(&invocation)?;
    let expected_active = expected(&mut invocation)?;
    let waits = invocation.flag("wait");
    let (client, output) = connect(&mut invocation).await?;
    let request = pb::FinaliseRequest { expected_active };
    let mut machines = rpc!(client, Never, machine.finalise(request))?;
    while waits && let Some(migration) = &machines.migration {
        if !migration.failure.is_empty() {
            let message = format!("the migration has stopped: {}", one_line(&migration.failure));
            let hint = "run `machine activate` with another state machine of the same schema to resume \
                 it";
            return Err(Failure::error(message).with_hint(hint));
        }
        if output.format == Format::Simple {
            line(migrating(&machines, migration))?;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        machines = rpc!(client, Read, machine.list(pb::ListRequest {}))?;
    }
    output.print(&Reply::Machines(machines))
}

/// Parses `--expect`. Empty if it is not given.
fn expected(invocation: &mut Invocation) -> Result<Bytes, Failure> {
    match invocation.text("expect") {
        text if text.is_empty() => Ok(Bytes::new()),
        text => parse_digest(&text, "machine"),
    }
}

fn digest(invocation: &Invocation) -> Result<Bytes, Failure> {
    match invocation.arguments.as_slice() {
        [digest] => parse_digest(digest, "machine"),
        _ => {
            let command = invocation.name();
            let message = format!("{command} command needs 1 argument, sha256:<digest>");
            Err(Failure::arguments(message)
                .with_hint("`machine put` and `machine list` print the digest"))
        }
    }
}
