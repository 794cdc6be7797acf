//! `module dev`: serves the project in the current directory from a temporary server, reloads it
//! whenever a file changes, and prints its log.

use std::convert::Infallible;
use std::path::PathBuf;

use bytes::Bytes;
use proto::instar::v1 as pb;
use tokio::sync::watch;

use super::config_files::ConfigFiles;
use super::local_server::{LocalServer, is_free};
use super::monitor::print_logs;
use super::project::Project;
use super::rollout::{Activation, upload_and_compile};
use super::source_files::SourceFiles;
use crate::client::Client;
use crate::command_line::Invocation;
use crate::commands::machine::component::read_module;
use crate::commands::support::interrupts::Interrupts;
use crate::commands::{no_arguments, rpc};
use crate::failure::{Cause, Failure};
use crate::output::{Format, Object, Output, digest_name, line};
use crate::settings::Settings;

pub async fn dev(mut invocation: Invocation) -> Result<(), Failure> {
    no_arguments(&invocation)?;
    let project = Project::in_current_dir()?;
    let mut activation = Activation::read(&invocation)?;
    if activation.grants.is_empty() {
        activation.grants = vec![Bytes::new()];
    }
    let config = ConfigFiles::of(&invocation)?.filter(ConfigFiles::can_be_read_again);
    let settings = Settings::read(&mut invocation)?;
    // From here on a signal ends this function, which drops the server.
    let mut interrupts = Interrupts::install()?;
    let mut server = LocalServer::start(&invocation.text("server"), port(&invocation)?)?;
    let served = async {
        let client = server.ready(&settings).await?;
        let output = &settings.output;
        print_endpoint(output.format, &server.endpoint)?;
        let (name, names) = watch::channel(String::new());
        let reloader = Reloader { client: &client, output, project, activation, config, name };
        let Err(failure) = tokio::select! {
            failure = server.exited() => Err(failure),
            result = reloader.run() => result,
            result = follow_logs(&client, output.format, names) => result,
        };
        Err(failure)
    };
    tokio::select! {
        // Ctrl-C also reaches the server, whose exit is then no error.
        biased;
        () = interrupts.next() => Ok(()),
        result = served => result,
    }
}

/// The port of `--port`. If the default one is in use, any free one.
fn port(invocation: &Invocation) -> Result<u16, Failure> {
    let port = u16::try_from(invocation.unsigned("port"))
        .map_err(|_| Failure::arguments("--port must be at most 65535"))?;
    if invocation.is_given("port") || is_free(port) {
        return Ok(port);
    }
    err_line!("warning: port {port} is in use, so other commands need --endpoints");
    Ok(0)
}

fn print_endpoint(format: Format, endpoint: &str) -> Result<(), Failure> {
    line(match format {
        Format::Json => Object::new().quoted("endpoint", endpoint).end(),
        _ => format!("Serving on {endpoint}; Ctrl-C stops the server and deletes its data"),
    })
}

/// A component, and the settings that it was activated with.
type Version = (Bytes, Option<pb::ModuleSettings>);

struct Reloader<'a> {
    client: &'a Client,
    output: &'a Output,
    project: Project,
    activation: Activation,
    /// The configuration, which is reloaded like a source file.
    config: Option<ConfigFiles>,
    /// The name of the module that was uploaded last.
    name: watch::Sender<String>,
}

/// The module that the server is running.
struct Loaded {
    name: String,
    version: Version,
}

impl Reloader<'_> {
    async fn run(mut self) -> Result<Infallible, Failure> {
        let roots: Vec<PathBuf> =
            self.config.iter().flat_map(ConfigFiles::paths).chain([".".into()]).collect();
        let mut files = SourceFiles::scan(&roots);
        let mut loaded = None;
        loop {
            match self.reload(loaded.as_ref()).await {
                Ok(new) => loaded = Some(new),
                // Standard output is closed.
                Err(failure) if failure.cause == Cause::Silent => return Err(failure),
                Err(failure) => {
                    failure.report();
                    match loaded {
                        Some(_) => err_line!("Still serving the previous version"),
                        None => err_line!("Waiting for a file to change"),
                    }
                }
            }
            files = files.changed(&roots).await;
        }
    }

    /// Builds the project and activates the result, unless that is what is already running.
    async fn reload(&mut self, loaded: Option<&Loaded>) -> Result<Loaded, Failure> {
        if let Some(files) = &self.config {
            self.activation.settings.get_or_insert_default().config = Some(files.read()?);
        }
        let project = self.project;
        // On another thread, so that logs and signals are handled during the build.
        let built = tokio::task::spawn_blocking(move || read_module(&project.build()?)).await;
        let component = built.map_err(|error| Failure::error(error.to_string()))??;
        let version = (component, self.activation.settings.clone());
        if let Some(same) = loaded.filter(|loaded| loaded.version == version) {
            err_line!("{} is unchanged", same.name);
            return Ok(Loaded { name: same.name.clone(), version });
        }
        let client = self.client;
        let output = self.output;
        let pb::ModuleComponent { name, digest, .. } =
            upload_and_compile(client, output, &version.0).await?;
        // Before the activation, so that the log of a failing `init` is shown.
        self.name.send_if_modified(|shown| std::mem::replace(shown, name.clone()) != name);
        self.activation.activate(client, output, &name, digest.clone()).await?;
        if let Some(renamed) = loaded.filter(|loaded| loaded.name != name) {
            let request = pb::DisableModuleRequest { name: renamed.name.clone() };
            rpc!(client, Never, module.disable(request))?;
        }
        let digest = digest_name(&digest);
        line(match output.format {
            Format::Json => Object::new().quoted("loaded", &name).quoted("digest", &digest).end(),
            _ => format!("Loaded {name} ({digest})"),
        })?;
        Ok(Loaded { name, version })
    }
}

/// Prints the log of the module that was uploaded last.
async fn follow_logs(
    client: &Client,
    format: Format,
    mut names: watch::Receiver<String>,
) -> Result<Infallible, Failure> {
    let ended = || Failure::error("the temporary server stopped sending the module's log");
    names.changed().await.map_err(|_| ended())?;
    loop {
        let name = names.borrow_and_update().clone();
        let request = pb::ModuleLogsRequest { name, follow: true, tail: 0 };
        tokio::select! {
            printed = print_logs(client, format, request) => return printed.and(Err(ended())),
            changed = names.changed() => changed.map_err(|_| ended())?,
        }
    }
}
