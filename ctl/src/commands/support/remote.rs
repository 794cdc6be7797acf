//! Connects the plan library to a client. It repeats a request that a busy or stopping member has refused. The client
//! itself retries after a lost connection.

use std::time::Duration;

use instar_plan::{CallError, Cluster, Error, Refusal};
use prost::Message;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Code, Request, Status};

use crate::client::{Client, Retry};
use crate::failure::{self, Cause, Failure};

const ATTEMPTS_MAX: usize = 30;
const INTERVAL: Duration = Duration::from_millis(500);
/// The time for one attempt. The command as a whole has no deadline, unless the user sets one.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(60);

pub struct Remote<'a> {
    pub client: &'a Client,
    attempt_timeout: Duration,
}

impl<'a> Remote<'a> {
    pub fn new(client: &'a Client) -> Self {
        Self { client, attempt_timeout: ATTEMPT_TIMEOUT }
    }

    /// For a command that outlasts any outage.
    pub fn patient(client: &'a Client) -> Self {
        Self { client, attempt_timeout: Duration::MAX }
    }

    async fn attempt<Q: Message + Clone + 'static, R: Message + Default + 'static>(
        &self,
        method: &'static str,
        request: &Q,
    ) -> Result<R, Failure> {
        // Instar states its own limit on a plan.
        if !method.starts_with("/instar.v1.Plans/") {
            self.client.check_size(request)?;
        }
        let response = self.client.call(Retry::Idempotent, |service| {
            let request = Request::new(request.clone());
            let mut grpc =
                tonic::client::Grpc::new(service).max_decoding_message_size(self.client.limits().1);
            async move {
                grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
                grpc.unary(
                    request,
                    PathAndQuery::from_static(method),
                    tonic_prost::ProstCodec::default(),
                )
                .await
            }
        });
        let response = tokio::time::timeout(self.attempt_timeout, response).await;
        response.map_err(|_| Failure::deadline().with_hint("no member has served for a minute"))?
    }
}

impl Cluster for Remote<'_> {
    async fn call<Q: Message + Clone + 'static, R: Message + Default + 'static>(
        &self,
        method: &'static str,
        request: Q,
    ) -> Result<R, CallError> {
        let mut attempts = 1;
        loop {
            match self.attempt(method, &request).await {
                Ok(response) => return Ok(response),
                Err(failure) if is_transient(&failure) && attempts < ATTEMPTS_MAX => attempts += 1,
                Err(failure) => {
                    let (refusal, code) =
                        (refusal(&failure), failure.grpc_code.map(|code| code as u32));
                    return Err(CallError {
                        refusal,
                        code,
                        message: failure.message,
                        advice: failure.hint,
                    });
                }
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

/// Whether the failure says nothing about the request. A deadline without a gRPC code is the
/// command's own.
fn is_transient(failure: &Failure) -> bool {
    matches!(
        failure.cause,
        Cause::Busy | Cause::InvalidToken | Cause::OldAuthRevision | Cause::NotProposed
    ) || failure.cause == Cause::Deadline && failure.grpc_code.is_some()
}

fn refusal(failure: &Failure) -> Option<Refusal> {
    Some(match (failure.cause, failure.grpc_code) {
        _ if is_transient(failure) => return None,
        (Cause::Deadline | Cause::NoConnection | Cause::ConnectionLost | Cause::UserEmpty, _) => {
            return None;
        }
        (_, Some(Code::Unavailable | Code::Cancelled)) => return None,
        (_, Some(Code::Unimplemented)) => Refusal::Unimplemented,
        (Cause::PermissionDenied, _) => Refusal::PermissionDenied,
        (Cause::TooManyOperations, _) => Refusal::TooManyOperations,
        (Cause::TooLarge | Cause::ResponseTooLarge, _) => Refusal::TooLarge,
        (Cause::UnderMount, _) => Refusal::UnderMount,
        (Cause::NoSpace | Cause::OverQuota, _) | (_, Some(Code::ResourceExhausted)) => {
            Refusal::NoRoom
        }
        _ => Refusal::Other,
    })
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let code = match error {
            Error::File { .. } | Error::OutsidePrefix { .. } | Error::EmptyKey(_) => {
                failure::INVALID_INPUT
            }
            Error::Slashes(..) => failure::BAD_ARGUMENTS,
            _ => failure::ERROR,
        };
        let failure = Failure::new(code, error.to_string()).with_hint(error.advice());
        let Some(call) = error.call() else { return failure };
        let grpc_code = call.code.map(|code| Code::from_i32(code.cast_signed()));
        Failure { cause: Cause::of_text(&call.message), grpc_code, ..failure }
    }
}
