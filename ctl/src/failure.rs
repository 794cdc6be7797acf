//! The error type of commands: one line on stderr, an optional hint, and one of etcd's exit codes.

use std::error::Error;

use instar_config::logging::one_line;
use instar_net::discovery::TlsError;
use tonic::{Code, Status};

pub use crate::cause::Cause;
use crate::{cause, go};

/// etcd's exit codes.
pub const ERROR: i32 = 1;
pub const BAD_CONNECTION: i32 = 2;
pub const INVALID_INPUT: i32 = 3;
pub const BAD_FEATURE: i32 = 4;
pub const INTERRUPTED: i32 = 5;
pub const BAD_ARGUMENTS: i32 = 128;
/// For `elect`, and for `lock`, which also exits with its command's code. Few commands use this one.
pub const LOCK_LOST: i32 = 122;
/// For `lock --wait`: another client still holds the lock.
pub const LOCK_HELD: i32 = 123;
/// For `migrate`, so that a supervisor knows not to start it again.
pub const PROMOTED: i32 = 121;

/// A failed command.
#[derive(Clone, Debug, Default, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    pub code: i32,
    /// Printed after `Error: `. Empty if the command has already reported the error.
    pub message: String,
    /// Printed after `Hint: `, for etcd messages that do not say what to do.
    pub hint: String,
    pub cause: Cause,
    /// The gRPC status code, if the failure is a gRPC status other than one of etcd's own errors.
    pub grpc_code: Option<Code>,
    /// Whether a check of the endpoint after the failure (see `probe`) has found that it has no leader.
    pub lacks_leader: bool,
    /// If a request has timed out during a retry: why the previous attempt had failed.
    pub last_error: Option<Box<str>>,
}

impl Failure {
    pub fn new(code: i32, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), ..Self::default() }
    }

    pub fn error(message: impl Into<String>) -> Self {
        Self::new(ERROR, message)
    }

    pub fn arguments(message: impl Into<String>) -> Self {
        Self::new(BAD_ARGUMENTS, message)
    }

    /// Exits with `code` and prints nothing.
    pub fn silent(code: i32) -> Self {
        Self { cause: Cause::Silent, ..Self::new(code, "") }
    }

    /// An error that a server has reported as text, such as a watch's cancel reason.
    pub fn relayed(text: String) -> Self {
        Self { cause: Cause::of_text(&text), ..Self::error(text) }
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

    pub fn is_unimplemented(&self) -> bool {
        self.grpc_code == Some(Code::Unimplemented)
    }

    /// Prints the message and the hint on stderr.
    pub fn report(&self) {
        if !self.message.is_empty() {
            err_line!("Error: {}", without_private_keys(&self.message));
        }
        if !self.hint.is_empty() {
            err_line!("Hint: {}", self.hint);
        }
    }

    pub fn deadline() -> Self {
        Self { cause: Cause::Deadline, ..Self::error("context deadline exceeded") }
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

/// Formats a status as etcd's client does: known errors as their message, others in gRPC's format.
impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        let cause = Cause::of(&status);
        // The message may come from a state machine or module, and may quote client input.
        let text = one_line(status.message());
        let failure = if cause::is_own(&text) {
            Self::error(text)
        } else if let Some(text) = cause::too_large(&text) {
            rpc_error(Code::ResourceExhausted, &text)
        } else if let (Cause::ConnectionLost, Some(error)) = (cause, status.source()) {
            let why = innermost(error);
            rpc_error(Code::Unavailable, &format!("error reading from server: {why}"))
        } else {
            rpc_error(status.code(), &text)
        };
        Self { cause, ..failure.with_hint(cause.hint(status.code())) }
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

/// Returns the message of the root cause of an error.
pub fn innermost(error: &dyn Error) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    let text = cause.to_string();
    text.split(" (os error").next().unwrap_or_default().to_owned()
}

fn rpc_error(code: Code, text: &str) -> Failure {
    // grpc-go spells only these two differently.
    let name = format!("{code:?}").replace("Ok", "OK").replace("Cancelled", "Canceled");
    let message = format!("rpc error: code = {name} desc = {text}");
    Failure { grpc_code: Some(code), ..Failure::error(message) }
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
    fn wrapping_keeps_the_cause_and_the_code() {
        let text = "Error, decoded message length too large: found 9 bytes, the limit is: 8 bytes";
        let failure = Failure::from(Status::out_of_range(text));
        let wrapped = failure.map(|why| format!("no ({why})")).with_hint("a").with_code(2);
        assert_eq!(wrapped.cause, Cause::TooLarge);
        assert_eq!(wrapped.grpc_code, Some(Code::ResourceExhausted));
    }

    #[test]
    fn local_message_decides_nothing() {
        let failure = Failure::error("rpc error: code = Unimplemented desc = request is too large");
        assert_eq!((failure.cause, failure.grpc_code), (Cause::Other, None));
    }

    #[test]
    fn codes_have_the_names_of_grpc_go() {
        let names = "OK Canceled Unknown InvalidArgument DeadlineExceeded NotFound AlreadyExists \
                     PermissionDenied ResourceExhausted FailedPrecondition Aborted OutOfRange \
                     Unimplemented Internal Unavailable DataLoss Unauthenticated";
        for (name, number) in names.split(' ').zip(0..) {
            let failure = Failure::from(Status::new(Code::from_i32(number), "a"));
            assert_eq!(failure.message, format!("rpc error: code = {name} desc = a"));
        }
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
