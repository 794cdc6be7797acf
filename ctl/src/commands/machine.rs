//! `machine`: which state machine runs, and putting another one in its place.

use std::time::Duration;

use bytes::Bytes;
use instar_config::logging::one_line;
use proto::instar::v1 as pb;

use super::support::progress::{connect_patiently, of_component, telling};
use super::{ask, connect, no_arguments};
use crate::client::Client;
use crate::command_line::Invocation;
use crate::failure::Failure;
use crate::output::{Answer, Format, Output, digest_name, line, migrating, shadow};

/// What one message of a component carries.
const CHUNK_BYTES: usize = 256 << 10;
/// What all WebAssembly begins with, and what a core module does, which compilers make.
const WASM: &[u8] = b"\0asm";
const CORE: &[u8] = b"\0asm\x01\0\0\0";
/// How often a migration is looked at.
const LOOK_INTERVAL: Duration = Duration::from_millis(200);

pub async fn list(mut invocation: Invocation) -> Result<(), Failure> {
    no_arguments(&invocation)?;
    let (client, output) = connect(&mut invocation).await?;
    let machines = ask!(client, Reading, machine.list(pb::ListRequest {}))?;
    output.print(&Answer::Machines(machines))
}

pub async fn put(mut invocation: Invocation) -> Result<(), Failure> {
    let component = match invocation.flag("built-in") {
        true if invocation.arguments.is_empty() => Bytes::new(),
        true => return Err(Failure::arguments("--built-in takes the place of a file")),
        false => component(&invocation)?,
    };
    let (client, output) = connect_patiently(&mut invocation).await?;
    let chunks: Vec<_> = pieces(&component).map(|data| pb::PutRequest { data }).collect();
    let sent = client.call(crate::client::Repeat::Never, |connection| {
        let (mut service, chunks) = (client.machine(connection), chunks.clone());
        async move { service.put(tokio_stream::iter(chunks)).await }
    });
    let response = telling(&output, sent, async || {
        let machines = ask!(client, Reading, machine.list(pb::ListRequest {}))?;
        let arriving = machines.components.iter().find(|it| it.received_bytes < it.size_bytes);
        Ok(arriving.map_or_else(|| "the member checks it".to_owned(), standing))
    })
    .await?;
    let digest = response.digest.clone();
    output.print(&Answer::PutMachine(response))?;
    if output.format != Format::Simple {
        return Ok(());
    }
    // A new program often has the machine built in that runs already.
    let machines = ask!(client, Never, machine.list(pb::ListRequest {}));
    match machines.is_ok_and(|machines| machines.active == digest) {
        true => line("It is active already: there is nothing to do."),
        false => say_next(&output, &format!("prepare {}", digest_name(&digest))),
    }
}

/// Tells people how to go on; programs know.
fn say_next(output: &Output, command: &str) -> Result<(), Failure> {
    match output.format {
        Format::Simple => line(format!("Next: instarctl machine {command}")),
        _ => Ok(()),
    }
}

/// The component whose file the command names.
pub(super) fn component(invocation: &Invocation) -> Result<Bytes, Failure> {
    let [path] = invocation.arguments.as_slice() else {
        let command = invocation.name();
        let message = format!("{command} command needs 1 argument, the component's file");
        return Err(Failure::arguments(message));
    };
    let read = std::fs::read(path);
    let component = read.map_err(|error| Failure::error(format!("cannot read {path}: {error}")))?;
    match &component[..] {
        [] => Err(Failure::error(format!("{path} is empty"))),
        whole if whole.starts_with(CORE) => {
            let message = format!("{path}: this is no component, but the core module of one");
            Err(Failure::error(message).with_hint(
                "`instarctl module build` makes a component; `wasm-tools component new` does, too",
            ))
        }
        whole if !whole.starts_with(WASM) => {
            let message = format!("{path}: this is no component, nor any other WebAssembly");
            Err(Failure::error(message).with_hint("`instarctl module build` makes `<name>.wasm`"))
        }
        _ => Ok(component.into()),
    }
}

