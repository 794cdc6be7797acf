//! Work that takes the members as long as they need to compile: it is waited for, and standard error tells how it stands.

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use crate::client::Client;
use crate::command_line::Invocation;
use crate::commands::connect;
use crate::failure::Failure;
use crate::output::{Format, Output};

/// What is done sooner says nothing on its way.
const TELL_EVERY: Duration = Duration::from_secs(1);

/// Connects as fast as any other command, and then has the time that it needs, unless --command-timeout says otherwise.
pub async fn connect_patiently(invocation: &mut Invocation) -> Result<(Client, Output), Failure> {
    let (client, output) = connect(invocation).await?;
    let has_limit = invocation.is_given("command-timeout");
    Ok((if has_limit { client } else { client.patient() }, output))
}

/// Waits for work, and tells every second how it stands, if that has changed.
pub async fn telling<T>(
    output: &Output,
    work: impl Future<Output = Result<T, Failure>>,
    standing: impl AsyncFn() -> Result<String, Failure>,
) -> Result<T, Failure> {
    let (mut work, mut told) = (pin!(work), String::new());
    loop {
        let next = async {
            tokio::time::sleep(TELL_EVERY).await;
            standing().await
        };
        let stands = tokio::select! {
            done = &mut work => return done,
            stands = next => stands,
        };
        // Who cannot say how it stands may still do it.
        if let Ok(stands) = stands
            && stands != told
            && output.format == Format::Simple
        {
            eprintln!("{stands}");
            told = stands;
        }
    }
}

/// Where a component is on its way into the cluster: its bytes, and the voters that can run it.
pub fn of_component(received: u64, size: u64, ready: usize, voters: usize) -> String {
    match received < size {
        true => format!("{} of {} KiB are in the log", received >> 10, size >> 10),
        false => format!("{ready} of {voters} members have compiled it"),
    }
}
