//! What the commands do, one file each: check the words, ask the server, print the answer.

pub(crate) mod auth;
pub mod check;
pub(crate) mod cluster;
pub(crate) mod concurrency;
pub mod doctor;
pub(crate) mod kv;
pub mod lease;
pub mod machine;
pub mod migrate;
pub mod module;
pub(crate) mod offline;
pub(crate) mod shell;
pub mod snapshot;
pub(crate) mod support;

use crate::client::Client;
use crate::command_line::Invocation;
use crate::failure::Failure;
use crate::output::Output;
use crate::settings::Settings;

/// Connects for a command that is meant to be short.
async fn connect(invocation: &mut Invocation) -> Result<(Client, Output), Failure> {
    let settings = Settings::read(invocation)?;
    let timeout = invocation.duration("command-timeout");
    let client = Client::connect(&settings, Some(timeout)).await?;
    Ok((client, settings.output))
}

/// Connects for a command that lasts until it is done.
async fn connect_to_stay(invocation: &mut Invocation) -> Result<(Client, Output), Failure> {
    let settings = Settings::read(invocation)?;
    let client = Client::connect_to_stay(&settings).await?;
    Ok((client, settings.output))
}

/// Refuses words behind a command that takes none.
fn no_arguments(invocation: &Invocation) -> Result<(), Failure> {
    match invocation.arguments.is_empty() {
        true => Ok(()),
        false => {
            let message = format!("{} command accepts no arguments", invocation.name());
            Err(Failure::arguments(message))
        }
    }
}

/// A request to one of etcd's services: `ask!(client, Reading, kv.range(request))`.
macro_rules! ask {
    ($client:expr, $repeat:ident, $service:ident.$method:ident($request:expr)) => {{
        let (client, request) = (&$client, $request);
        let asked = client.call(crate::client::Repeat::$repeat, |connection| {
            let (mut service, request) = (client.$service(connection), request.clone());
            async move { service.$method(request).await }
        });
        match client.check_size(&request) {
            Ok(()) => asked.await,
            Err(failure) => Err(failure),
        }
    }};
}
use ask;