/// A component as messages carry it.
pub(super) fn pieces(component: &Bytes) -> impl Iterator<Item = Bytes> {
    let piece = |at| component.slice(at..component.len().min(at + CHUNK_BYTES));
    (0..component.len()).step_by(CHUNK_BYTES).map(piece)
}

pub async fn prepare(mut invocation: Invocation) -> Result<(), Failure> {
    let digest = digest(&invocation)?;
    let shadow = invocation.duration("shadow");
    let (client, output) = connect_patiently(&mut invocation).await?;
    let request = pb::PrepareRequest { digest: digest.clone() };
    let prepared = async { ask!(client, Never, machine.prepare(request)) };
    let machines = telling(&output, prepared, async || {
        let machines = ask!(client, Reading, machine.list(pb::ListRequest {}))?;
        let named = machines.components.iter().find(|it| it.digest == digest);
        let stands = |it: &pb::Component| {
            let is_awaited =
                |id| it.voters.iter().any(|voter| voter.member_id == id && !voter.ready);
            format!("{}{}", standing(it), hindered(&machines, is_awaited))
        };
        Ok(named.map(stands).unwrap_or_default())
    })
    .await?;
    let (name, active) = (digest_name(&digest), digest_name(&machines.active));
    // It names what it was prepared to replace: another operator may be faster.
    let next = format!("activate {name} --expect {active}");
    if !shadow.is_zero() {
        return rehearse(&client.patient(), &output, digest, shadow, &next).await;
    }
    output.print(&Answer::Machines(machines))?;
    if name == active { Ok(()) } else { say_next(&output, &next) }
}

fn standing(component: &pb::Component) -> String {
    let ready = component.voters.iter().filter(|voter| voter.ready).count();
    let (received, size) = (component.received_bytes, component.size_bytes);
    of_component(received, size, ready, component.voters.len())
}

/// The members that are waited for and run not even the active machine, and why: somebody has to start them, or to remove them.
pub(super) fn hindered(machines: &pb::Machines, is_awaited: impl Fn(u64) -> bool) -> String {
    let active = machines.components.iter().find(|it| it.digest == machines.active);
    let hindered = active.iter().flat_map(|active| &active.voters);
    let hindered = hindered.filter(|it| !it.ready && is_awaited(it.member_id));
    hindered.map(|it| format!("; {:x}: {}", it.member_id, one_line(&it.refusal))).collect()
}

/// Has the member run the machine beside the active one, and says what came of it, and what is next.
async fn rehearse(
    client: &Client,
    output: &Output,
    digest: Bytes,
    time: Duration,
    next: &str,
) -> Result<(), Failure> {
    let name = digest_name(&digest);
    let request = pb::ShadowRequest { digest, duration_ms: time.as_millis() as u64 };
    let mut reports = ask!(client, Never, machine.shadow(request))?;
    let report = loop {
        let report = reports.message().await?.ok_or_else(|| {
            Failure::error("the member has ended the rehearsal without a report: begin again")
        })?;
        if report.finished {
            break report;
        }
        if output.format == Format::Simple {
            eprintln!("{}", shadow::progress(&report));
        }
    };
    output.print(&Answer::Shadow(report.clone()))?;
    if !report.aborted.is_empty() {
        return Err(Failure::error(format!("the rehearsal was not completed: {}", report.aborted)));
    }
    if !shadow::is_equal(&report) {
        let message = format!("{name} does not do what the active machine does");
        let hint = "activate it only if the differences are what you want of it";
        return Err(Failure::error(message).with_hint(hint));
    }
    match report.entries {
        0 if output.format == Format::Simple => {
            line("Nothing was written meanwhile, so nothing was compared: try again under load.")
        }
        0 => Ok(()),
        _ => say_next(output, next),
    }
}

pub async fn activate(mut invocation: Invocation) -> Result<(), Failure> {
    let digest = digest(&invocation)?;
    let expected_active = expected(&mut invocation)?;
    let (client, output) = connect(&mut invocation).await?;
    let finalise = format!("finalise --expect {}", digest_name(&digest));
    let request = pb::ActivateRequest { digest, expected_active };
    let machines = ask!(client, Never, machine.activate(request))?;
    output.print(&Answer::Machines(machines))?;
    say_next(&output, &format!("{finalise}  # once you are sure: there is no way back"))
}

