//! Connects the plan library to the member, with the caller's credentials.

use futures_util::TryStreamExt;
use http::{HeaderValue, StatusCode};
use instar_plan::{Cluster, Refusal};
use prost::Message;

use crate::error::Error;
use crate::member::{CallError, Member};

const CANCELLED: u32 = 1;
const DEADLINE_EXCEEDED: u32 = 4;
const PERMISSION_DENIED: u32 = 7;
const RESOURCE_EXHAUSTED: u32 = 8;
const UNAVAILABLE: u32 = 14;

pub(crate) struct Remote<'a> {
    pub member: &'a dyn Member,
    pub token: Option<HeaderValue>,
}

impl Cluster for Remote<'_> {
    async fn call<Q: Message + Clone + 'static, R: Message + Default + 'static>(
        &self,
        method: &'static str,
        request: Q,
    ) -> Result<R, instar_plan::CallError> {
        let encoded = request.encode_to_vec().into();
        drop(request);
        let response = async {
            self.member.call(&method[1..], self.token.clone(), encoded).await?.try_next().await
        };
        let (code, message) =
            match response.await.map(|response| R::decode(response.unwrap_or_default())) {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(error)) => (UNAVAILABLE, error.to_string()),
                Err(CallError { code, message, .. }) => (code, message),
            };
        let refusal = match code {
            CANCELLED | DEADLINE_EXCEEDED | UNAVAILABLE => None,
            _ if is_sign_in(&message) => None,
            PERMISSION_DENIED => Some(Refusal::PermissionDenied),
            RESOURCE_EXHAUSTED if method.starts_with("/etcdserverpb.KV/") => {
                Some(Refusal::TooLarge)
            }
            _ => Some(Refusal::Other),
        };
        Err(instar_plan::CallError { refusal, code: Some(code), message, advice: String::new() })
    }
}

fn is_sign_in(message: &str) -> bool {
    ["invalid auth token", "user name is empty", "revision of auth store is old"]
        .iter()
        .any(|it| message.ends_with(it))
}

impl From<instar_plan::Error> for Error {
    fn from(error: instar_plan::Error) -> Self {
        match error {
            // The page acts on the code and the text, for example to sign in.
            instar_plan::Error::Call(instar_plan::CallError {
                code: Some(code), message, ..
            }) => CallError { code, http_status: StatusCode::BAD_REQUEST, message }.into(),
            instar_plan::Error::TooLargeForMemory(_) => Error::Plan(TOO_LARGE.to_owned()),
            error if error.advice().is_empty() => Error::Plan(error.to_string()),
            error => Error::Plan(format!("{error}; {}", error.advice())),
        }
    }
}

pub(crate) const TOO_LARGE: &str = "the console writes all keys in one revision, and these are too many for that; \
                                    instarctl undo and instarctl import can write them in parts";
