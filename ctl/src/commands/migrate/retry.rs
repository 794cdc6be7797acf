//! Retries the requests of a migration after transient errors. The client itself retries after a lost connection.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use crate::failure::{Cause, Failure};
use crate::logging;

pub const INTERVAL: Duration = Duration::from_secs(1);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Whether a retry can succeed: the member is busy, lags or is stopping, or an auth change has outdated the token.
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

/// Repeats a step with pauses of a second, or up to a minute so that a slow step takes about a fifth of the time. A
/// failure is only logged, because it must not end the replay. The final check of a migration runs the step again.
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
