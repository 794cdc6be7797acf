//! `module`: develops, deploys and calls modules. This file has the commands that manage a module
//! on a cluster.

pub mod bench;
mod build_output;
mod c_project;
mod config_files;
pub mod deploy;
pub mod dev;
mod go_project;
mod instance;
pub mod local_server;
pub mod monitor;
pub mod procedure;
pub mod project;
pub mod repair;
mod rollout;
mod rust_project;
mod sdk_files;
mod settings;
mod source_files;
mod ts_project;

use std::time::Duration;

use bytes::Bytes;
use instar_config::logging::shell_word;
use proto::instar::v1 as pb;

use self::rollout::{Activation, compiled, upload};
use super::machine::component::{only_file, parse_digest, read_module};
use super::machine::download;
use super::support::progress::{connect_for_long_request, with_progress};
use super::{connect, no_arguments, rpc};
use crate::client::Client;
use crate::command_line::Invocation;
use crate::failure::Failure;
use crate::output::{Format, Reply, line, write_out};

/// How long `put` waits for the module's name. A voter reads the name from the component as soon as
/// it has received it.
const NAME_TIMEOUT: Duration = Duration::from_secs(5);

pub async fn list(mut invocation: Invocation) -> Result<(), Failure> {
    no_arguments(&invocation)?;
    let (client, output) = connect(&mut invocation).await?;
    let modules = rpc!(client, Read, module.list(pb::ListModulesRequest {}))?;
    output.print(&Reply::Modules(modules))
}

pub async fn put(mut invocation: Invocation) -> Result<(), Failure> {
    let component = read_module(only_file(&invocation)?)?;
    let grants = settings::grants(&invocation)?;
    let is_granted = !grants.is_empty();
    let (client, output) = connect_for_long_request(&mut invocation).await?;
    let response = upload(&client, &output, &component, grants).await?;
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
    drop(tokio::time::timeout(NAME_TIMEOUT, compiled(client, digest)).await);
    let modules = rpc!(client, Read, module.list(pb::ListModulesRequest {}));
    let command = modules.ok().and_then(|modules| activation(&modules, digest, is_granted));
    let later = "list  # shows the name to activate once a member has compiled the module";
    command.unwrap_or_else(|| later.to_owned())
}

/// Returns the command that activates a component, if its name is known.
fn activation(modules: &pb::Modules, digest: &[u8], is_granted: bool) -> Option<String> {
    let component = modules.components.iter().find(|it| it.digest == digest)?;
    let name = Some(&component.name).filter(|name| !name.is_empty())?;
    let keeps_grants = |it: &pb::ModuleStatus| it.name == *name && !it.grants.is_empty();
    let (word, prefix) = (shell_word(name), shell_word(&format!("/{name}/")));
    Some(if is_granted || modules.modules.iter().any(keeps_grants) {
        format!("activate {word}")
    } else {
        format!("activate {word} --grant {prefix}  # or the prefixes that it needs")
    })
}

pub async fn activate(mut invocation: Invocation) -> Result<(), Failure> {
    let name = name(&invocation)?;
    let digest = digest(&invocation)?;
    let activation = Activation {
        replaces_grants: invocation.flag("no-grants"),
        expected_settings_version: settings::expected_version(&invocation)?,
        ..Activation::read(&invocation)?
    };
    if activation.replaces_grants && !activation.grants.is_empty() {
        return Err(Failure::arguments("--no-grants cannot be combined with --grant"));
    }
    let (client, output) = connect_for_long_request(&mut invocation).await?;
    let modules = activation.activate(&client, &output, &name, digest).await?;
    output.print(&Reply::Modules(modules))
}

pub async fn configure(mut invocation: Invocation) -> Result<(), Failure> {
    let name = name(&invocation)?;
    let settings = settings::changes(&invocation)?;
    let Some(changes) = settings else {
        let hint = "`module configure --help` lists the settings, and `module list` shows them";
        return Err(Failure::arguments("module configure command needs a setting").with_hint(hint));
    };
    let expected_settings_version = settings::expected_version(&invocation)?;
    let (client, output) = connect_for_long_request(&mut invocation).await?;
    let request =
        pb::ConfigureModuleRequest { name, settings: Some(changes), expected_settings_version };
    let modules = rpc!(client, Never, module.configure(request))?;
    output.print(&Reply::Modules(modules))
}

/// Downloads a module's component, or prints its configuration.
pub async fn get(mut invocation: Invocation) -> Result<(), Failure> {
    let name = name(&invocation)?;
    let digest = digest(&invocation)?;
    if invocation.flag("print-config") {
        return print_config(invocation, &name).await;
    }
    let (client, output) = connect_for_long_request(&mut invocation).await?;
    let file = format!("{name}.wasm");
    let chunks = rpc!(client, Read, module.get(pb::GetModuleRequest { name, digest }))?;
    let component = download::receive(chunks, |chunk| (chunk.data, chunk.digest)).await?;
    download::save(&invocation, output.format, &component, &file)
}

/// Prints the configuration unchanged, so that it can be edited and passed to `--config`.
async fn print_config(mut invocation: Invocation, name: &str) -> Result<(), Failure> {
    if invocation.is_given("digest") || invocation.is_given("output") {
        let message = "--print-config cannot be combined with --digest or --output";
        return Err(Failure::arguments(message));
    }
    let (client, _) = connect(&mut invocation).await?;
    let (_, module) = status(&client, name).await?;
    if !module.settings_version.is_empty() {
        err_line!(
            "To overwrite nobody's change, save with --if-settings-version {}",
            module.settings_version
        );
    }
    write_out(module.settings.unwrap_or_default().config())
}

/// Lists the modules, and finds one that has been activated.
async fn status(client: &Client, name: &str) -> Result<(pb::Modules, pb::ModuleStatus), Failure> {
    let modules = rpc!(client, Read, module.list(pb::ListModulesRequest {}))?;
    let module = modules.modules.iter().find(|it| it.name == name).cloned().ok_or_else(|| {
        Failure::error(format!("there is no activated module {name:?}"))
            .with_hint("`module list` shows the available modules")
    })?;
    Ok((modules, module))
}

/// Parses `--digest`. Empty if it is not given.
fn digest(invocation: &Invocation) -> Result<Bytes, Failure> {
    match invocation.text("digest") {
        text if text.is_empty() => Ok(Bytes::new()),
        text => parse_digest(&text, "module"),
    }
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
