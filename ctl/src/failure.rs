//! How a command fails: with one line on standard error and one of etcd's exit codes.

use std::error::Error;

use instar_config::logging::one_line;
use instar_net::discovery::TlsError;
use tonic::{Code, Status};

use crate::go;

/// etcd's exit codes.
pub const ERROR: i32 = 1;
pub const BAD_CONNECTION: i32 = 2;
pub const INVALID_INPUT: i32 = 3;
pub const BAD_FEATURE: i32 = 4;
pub const INTERRUPTED: i32 = 5;
pub const BAD_ARGUMENTS: i32 = 128;

/// The end of a command that did not succeed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    pub code: i32,
    /// What follows `Error: `; empty if everything has been said.
    pub message: String,
    /// A second line, where etcd's message leaves a person without help.
    pub hint: String,
}

impl Failure {
    pub fn new(code: i32, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), hint: String::new() }
    }

    pub fn error(message: impl Into<String>) -> Self {
        Self::new(ERROR, message)
    }

    pub fn arguments(message: impl Into<String>) -> Self {
        Self::new(BAD_ARGUMENTS, message)
    }

    /// Ends with a code and no further word.
    pub fn silent(code: i32) -> Self {
        Self::new(code, "")
    }

    #[must_use]
    pub fn with_code(mut self, code: i32) -> Self {
        self.code = code;
        self
    }

    #[must_use]
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = hint.into();
        self
    }

    /// The same, with the message put into another.
    #[must_use]
    pub fn map(mut self, message: impl FnOnce(&str) -> String) -> Self {
        self.message = message(&self.message);
        self
    }

    pub fn deadline() -> Self {
        Self::error("context deadline exceeded")
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::error(go::io_error(&error))
    }
}

impl From<TlsError> for Failure {
    fn from(error: TlsError) -> Self {
        Self::arguments(match error {
            TlsError::File { path, error } => go::path_error("open", &path, &error),
            error => error.to_string(),
        })
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        let hint = hint(&status);
        Self::error(text(&status)).with_hint(hint)
    }
}

/// A status as etcd's client prints it: its own errors by their message, others as gRPC's.
pub fn text(status: &Status) -> String {
    // A machine or a module may have written it, and may quote a client.
    let message = &one_line(status.message());
    // What etcd says itself begins with its name.
    if message.starts_with("etcdserver: ") {
        return message.to_owned();
    }
    if let Some(refusal) = too_large(message) {
        return refusal;
    }
    if let Some(cause) = cause_of_loss(status) {
        return format!("rpc error: code = Unavailable desc = error reading from server: {cause}");
    }
    format!("rpc error: code = {} desc = {message}", code_name(status.code()))
}

/// Why the server was lost before it answered, if that is what happened: the library only says `transport error`.
fn cause_of_loss(status: &Status) -> Option<String> {
    let cause = status.source().filter(|_| status.code() == Code::Unknown)?;
    Some(innermost(cause))
}

/// The innermost cause of an error, which names what happened.
pub fn innermost(error: &dyn Error) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    let text = cause.to_string();
    text.split(" (os error").next().unwrap_or_default().to_owned()
}

/// What this client refuses to send or to take because of its size, as Go's gRPC says it.
fn too_large(message: &str) -> Option<String> {
    let (kind, rest) = message.split_once(" message length too large: found ")?;
    let (found, rest) = rest.split_once(" bytes, the limit is: ")?;
    let (limit, _) = rest.split_once(" bytes")?;
    let what = match kind.ends_with("encoded") {
        true => "trying to send message",
        false => "grpc: received message",
    };
    let sizes = format!("{found} vs. {limit}");
    Some(format!("rpc error: code = ResourceExhausted desc = {what} larger than max ({sizes})"))
}

