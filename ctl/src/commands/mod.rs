//! The command handlers, grouped by subject. Each validates its arguments, sends its requests and
//! prints the response.

pub mod archive;
pub mod auth;
pub mod check;
pub mod cluster;
pub mod concurrency;
pub mod console;
pub mod doctor;
pub mod history;
pub mod key_file;
pub mod kv;
pub mod lease;
pub mod local_etcd;
pub mod machine;
pub mod migrate;
pub mod module;
pub mod offline;
pub mod provision;
pub mod rehearse;
pub mod shell;
pub mod snapshot;
pub mod support;
pub mod tenant;
pub mod top;
pub mod undo;

use crate::client::Client;
use crate::command_line::Invocation;
use crate::failure::Failure;
use crate::output::Output;
use crate::settings::Settings;

/// Connects for a short-running command, with `--command-timeout` as the deadline.
async fn connect(invocation: &mut Invocation) -> Result<(Client, Output), Failure> {
    let settings = Settings::read(invocation)?;
    let timeout = invocation.duration("command-timeout");
    let client = Client::connect(&settings, Some(timeout)).await?;
    Ok((client, settings.output))
}

/// Connects for a long-running command.
async fn connect_without_deadline(
    invocation: &mut Invocation,
) -> Result<(Client, Output), Failure> {
    let settings = Settings::read(invocation)?;
    let client = Client::connect_without_deadline(&settings).await?;
    Ok((client, settings.output))
}

/// Fails if the command was given arguments.
fn no_arguments(invocation: &Invocation) -> Result<(), Failure> {
    if invocation.arguments.is_empty() {
        Ok(())
    } else {
        let message = format!("{} command accepts no arguments", invocation.name());
        Err(Failure::arguments(message))
    }
}

/// Sends a request with retries and a size check: `rpc!(client, Read, kv.range(request))`.
macro_rules! rpc {
    ($client:expr, $retry:ident, $service:ident.$method:ident($request:expr)) => {{
        let client = &$client;
        let request = $request;
        let response = client.call(crate::client::Retry::$retry, |connection| {
            let mut service = client.$service(connection);
            let request = request.clone();
            async move { service.$method(request).await }
        });
        match client.check_size(&request) {
            Ok(()) => response.await,
            Err(failure) => Err(failure),
        }
    }};
}
use rpc;
