//! gRPC statuses and their encoding in trailers.

use std::fmt;

use http::HeaderValue;
use instar_metrics::METHOD_CODES;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

/// The ASCII characters that are percent-encoded in `grpc-message`. Non-ASCII always is.
const ENCODED: &AsciiSet = &CONTROLS.add(b'%');

/// The codes that the host produces. The state machine may return others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Code {
    Cancelled = 1,
    Unknown = 2,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
    DataLoss = 15,
    Unauthenticated = 16,
}

/// The error of a failed call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    pub code: u32,
    pub(crate) message: String,
}

impl Status {
    pub(crate) fn new(code: Code, message: impl Into<String>) -> Status {
        Status { code: code as u32, message: message.into() }
    }

    /// etcd's error for a failed login. It does not reveal whether the name or the password was
    /// wrong.
    pub(crate) fn wrong_password() -> Status {
        let message = "etcdserver: authentication failed, invalid user ID or password";
        Status::new(Code::InvalidArgument, message)
    }

    pub(crate) fn invalid_token() -> Status {
        Status::new(Code::Unauthenticated, "etcdserver: invalid auth token")
    }

    pub(crate) fn permission_denied() -> Status {
        Status::new(Code::PermissionDenied, "etcdserver: permission denied")
    }

    /// The value of `grpc-status`.
    pub(crate) fn code_header(&self) -> HeaderValue {
        HeaderValue::from(self.code)
    }

    /// The value of `grpc-message`.
    pub(crate) fn message_header(&self) -> Option<HeaderValue> {
        let encoded = utf8_percent_encode(&self.message, ENCODED);
        HeaderValue::try_from(encoded.to_string()).ok()
    }
}

/// The form in which etcd puts a status into the `cancel_reason` of a watch.
impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let code = METHOD_CODES.get(self.code as usize).unwrap_or(&"Unknown");
        write!(f, "rpc error: code = {code} desc = {}", self.message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_percent_encoded() {
        let encoded = |message: &str| Status::new(Code::Unknown, message).message_header().unwrap();
        assert_eq!(encoded("etcdserver: no leader"), "etcdserver: no leader");
        assert_eq!(encoded("100%\n\u{e4}"), "100%25%0A%C3%A4");
        assert_eq!(encoded(""), "");
    }
}
