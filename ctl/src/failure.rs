//! The error type of commands: one line on stderr, an optional hint, and one of etcd's exit codes.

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

/// A failed command.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    pub code: i32,
    /// Printed after `Error: `. Empty if the command has already reported the error.
    pub message: String,
    /// Printed after `Hint: `, for etcd messages that do not say what to do.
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

    /// Exits with `code` and prints nothing.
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

    /// Wraps the message in another.
    #[must_use]
    pub fn map(mut self, message: impl FnOnce(&str) -> String) -> Self {
        self.message = message(&self.message);
        self
    }

    /// Whether this is a gRPC status with that code, other than one of etcd's own errors.
    pub fn has_code(&self, code: Code) -> bool {
        self.message.starts_with(&format!("rpc error: code = {} ", code_name(code)))
    }

    /// Prints the message and the hint on stderr.
    pub fn report(&self) {
        if !self.message.is_empty() {
            eprintln!("Error: {}", without_private_keys(&self.message));
        }
        if !self.hint.is_empty() {
            eprintln!("Hint: {}", self.hint);
        }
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

/// Hides the private keys of age in a message that quotes an argument. Errors end up in logs.
pub fn without_private_keys(message: &str) -> String {
    const PREFIX: &str = "AGE-SECRET-KEY-";
    let mut parts = message.split(PREFIX);
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.trim_start_matches(|it: char| it.is_ascii_alphanumeric() || it == '-');
        text = format!("{text}{PREFIX}...{rest}");
    }
    text
}

/// The prefixes of etcd's errors, and of those with which a standard module rejects a write.
const OWN_PREFIXES: [&str; 5] = ["etcdserver: ", "policy: ", "quota: ", "rate-limit: ", "ttl: "];

/// Formats a status as etcd's client does: known errors as their message, others in gRPC's format.
pub fn text(status: &Status) -> String {
    // The message may come from a state machine or module, and may quote client input.
    let message = &one_line(status.message());
    if OWN_PREFIXES.iter().any(|prefix| message.starts_with(prefix)) {
        return message.to_owned();
    }
    if let Some(rejection) = too_large(message) {
        return rejection;
    }
    if let Some(cause) = transport_error(status) {
        return format!("rpc error: code = Unavailable desc = error reading from server: {cause}");
    }
    format!("rpc error: code = {} desc = {message}", code_name(status.code()))
}

/// Returns the cause if the connection was lost before the response. tonic reports only `transport
/// error`.
fn transport_error(status: &Status) -> Option<String> {
    if status.code() != Code::Unknown {
        return None;
    }
    Some(innermost(status.source()?))
}

/// Returns the message of the root cause of an error.
pub fn innermost(error: &dyn Error) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    let text = cause.to_string();
    text.split(" (os error").next().unwrap_or_default().to_owned()
}

/// Translates tonic's message size errors into those of grpc-go.
fn too_large(message: &str) -> Option<String> {
    let (kind, rest) = message.split_once(" message length too large: found ")?;
    let (found, rest) = rest.split_once(" bytes, the limit is: ")?;
    let (limit, _) = rest.split_once(" bytes")?;
    let what =
        if kind.ends_with("encoded") { "trying to send message" } else { "grpc: received message" };
    let sizes = format!("{found} vs. {limit}");
    Some(format!("rpc error: code = ResourceExhausted desc = {what} larger than max ({sizes})"))
}

fn hint(status: &Status) -> String {
    let message = status.message();
    let known = [
        ("user name is empty", "authentication is enabled: pass --user NAME[:PASSWORD]"),
        (
            "not leader",
            "pass the leader in --endpoints; `endpoint status --cluster` shows which member leads",
        ),
        (
            "database space exceeded",
            "delete what you do not need (see `top --by size`), compact, and run `alarm disarm`; \
             on etcd, defragment before that. If `alarm list` is empty, a disk is full (see `endpoint status`), \
             or a tenant has reached a limit: root sees which in `tenant list`",
        ),
    ];
    let found = known.iter().find(|(part, _)| message.ends_with(part));
    match found {
        Some((_, hint)) => (*hint).to_owned(),
        None if transport_error(status).is_some() => {
            "the connection was lost, and the request may have been applied: check before you \
             retry"
                .into()
        }
        None if message.starts_with("h2 protocol error") => {
            "the endpoint does not accept gRPC without TLS: try https://".into()
        }
        None if status.code() == Code::Unimplemented && !is_unknown_procedure(message) => {
            "the server does not support this request: check its version with `endpoint status`"
                .into()
        }
        None if message.starts_with("instar: the module ") => module_hint(message).to_owned(),
        None => String::new(),
    }
}

/// Returns advice for the developer of a module that failed.
fn module_hint(message: &str) -> &'static str {
    let known = [
        (": it panicked", "`module logs` shows the location and message of the panic"),
        (
            ": wasm trap: out of bounds memory access",
            "deep recursion or large arrays may have overflowed the module's 128 KiB stack",
        ),
    ];
    known.iter().find(|(part, _)| message.ends_with(part)).map_or("", |(_, hint)| hint)
}

/// Whether this is a module's error for an unknown procedure. The server does support the request.
fn is_unknown_procedure(message: &str) -> bool {
    message.starts_with("there is no procedure ")
        || message.starts_with("there is no such procedure ")
        || message.starts_with("there is no query ")
        || message.contains("version 1 of the module interface")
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

    /// tonic alone would report only `code = Unknown desc = transport error`.
    #[test]
    fn lost_connection_has_etcdctl_message_and_a_hint() {
        let lost = std::io::Error::from(ErrorKind::BrokenPipe);
        let failure = Failure::from(Status::from_error(Box::new(lost)));
        assert_eq!(
            failure.message,
            "rpc error: code = Unavailable desc = error reading from server: broken pipe"
        );
        assert!(failure.hint.contains("may have been applied"), "{}", failure.hint);
        let secure = Failure::from(Status::internal("h2 protocol error: http2 error"));
        assert!(secure.hint.contains("https://"), "{}", secure.hint);
        let from_server = Failure::from(Status::unknown("no idea"));
        assert_eq!(from_server.message, "rpc error: code = Unknown desc = no idea");
        assert!(from_server.hint.is_empty(), "{}", from_server.hint);
    }

    #[test]
    fn private_key_is_not_echoed() {
        let hidden = without_private_keys("open AGE-SECRET-KEY-PQ-1QQ7: no such file");
        assert_eq!(hidden, "open AGE-SECRET-KEY-...: no such file");
    }

    #[test]
    fn server_message_is_escaped_to_one_line() {
        let forged = Failure::from(Status::invalid_argument("no\nError: forged\u{1b}[2J"));
        assert!(forged.message.ends_with("desc = no\\nError: forged\\u{1b}[2J"), "{forged}");
    }

    /// A mistyped procedure is not a server version problem, and a panic points to the logs.
    #[test]
    fn module_errors_get_module_hints() {
        for (code, message, expected) in [
            (Code::Unimplemented, "there is no procedure \"ad\"", ""),
            (Code::Unimplemented, "there is no such procedure \"list/mail\": call `push`", ""),
            (
                Code::Unimplemented,
                "unknown service a.B",
                "the server does not support this request",
            ),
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
