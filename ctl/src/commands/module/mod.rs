//! `module`: develops, uploads, activates and calls modules.

pub mod bench;
pub mod c_project;
pub mod monitor;
pub mod project;

use std::io::{IsTerminal as _, Read as _};
use std::time::{Duration, Instant};

use bytes::Bytes;
use proto::instar::v1 as pb;

use super::machine::component::{parse_digest, read_component, unavailable_members, upload_chunks};
use super::support::progress::{component_progress, connect_for_long_request, with_progress};
use super::{connect, no_arguments, rpc};
use crate::client::{Client, Retry};
use crate::command_line::Invocation;
use crate::failure::Failure;
use crate::output::{Format, Reply, line, policy_name, result_json, write_out};

/// How long `put` waits for the module's name. A voter reads the name from the component as soon as
/// it has received it.
const NAME_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub async fn list(mut invocation: Invocation) -> Result<(), Failure> {
    no_arguments(&invocation)?;
    let (client, output) = connect(&mut invocation).await?;
    let modules = rpc!(client, Read, module.list(pb::ListModulesRequest {}))?;
    output.print(&Reply::Modules(modules))
}

pub async fn put(mut invocation: Invocation) -> Result<(), Failure> {
    let component = read_component(&invocation)?;
    let grants = grants(&invocation)?;
    let is_granted = !grants.is_empty();
    let (client, output) = connect_for_long_request(&mut invocation).await?;
    let response = with_progress(&output, send(&client, &component, grants), async || {
        let modules = rpc!(client, Read, module.list(pb::ListModulesRequest {}))?;
        let arriving = modules.components.iter().find(|it| it.received_bytes < it.size_bytes);
        Ok(arriving
            .map_or_else(|| "the member is validating the component".to_owned(), upload_status))
    })
    .await?;
    let digest = response.digest.clone();
    output.print(&Reply::PutModule(response))?;
    match output.format {
        Format::Simple => {
            line(format!("Next: instarctl module {}", next(&client, &digest, is_granted).await))
        }
        _ => Ok(()),
    }
}

/// Returns the command to suggest after an upload.
async fn next(client: &Client, digest: &[u8], is_granted: bool) -> String {
    // The upload has succeeded, so ignore errors here.
    drop(compiled(client, digest, NAME_TIMEOUT).await);
    let modules = rpc!(client, Read, module.list(pb::ListModulesRequest {}));
    let command = modules.ok().and_then(|modules| activation(&modules, digest, is_granted));
    let later = "list  # shows the name to activate once a member has compiled the module";
    command.unwrap_or_else(|| later.to_owned())
}

