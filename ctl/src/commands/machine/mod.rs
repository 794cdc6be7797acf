//! `machine`: lists, uploads, activates, rolls back and finalises state machines. `deploy` takes the
//! same steps in one command.

mod archived;
pub mod component;
mod conformance;
pub mod deploy;
pub mod download;
mod library_copy;
mod library_files;
pub mod project;
pub mod repair;
mod steps;

use bytes::Bytes;
use proto::instar::v1 as pb;

use self::component::{parse_digest, read_component};
use super::support::progress::connect_for_long_request;
use super::{connect, no_arguments, rpc};
use crate::command_line::Invocation;
use crate::failure::Failure;
use crate::output::{Format, Output, Reply, digest_name, line, own_rules, shadow};

pub async fn list(mut invocation: Invocation) -> Result<(), Failure> {
    no_arguments(&invocation)?;
    let (client, output) = connect(&mut invocation).await?;
    let machines = rpc!(client, Read, machine.list(pb::ListRequest {}))?;
    output.print(&Reply::Machines(machines))
}

pub async fn put(mut invocation: Invocation) -> Result<(), Failure> {
    let component =
        if is_built_in(&invocation)? { Bytes::new() } else { read_component(&invocation)? };
    let (client, output) = connect_for_long_request(&mut invocation).await?;
    let response = steps::upload(&client, &output, &component).await?;
    let digest = response.digest.clone();
    // A new binary's built-in state machine is often the one that is already active.
    let is_active = response.machines.as_ref().is_some_and(|machines| machines.active == digest);
    let is_on_probation = response.machines.as_ref().is_some_and(|machines| machines.on_probation);
    if component.is_empty()
        && let Some(machines) = &response.machines
        && let Some(own) = own_rules(machines)
    {
        err_line!("Warning: {own}");
    }
    output.print(&Reply::PutMachine(response))?;
    if is_active && output.format == Format::Simple {
        let effect = if is_on_probation { "its dry run begins again" } else { "nothing to do" };
        return line(format!("This state machine is already active: {effect}."));
    }
    suggest_next(&output, &format!("prepare {}", digest_name(&digest)))
}

fn is_built_in(invocation: &Invocation) -> Result<bool, Failure> {
    if invocation.flag("built-in") && !invocation.arguments.is_empty() {
        return Err(Failure::arguments("--built-in cannot be combined with a file"));
    }
    Ok(invocation.flag("built-in"))
}

/// Suggests the next command, in the `simple` format only.
fn suggest_next(output: &Output, command: &str) -> Result<(), Failure> {
    match output.format {
        Format::Simple => line(format!("Next: instarctl machine {command}")),
        _ => Ok(()),
    }
}

fn suggest_finalise(output: &Output, digest: &[u8]) -> Result<(), Failure> {
    let name = digest_name(digest);
    suggest_next(
        output,
        &format!(
            "finalise --expect {name}  # when you are sure: `machine rollback` is not possible \
             afterwards"
        ),
    )
}

pub async fn prepare(mut invocation: Invocation) -> Result<(), Failure> {
    let digest = digest(&invocation)?;
    let time = invocation.duration("shadow");
    let (client, output) = connect_for_long_request(&mut invocation).await?;
    let request = pb::PrepareRequest {
        digest: digest.clone(),
        without_members: invocation.list("without-member"),
    };
    let machines = steps::prepare(&client, &output, &request).await?;
    let client = client.without_deadline();
    let machines = steps::wait_for_dry_runs(&client, &output, &request, machines).await?;
    let (name, active) = (digest_name(&digest), digest_name(&machines.active));
    // `--expect` guards against another operator activating a different state machine first.
    let without = String::from_iter(
        request.without_members.iter().map(|it| format!(" --without-member={it}")),
    );
    let next = format!("activate {name} --expect {active}{without}");

    if time.is_zero() {
        output.print(&Reply::Machines(machines))?;
        return if name == active { Ok(()) } else { suggest_next(&output, &next) };
    }
    let report = steps::shadow_run(&client, &output, &digest, time).await?;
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
        _ => suggest_next(&output, &next),
    }
}

pub async fn activate(mut invocation: Invocation) -> Result<(), Failure> {
    let digest = digest(&invocation)?;
    let expected_active = expected(&mut invocation)?;
    let (client, output) = connect(&mut invocation).await?;
    let request = pb::ActivateRequest {
        digest: digest.clone(),
        expected_active,
        without_members: invocation.list("without-member"),
    };
    let machines = rpc!(client, Never, machine.activate(request))?;
    let is_on_probation = machines.on_probation;
    output.print(&Reply::Machines(machines))?;
    if is_on_probation { suggest_finalise(&output, &digest) } else { Ok(()) }
}

pub async fn rollback(mut invocation: Invocation) -> Result<(), Failure> {
    no_arguments(&invocation)?;
    let expected_active = expected(&mut invocation)?;
    let (client, output) = connect(&mut invocation).await?;
    let request = pb::RollbackRequest { expected_active };
    let machines = rpc!(client, Never, machine.rollback(request))?;
    let active = machines.components.iter().find(|it| it.digest == machines.active);
    let label = active.map(|it| format!("{} {} ", it.name, it.version)).unwrap_or_default();
    let digest = digest_name(&machines.active);
    output.print(&Reply::Machines(machines))?;
    if output.format == Format::Simple {
        line(format!("Rolled back: {label}({digest}) is active now."))?;
    }
    Ok(())
}

pub async fn finalise(mut invocation: Invocation) -> Result<(), Failure> {
    no_arguments(&invocation)?;
    let expected_active = expected(&mut invocation)?;
    let request = pb::FinaliseRequest { expected_active, force: invocation.flag("force") };
    let (client, output) = connect_for_long_request(&mut invocation).await?;
    let mut machines = steps::finalise(&client, &output, request).await?;
    if invocation.flag("wait") {
        machines = steps::wait_for_migration(&client, &output, machines).await?;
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