pub async fn rollback(mut invocation: Invocation) -> Result<(), Failure> {
    no_arguments(&invocation)?;
    let expected_active = expected(&mut invocation)?;
    let (client, output) = connect(&mut invocation).await?;
    let request = pb::RollbackRequest { expected_active };
    let machines = ask!(client, Never, machine.rollback(request))?;
    output.print(&Answer::Machines(machines))
}

pub async fn finalise(mut invocation: Invocation) -> Result<(), Failure> {
    no_arguments(&invocation)?;
    let expected_active = expected(&mut invocation)?;
    let waits = invocation.flag("wait");
    let (client, output) = connect(&mut invocation).await?;
    let request = pb::FinaliseRequest { expected_active };
    let mut machines = ask!(client, Never, machine.finalise(request))?;
    while let Some(migration) = machines.migration.as_ref().filter(|_| waits) {
        if !migration.failure.is_empty() {
            let message = format!("the migration has stopped: {}", one_line(&migration.failure));
            let hint =
                "`machine activate` another machine of the same schema, which goes on with it";
            return Err(Failure::error(message).with_hint(hint));
        }
        if output.format == Format::Simple {
            line(migrating(&machines, migration))?;
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
        machines = ask!(client, Reading, machine.list(pb::ListRequest {}))?;
    }
    output.print(&Answer::Machines(machines))
}

/// The machine that is to be replaced, if it is named.
fn expected(invocation: &mut Invocation) -> Result<Bytes, Failure> {
    match invocation.text("expect") {
        text if text.is_empty() => Ok(Bytes::new()),
        text => parse(&text, "machine"),
    }
}

fn digest(invocation: &Invocation) -> Result<Bytes, Failure> {
    match invocation.arguments.as_slice() {
        [digest] => parse(digest, "machine"),
        _ => {
            let command = invocation.name();
            let message = format!("{command} command needs 1 argument, sha256:<digest>");
            Err(Failure::arguments(message).with_hint("`machine put` and `machine list` show it"))
        }
    }
}

/// Reads the digest of a component: of a `machine` or a `module`.
pub(super) fn parse(text: &str, kind: &str) -> Result<Bytes, Failure> {
    let digits = text.strip_prefix("sha256:").unwrap_or(text);
    let byte = |at| digits.get(at..at + 2).and_then(|pair| u8::from_str_radix(pair, 16).ok());
    let bytes: Option<Vec<u8>> = (0..digits.len()).step_by(2).map(byte).collect();
    bytes.filter(|bytes| bytes.len() == 32).map(Bytes::from).ok_or_else(|| {
        Failure::arguments(format!("{text:?} is no digest of a {kind}: sha256: and 64 digits"))
            .with_hint(format!("`{kind} list` shows those that are there"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn component(digest: &'static [u8], voters: &[(u64, bool)]) -> pb::Component {
        let voters = voters.iter().map(|&(member_id, ready)| pb::Readiness {
            member_id,
            ready,
            refusal: if ready { String::new() } else { "it does not answer".to_owned() },
            ..pb::Readiness::default()
        });
        pb::Component {
            digest: Bytes::from_static(digest),
            voters: voters.collect(),
            ..pb::Component::default()
        }
    }

    /// A member was down, and `machine prepare` said for a minute that 2 of 3 have compiled it, but not whom it waits for.
    #[test]
    fn prepare_names_members_that_do_not_answer() {
        let machines = |active| pb::Machines {
            active: Bytes::from_static(b"old"),
            components: vec![component(b"old", active)],
            ..pb::Machines::default()
        };
        let is_awaited = |id| id == 0xb;
        let down = machines(&[(0xa, true), (0xb, false), (0xc, false)]);
        assert_eq!(hindered(&down, is_awaited), "; b: it does not answer");
        let busy = machines(&[(0xa, true), (0xb, true), (0xc, true)]);
        assert_eq!(hindered(&busy, is_awaited), "");
    }
}
