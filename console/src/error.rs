//! The console's errors, and the HTTP responses that report them.

use http::header::ALLOW;
use http::{HeaderValue, Response, StatusCode};
use serde_json::json;

use crate::member::CallError;
use crate::message::{self, Body};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Error {
    #[error(
        "instar: the console does not accept the host name {0:?} without TLS, to prevent DNS \
         rebinding; use an IP address or HTTPS, or add the name to --host-whitelist"
    )]
    UnknownHost(String),
    #[error(
        "instar: the console accepts requests only from its own pages; a proxy in front of it must \
         pass on the Host header unchanged"
    )]
    OtherOrigin,
    #[error("instar: the console has no such path")]
    NotFound,
    #[error("instar: this path accepts only {0}")]
    WrongMethod(&'static str),
    #[error("instar: the console is read-only (--console-read-only); make changes with instarctl")]
    ReadOnly,
    #[error("instar: invalid request: {0}")]
    Invalid(String),
    #[error("instar: the request is too large for the console: the limit is {0} {1}")]
    TooLarge(usize, &'static str),
    #[error("instar: the console is busy with other values; retry in a moment")]
    Busy,
    /// A job was refused. The text says why, and what to do.
    #[error("{0}")]
    Plan(String),
    #[error("instar: {0} timed out")]
    Timeout(&'static str),
    #[error("instar: internal error in the console: {0}")]
    Internal(String),
    #[error(transparent)]
    Call(#[from] CallError),
}

impl Error {
    pub(crate) fn invalid(reason: impl ToString) -> Error {
        Error::Invalid(reason.to_string())
    }

    pub(crate) fn internal(reason: impl ToString) -> Error {
        Error::Internal(reason.to_string())
    }

    /// The gRPC code and the HTTP status.
    fn codes(&self) -> (u32, StatusCode) {
        match self {
            Error::UnknownHost(_) => (7, StatusCode::MISDIRECTED_REQUEST),
            Error::OtherOrigin | Error::ReadOnly => (7, StatusCode::FORBIDDEN),
            Error::NotFound => (5, StatusCode::NOT_FOUND),
            Error::WrongMethod(_) => (12, StatusCode::METHOD_NOT_ALLOWED),
            Error::Invalid(_) => (3, StatusCode::BAD_REQUEST),
            Error::TooLarge(..) => (8, StatusCode::PAYLOAD_TOO_LARGE),
            Error::Busy => (8, StatusCode::TOO_MANY_REQUESTS),
            Error::Plan(_) => (9, StatusCode::BAD_REQUEST),
            Error::Timeout(_) => (4, StatusCode::GATEWAY_TIMEOUT),
            Error::Internal(_) => (13, StatusCode::INTERNAL_SERVER_ERROR),
            Error::Call(error) => (error.code, error.http_status),
        }
    }

    /// For scripts, in the gateway's format.
    pub(crate) fn to_json(&self) -> Response<Body> {
        let body = json!({ "code": self.codes().0, "message": self.to_string() });
        self.with_status(message::response(message::JSON, body.to_string()))
    }

    /// For requests whose response the browser itself displays.
    pub(crate) fn to_text(&self) -> Response<Body> {
        self.with_status(message::response(message::TEXT, format!("{self}\n")))
    }

    fn with_status(&self, mut response: Response<Body>) -> Response<Body> {
        *response.status_mut() = self.codes().1;
        if let Error::WrongMethod(allowed) = self {
            response.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
        }
        response
    }
}
