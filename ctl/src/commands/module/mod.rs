//! `module`: programs of one's own that run beside the data.

pub mod bench;
pub(crate) mod c_project;
pub mod develop;
pub mod project;

use std::io::{IsTerminal as _, Read as _};
use std::time::{Duration, Instant};

use bytes::Bytes;
use proto::instar::v1 as pb;

use super::machine::{component, hindered, parse, pieces};
use super::support::progress::{connect_patiently, of_component, telling};
use super::{ask, connect, no_arguments};
use crate::client::{Client, Repeat};
use crate::command_line::Invocation;
use crate::failure::Failure;
use crate::output::{Answer, Format, json_of_answer, line, policy_name, write_out};

/// How long the name of a module that was put is waited for, and how often it is looked for: a voter asks for it as soon
/// as it has the component.
const NAMED_WITHIN: Duration = Duration::from_secs(5);
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

pub async fn list(mut invocation: Invocation) -> Result<(), Failure> {
    no_arguments(&invocation)?;
    let (client, output) = connect(&mut invocation).await?;
    let modules = ask!(client, Reading, module.list(pb::ListModulesRequest {}))?;
    output.print(&Answer::Modules(modules))
}

pub async fn put(mut invocation: Invocation) -> Result<(), Failure> {
    let component = component(&invocation)?;
    let grants = grants(&invocation);
    let is_granted = !grants.is_empty();
    let (client, output) = connect_patiently(&mut invocation).await?;
    let response = telling(&output, send(&client, &component, grants), async || {
        let modules = ask!(client, Reading, module.list(pb::ListModulesRequest {}))?;
        let arriving = modules.components.iter().find(|it| it.received_bytes < it.size_bytes);
        Ok(arriving.map_or_else(|| "the member checks it".to_owned(), standing))
    })
    .await?;
    let digest = response.digest.clone();
    output.print(&Answer::PutModule(response))?;
    match output.format {
        Format::Simple => {
            line(format!("Next: instarctl module {}", next(&client, &digest, is_granted).await))
        }
        _ => Ok(()),
    }
}

/// What there is to do with a component that was put.
async fn next(client: &Client, digest: &[u8], is_granted: bool) -> String {
    // It was put, whatever is known of it by now.
    drop(compiled(client, digest, NAMED_WITHIN).await);
    let modules = ask!(client, Reading, module.list(pb::ListModulesRequest {}));
    let command = modules.ok().and_then(|modules| activation(&modules, digest, is_granted));
    let later = "list  # it shows the name to activate, once a member has compiled it";
    command.unwrap_or_else(|| later.to_owned())
}

