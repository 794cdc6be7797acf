//! Repeats a request that a busy or stopping member has refused. The client itself retries after a
//! lost connection.

use std::time::Duration;

use crate::failure::{Cause, Failure};

const ATTEMPTS_MAX: usize = 30;
const INTERVAL: Duration = Duration::from_millis(500);
/// The time for one attempt. The command as a whole has no deadline, unless the user sets one.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(60);

/// Whether the failure says nothing about the request. A deadline without a gRPC code is the
/// command's own.
pub fn is_transient(failure: &Failure) -> bool {
    matches!(failure.cause, Cause::Busy | Cause::InvalidToken | Cause::OldAuthRevision)
        || failure.cause == Cause::Deadline && failure.grpc_code.is_some()
}

pub async fn retried<T>(
    mut request: impl AsyncFnMut() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let mut attempt = async || {
        let response = tokio::time::timeout(ATTEMPT_TIMEOUT, request()).await;
        response.map_err(|_| Failure::deadline().with_hint("no member has served for a minute"))?
    };
    for _ in 1..ATTEMPTS_MAX {
        match attempt().await {
            Err(failure) if is_transient(&failure) => tokio::time::sleep(INTERVAL).await,
            result => return result,
        }
    }
    attempt().await
}
