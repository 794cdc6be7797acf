//! Progress reports on stderr for requests that wait for members to compile a component.

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use crate::client::Client;
use crate::command_line::Invocation;
use crate::commands::connect;
use crate::failure::Failure;
use crate::output::{Format, Output};

/// Requests that finish sooner print no progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Connects with the usual timeout. Later requests have no deadline, unless `--command-timeout` is
/// given.
pub async fn connect_for_long_request(
    invocation: &mut Invocation,
) -> Result<(Client, Output), Failure> {
    let (client, output) = connect(invocation).await?;
    let has_limit = invocation.is_given("command-timeout");
    Ok((if has_limit { client } else { client.without_deadline() }, output))
}

/// Awaits `work`. Polls `status` every second, and prints it when it changes.
pub async fn with_progress<T>(
    output: &Output,
    work: impl Future<Output = Result<T, Failure>>,
    status: impl AsyncFn() -> Result<String, Failure>,
) -> Result<T, Failure> {
    let mut work = pin!(work);
    let mut printed = String::new();
    loop {
        let next = async {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            status().await
        };
        let current = tokio::select! {
            done = &mut work => return done,
            current = next => current,
        };
        // A failed status request does not mean that the work has failed.
        if let Ok(current) = current
            && current != printed
            && output.format == Format::Simple
        {
            err_line!("{current}");
            printed = current;
        }
    }
}

/// Formats a component's progress: the bytes uploaded, then the voters that can run it.
pub fn component_progress(received: u64, size: u64, ready: usize, voters: usize) -> String {
    if received < size {
        format!("uploaded {} of {} KiB", received >> 10, size >> 10)
    } else {
        format!("{ready} of {voters} members have compiled it")
    }
}
