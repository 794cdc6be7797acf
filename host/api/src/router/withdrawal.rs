//! Ends a call when its access is withdrawn.

use std::future::poll_fn;
use std::pin::Pin;

use crate::access::{CallAccess, Withdrawal};
use crate::backend::IdentityBackend;
use crate::grpc::call::Disconnected;
use crate::grpc::method::Method;
use crate::grpc::poll_gate::PollGate;
use crate::grpc::status::Status;

/// Runs `call` until it ends, or its access is withdrawn.
pub(super) async fn unless_withdrawn(
    backend: &impl IdentityBackend,
    access: Option<&CallAccess>,
    method: Method,
    call: Pin<&mut impl Future<Output = Result<Result<(), Status>, Disconnected>>>,
) -> Result<Result<(), Status>, Disconnected> {
    let Some(access) = access else { return call.await };
    // Boxed, to keep it out of the memory that each message touches.
    let mut withdrawn = Box::pin(access.withdrawn(backend));
    let mut gate = PollGate::default();
    let withdrawal = tokio::select! {
        biased;
        withdrawal = poll_fn(|cx| gate.poll(cx, |cx| withdrawn.as_mut().poll(cx))) => withdrawal,
        // The call may have ended because a message of it was not sent.
        ended = call => match access.withdrawal() {
            Some(withdrawal) => withdrawal,
            None => return ended,
        },
    };
    Ok(Err(status(method, withdrawal)))
}

fn status(method: Method, withdrawal: Withdrawal) -> Status {
    // After any other status, etcd's clients give up their watchers, even if their password is still right.
    if method == Method::Watch { withdrawal.asking_to_reopen() } else { withdrawal.into() }
}
