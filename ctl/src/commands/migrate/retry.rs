//! Keeps a migration running through errors that pass. The client itself retries after a lost connection.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use crate::failure::{Cause, Failure};
use crate::logging;

pub const INTERVAL: Duration = Duration::from_secs(1);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The errors of a busy member, of one that lags or stops, and of a token that a change has outdated.
fn is_transient(cause: Cause) -> bool {
    matches!(cause, Cause::Deadline | Cause::NoConnection | Cause::NotProposed | Cause::Busy)
        || matches!(cause, Cause::FutureRevision | Cause::InvalidToken | Cause::OldAuthRevision)
}

/// Repeats an idempotent step while its error is transient.
pub async fn retried<T>(step: impl AsyncFn() -> Result<T, Failure>) -> Result<T, Failure> {
    let mut warned = None;
    loop {
        match step().await {
            Err(failure) if is_transient(failure.cause) => {
                warn("a request failed", &failure, &mut warned);
                sleep(INTERVAL).await;
            }
            result => return result,
        }
    }
}

/// Runs a step every second, or for a fifth of the time if it is slow. Its failure must not end the replay,
/// so the last step of a migration runs it again.
pub async fn poll(subject: &str, step: impl AsyncFn() -> Result<(), Failure>) -> Infallible {
    let mut warned = None;
    loop {
        let began = Instant::now();
        if let Err(failure) = step().await {
            warn(&format!("cannot follow {subject}"), &failure, &mut warned);
        }
        sleep((began.elapsed() * 4).clamp(INTERVAL, WARNING_INTERVAL)).await;
    }
}

pub fn warn(what: &str, failure: &Failure, warned: &mut Option<Instant>) {
    if warned.is_none_or(|it| it.elapsed() >= WARNING_INTERVAL) {
        logging::log("warn", &format!("{what}; retrying"), &[("error", &failure.message)]);
        *warned = Some(Instant::now());
    }
}