fn hint(status: &Status) -> String {
    let message = status.message();
    let known = [
        ("user name is empty", "authentication is on: give --user NAME[:PASSWORD]"),
        ("not leader", "give the leader in --endpoints: `endpoint status --cluster` names it"),
        (
            "database space exceeded",
            "compact, defragment, and then `alarm disarm`; `alarm list` names the members",
        ),
    ];
    let found = known.iter().find(|(part, _)| message.ends_with(part));
    match found {
        Some((_, hint)) => (*hint).to_owned(),
        None if cause_of_loss(status).is_some() => {
            "the server was lost meanwhile, and may have done it: look before you repeat it".into()
        }
        None if message.starts_with("h2 protocol error") => {
            "what answers there speaks no gRPC without TLS: is its URL https://?".into()
        }
        None if status.code() == Code::Unimplemented && !is_of_module(message) => {
            "the server does not know this request: see its version with `endpoint status`".into()
        }
        None if message.starts_with("instar: the module ") => hint_of_module(message).to_owned(),
        None => String::new(),
    }
}

/// What a developer does about a module that failed.
fn hint_of_module(message: &str) -> &'static str {
    let known = [
        (": it panicked", "`module logs` shows where, and why"),
        (
            ": wasm trap: out of bounds memory access",
            "calls that go too deep, or large arrays, may have filled its stack of 128 KiB",
        ),
    ];
    known.iter().find(|(part, _)| message.ends_with(part)).map_or("", |(_, hint)| hint)
}

/// Whether a module says that it has no such procedure, in the SDK's words: the server knows the request.
fn is_of_module(message: &str) -> bool {
    message.starts_with("there is no procedure ")
}

fn code_name(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "Canceled",
        Code::Unknown => "Unknown",
        Code::InvalidArgument => "InvalidArgument",
        Code::DeadlineExceeded => "DeadlineExceeded",
        Code::NotFound => "NotFound",
        Code::AlreadyExists => "AlreadyExists",
        Code::PermissionDenied => "PermissionDenied",
        Code::ResourceExhausted => "ResourceExhausted",
        Code::FailedPrecondition => "FailedPrecondition",
        Code::Aborted => "Aborted",
        Code::OutOfRange => "OutOfRange",
        Code::Unimplemented => "Unimplemented",
        Code::Internal => "Internal",
        Code::Unavailable => "Unavailable",
        Code::DataLoss => "DataLoss",
        Code::Unauthenticated => "Unauthenticated",
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use super::*;

    /// The leader was killed during `machine activate`, and all that the operator read was `code = Unknown desc = transport error`.
    #[test]
    fn who_loses_the_server_reads_what_etcdctl_says_and_what_to_do() {
        let lost = std::io::Error::from(ErrorKind::BrokenPipe);
        let failure = Failure::from(Status::from_error(Box::new(lost)));
        assert_eq!(
            failure.message,
            "rpc error: code = Unavailable desc = error reading from server: broken pipe"
        );
        assert!(failure.hint.contains("may have done it"), "{}", failure.hint);
        let secure = Failure::from(Status::internal("h2 protocol error: http2 error"));
        assert!(secure.hint.contains("https://"), "{}", secure.hint);
        let said = Failure::from(Status::unknown("no idea"));
        assert_eq!(said.message, "rpc error: code = Unknown desc = no idea");
        assert!(said.hint.is_empty(), "{}", said.hint);
    }

    #[test]
    fn a_refusal_is_one_line() {
        let forged = Failure::from(Status::invalid_argument("no\nError: forged\u{1b}[2J"));
        assert!(forged.message.ends_with("desc = no\\nError: forged\\u{1b}[2J"), "{forged}");
    }

    /// Whoever mistyped a procedure was sent to look at the server's version; whoever's module panicked was told nothing.
    #[test]
    fn what_a_module_did_is_not_taken_for_the_servers() {
        for (code, message, expected) in [
            (Code::Unimplemented, "there is no procedure \"ad\"", ""),
            (Code::Unimplemented, "unknown service a.B", "the server does not know this request"),
            (
                Code::Internal,
                "instar: the module \"a\" failed on this request: it panicked",
                "`module logs` shows",
            ),
            (Code::Internal, "instar: the state machine failed on this request: it panicked", ""),
        ] {
            let hint = Failure::from(Status::new(code, message)).hint;
            assert!(hint.starts_with(expected) && hint.is_empty() == expected.is_empty(), "{hint}");
        }
    }
}