/// A component as soon as the server has compiled it: until then it has neither a name nor a refusal. None if that takes longer.
pub(crate) async fn compiled(
    client: &Client,
    digest: &[u8],
    within: Duration,
) -> Result<Option<pb::ModuleComponent>, Failure> {
    let deadline = Instant::now() + within;
    let is_compiled = |it: &pb::ModuleComponent| {
        it.digest == digest && !(it.name.is_empty() && it.refusal.is_empty())
    };
    loop {
        let modules = ask!(client, Reading, module.list(pb::ListModulesRequest {}))?;
        let found = modules.components.into_iter().find(is_compiled);
        if found.is_some() || Instant::now() > deadline {
            return Ok(found);
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}

/// The command that activates a component, if its name is known.
fn activation(modules: &pb::Modules, digest: &[u8], is_granted: bool) -> Option<String> {
    let component = modules.components.iter().find(|it| it.digest == digest)?;
    let name = Some(&component.name).filter(|name| !name.is_empty())?;
    let keeps_grants = |it: &pb::ModuleStatus| it.name == *name && !it.grants.is_empty();
    Some(match is_granted || modules.modules.iter().any(keeps_grants) {
        true => format!("activate {name}"),
        false => format!("activate {name} --grant /{name}/  # or the prefixes that it works on"),
    })
}

/// Prefixes of keys.
fn grants(invocation: &Invocation) -> Vec<Bytes> {
    invocation.list("grant").into_iter().map(Bytes::from).collect()
}

/// Brings a component into the cluster.
pub(crate) async fn send(
    client: &Client,
    component: &Bytes,
    grants: Vec<Bytes>,
) -> Result<pb::PutModuleResponse, Failure> {
    let chunk = |data| pb::PutModuleRequest { data, grants: Vec::new() };
    let mut chunks: Vec<_> = pieces(component).map(chunk).collect();
    if let Some(first) = chunks.first_mut() {
        first.grants = grants;
    }
    client
        .call(Repeat::Never, |connection| {
            let (mut service, chunks) = (client.module(connection), chunks.clone());
            async move { service.put(tokio_stream::iter(chunks)).await }
        })
        .await
}

pub async fn activate(mut invocation: Invocation) -> Result<(), Failure> {
    let name = name(&invocation)?;
    let digest = match invocation.text("digest") {
        text if text.is_empty() => Bytes::new(),
        text => parse(&text, "module")?,
    };
    let (grants, policy) = (grants(&invocation), policy(&invocation)?);
    let (client, output) = connect_patiently(&mut invocation).await?;
    if matches!(policy, pb::FailurePolicy::Reject | pb::FailurePolicy::Ignore) {
        // An older server would skip the field, and activate the module without the policy.
        ask!(client, Reading, upgrade.status(pb::UpgradeStatusRequest {}))?;
    }
    let failure_policy = policy.into();
    let request = pb::ActivateModuleRequest { name: name.clone(), digest, grants, failure_policy };
    let activated = async { ask!(client, Never, module.activate(request)) };
    let modules = telling(&output, activated, async || {
        let modules = ask!(client, Reading, module.list(pb::ListModulesRequest {}))?;
        let waited_for = |it: &&pb::ModuleComponent| it.name == name && it.ready_voters < it.voters;
        let Some(component) = modules.components.iter().find(waited_for) else {
            return Ok(String::new());
        };
        // It is known how many voters have compiled it, and not which: those that run nothing are waited for.
        let machines = ask!(client, Reading, machine.list(pb::ListRequest {}))?;
        Ok(format!("{}{}", standing(component), hindered(&machines, |_| true)))
    })
    .await?;
    output.print(&Answer::Modules(modules))
}

fn policy(invocation: &Invocation) -> Result<pb::FailurePolicy, Failure> {
    use pb::FailurePolicy::{Disable, Ignore, Reject, Unspecified};
    let name = invocation.text("on-failure");
    if name.is_empty() {
        return Ok(Unspecified);
    }
    let policy = [Reject, Ignore, Disable].into_iter().find(|policy| policy_name(*policy) == name);
    policy.ok_or_else(|| {
        Failure::arguments(format!("--on-failure is reject, ignore or disable, not {name:?}"))
    })
}

fn standing(component: &pb::ModuleComponent) -> String {
    let (received, size) = (component.received_bytes, component.size_bytes);
    of_component(received, size, component.ready_voters as usize, component.voters as usize)
}

pub async fn disable(mut invocation: Invocation) -> Result<(), Failure> {
    let name = name(&invocation)?;
    let (client, output) = connect(&mut invocation).await?;
    let modules = ask!(client, Never, module.disable(pb::DisableModuleRequest { name }))?;
    output.print(&Answer::Modules(modules))
}

pub async fn remove(mut invocation: Invocation) -> Result<(), Failure> {
    let name = name(&invocation)?;
    let (client, output) = connect_patiently(&mut invocation).await?;
    let request = pb::RemoveModuleRequest { name: name.clone() };
    let removed = async { ask!(client, Never, module.remove(request)) };
    let modules = telling(&output, removed, async || {
        let modules = ask!(client, Reading, module.list(pb::ListModulesRequest {}))?.modules;
        let is_going = modules.iter().any(|module| module.removing && module.name == name);
        Ok(if is_going { "its rows are being removed".to_owned() } else { String::new() })
    })
    .await?;
    output.print(&Answer::Modules(modules))
}

pub async fn call(mut invocation: Invocation) -> Result<(), Failure> {
    let (name, procedure, argument) = match invocation.arguments.as_slice() {
        [name, procedure] => (name.clone(), procedure.clone(), None),
        [name, procedure, argument] => (name.clone(), procedure.clone(), Some(argument.clone())),
        _ => {
            let message = "module call command needs a module, a procedure, and an argument or standard input";
            return Err(Failure::arguments(message));
        }
    };
    let argument = match argument {
        Some(argument) => Bytes::from(argument),
        // Many procedures take none: nobody is to type it.
        None if std::io::stdin().is_terminal() => Bytes::new(),
        None => {
            let mut read = Vec::new();
            std::io::stdin()
                .read_to_end(&mut read)
                .map_err(|error| Failure::error(format!("cannot read standard input: {error}")))?;
            read.into()
        }
    };
    let (client, output) = connect(&mut invocation).await?;
    let request = pb::CallModuleRequest { name, procedure, argument };
    let response = ask!(client, Never, module.call(request))?;
    // What the module answers, and nothing around it.
    if output.format == Format::Json {
        return line(json_of_answer(&response.result));
    }
    write_out(&response.result)?;
    write_out(b"\n")
}

pub(crate) fn name(invocation: &Invocation) -> Result<String, Failure> {
    match invocation.arguments.as_slice() {
        [name] => Ok(name.clone()),
        _ => {
            let command = invocation.name();
            let message = format!("{command} command needs 1 argument, the module's name");
            Err(Failure::arguments(message).with_hint("`module list` shows those that are there"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It said `activate <name> --grant=<prefix>`: a shell takes that for files, and whoever put another version and did as
    /// told took from the module what it had been granted.
    #[test]
    fn the_next_command_can_be_run_as_it_stands() {
        let component = |name: &str| pb::ModuleComponent {
            digest: Bytes::from_static(b"new"),
            name: name.to_owned(),
            ..Default::default()
        };
        let mut modules = pb::Modules { components: vec![component("")], ..Default::default() };
        assert_eq!(activation(&modules, b"new", true), None);
        modules.components = vec![component("counter")];
        assert_eq!(activation(&modules, b"new", true).as_deref(), Some("activate counter"));
        let first = activation(&modules, b"new", false).unwrap_or_default();
        assert!(first.starts_with("activate counter --grant /counter/  # "), "{first}");
        let grants = vec![Bytes::from_static(b"/counts/")];
        let before = pb::ModuleStatus { name: "counter".to_owned(), grants, ..Default::default() };
        modules.modules = vec![before];
        assert_eq!(activation(&modules, b"new", false).as_deref(), Some("activate counter"));
    }
}