/// Waits until the server has compiled a component, which gives it a name or a rejection reason.
/// `None` on timeout.
pub(crate) async fn compiled(
    client: &Client,
    digest: &[u8],
    timeout: Duration,
) -> Result<Option<pb::ModuleComponent>, Failure> {
    let deadline = Instant::now() + timeout;
    let is_compiled = |it: &pb::ModuleComponent| {
        it.digest == digest && !(it.name.is_empty() && it.refusal.is_empty())
    };
    loop {
        let modules = rpc!(client, Read, module.list(pb::ListModulesRequest {}))?;
        let found = modules.components.into_iter().find(is_compiled);
        if found.is_some() || Instant::now() > deadline {
            return Ok(found);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the command that activates a component, if its name is known.
fn activation(modules: &pb::Modules, digest: &[u8], is_granted: bool) -> Option<String> {
    let component = modules.components.iter().find(|it| it.digest == digest)?;
    let name = Some(&component.name).filter(|name| !name.is_empty())?;
    let keeps_grants = |it: &pb::ModuleStatus| it.name == *name && !it.grants.is_empty();
    Some(match is_granted || modules.modules.iter().any(keeps_grants) {
        true => format!("activate {name}"),
        false => format!("activate {name} --grant /{name}/  # or the prefixes that it needs"),
    })
}

/// The key prefixes of `--grant`. An empty value is more likely an unset shell variable than a
/// request to grant every key.
fn grants(invocation: &Invocation) -> Result<Vec<Bytes>, Failure> {
    let prefixes = invocation.list("grant");
    if prefixes.is_empty() && invocation.is_given("grant") {
        let hint = r#"name a prefix such as /config/, or use --grant '""' to grant all keys"#;
        return Err(Failure::arguments("--grant is empty").with_hint(hint));
    }
    Ok(prefixes.into_iter().map(Bytes::from).collect())
}

/// Uploads a component.
pub(crate) async fn send(
    client: &Client,
    component: &Bytes,
    grants: Vec<Bytes>,
) -> Result<pb::PutModuleResponse, Failure> {
    let chunk = |data| pb::PutModuleRequest { data, grants: Vec::new() };
    let mut chunks: Vec<_> = upload_chunks(component).map(chunk).collect();
    if let Some(first) = chunks.first_mut() {
        first.grants = grants;
    }
    client
        .call(Retry::Never, |connection| {
            let (mut service, chunks) = (client.module(connection), chunks.clone());
            async move { service.put(tokio_stream::iter(chunks)).await }
        })
        .await
}

pub async fn activate(mut invocation: Invocation) -> Result<(), Failure> {
    let name = name(&invocation)?;
    let digest = match invocation.text("digest") {
        text if text.is_empty() => Bytes::new(),
        text => parse_digest(&text, "module")?,
    };
    let (grants, policy) = (grants(&invocation)?, policy(&invocation)?);
    let (client, output) = connect_for_long_request(&mut invocation).await?;
    if matches!(policy, pb::FailurePolicy::Reject | pb::FailurePolicy::Ignore) {
        // An older server would ignore the field and activate the module without the policy. This
        // request fails on such a server.
        rpc!(client, Read, upgrade.status(pb::UpgradeStatusRequest {}))?;
    }
    let failure_policy = policy.into();
    let request = pb::ActivateModuleRequest { name: name.clone(), digest, grants, failure_policy };
    let activated = async { rpc!(client, Never, module.activate(request)) };
    let modules = with_progress(&output, activated, async || {
        let modules = rpc!(client, Read, module.list(pb::ListModulesRequest {}))?;
        let waited_for = |it: &&pb::ModuleComponent| it.name == name && it.ready_voters < it.voters;
        let Some(component) = modules.components.iter().find(waited_for) else {
            return Ok(String::new());
        };
        // The response says how many voters are ready, but not which. So list all unavailable ones.
        let machines = rpc!(client, Read, machine.list(pb::ListRequest {}))?;
        Ok(format!("{}{}", upload_status(component), unavailable_members(&machines, |_| true)))
    })
    .await?;
    output.print(&Reply::Modules(modules))
}

fn policy(invocation: &Invocation) -> Result<pb::FailurePolicy, Failure> {
    use pb::FailurePolicy::{Disable, Ignore, Reject, Unspecified};
    let name = invocation.text("on-failure");
    if name.is_empty() {
        return Ok(Unspecified);
    }
    let policy = [Reject, Ignore, Disable].into_iter().find(|policy| policy_name(*policy) == name);
    policy.ok_or_else(|| {
        Failure::arguments(format!(
            "invalid --on-failure {name:?}: expected reject, ignore or disable"
        ))
    })
}

fn upload_status(component: &pb::ModuleComponent) -> String {
    let (received, size) = (component.received_bytes, component.size_bytes);
    component_progress(received, size, component.ready_voters as usize, component.voters as usize)
}

pub async fn disable(mut invocation: Invocation) -> Result<(), Failure> {
    let name = name(&invocation)?;
    let (client, output) = connect(&mut invocation).await?;
    let modules = rpc!(client, Never, module.disable(pb::DisableModuleRequest { name }))?;
    output.print(&Reply::Modules(modules))
}

pub async fn remove(mut invocation: Invocation) -> Result<(), Failure> {
    let name = name(&invocation)?;
    let (client, output) = connect_for_long_request(&mut invocation).await?;
    let request = pb::RemoveModuleRequest { name: name.clone() };
    let removed = async { rpc!(client, Never, module.remove(request)) };
    let modules = with_progress(&output, removed, async || {
        let modules = rpc!(client, Read, module.list(pb::ListModulesRequest {}))?.modules;
        let is_removing = modules.iter().any(|module| module.removing && module.name == name);
        Ok(if is_removing {
            "deleting the module's private data".to_owned()
        } else {
            String::new()
        })
    })
    .await?;
    output.print(&Reply::Modules(modules))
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
        // Many procedures take no argument, so do not wait for terminal input.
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
    let response = rpc!(client, Never, module.call(request))?;
    // Print only the module's result.
    if output.format == Format::Json {
        return line(result_json(&response.result));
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
            Err(Failure::arguments(message).with_hint("`module list` shows the available modules"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The suggestion must have no placeholders, and must not replace the grants of an existing
    /// module.
    #[test]
    fn suggested_command_is_runnable_and_keeps_grants() {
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
