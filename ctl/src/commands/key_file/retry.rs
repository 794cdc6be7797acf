//! Repeats a request that a busy or stopping member has refused. The client itself retries after a
//! lost connection.

use std::time::Duration;

use crate::failure::{Cause, Failure};

const ATTEMPTS_MAX: usize = 30;
const INTERVAL: Duration = Duration::from_millis(500);

/// Whether the failure says nothing about the request. A deadline without a gRPC code is the
/// command's own.
pub fn is_transient(failure: &Failure) -> bool {
    matches!(failure.cause, Cause::Busy | Cause::InvalidToken | Cause::OldAuthRevision)
        || failure.cause == Cause::Deadline && failure.grpc_code.is_some()
}

pub async fn retried<T>(
    mut request: impl AsyncFnMut() -> Result<T, Failure>,
) -> Result<T, Failure> {
    for _ in 1..ATTEMPTS_MAX {
        match request().await {
            Err(failure) if is_transient(&failure) => tokio::time::sleep(INTERVAL).await,
            result => return result,
        }
    }
    request().await
}
