//! [`Wait`], with which a procedure suspends its call until a key or row changes, or time passes.

use std::fmt::Write as _;

use crate::error::{Code, Rejection};

const MARK: &str = "instar.wait";

/// What a call waits for. Return it from [`Module::call`](crate::Module::call) as the error.
///
/// The call's writes are discarded. The host runs the procedure again when the awaited event may
/// have happened, so the procedure must check its condition each time. Waiting adds no log entries.
/// The prefixes and the result may have about 2,000 bytes in all.
///
/// ```
/// # use instar_sdk::{Rejection, Wait, kv};
/// fn when_ready() -> Result<Vec<u8>, Rejection> {
///     match kv::get("/jobs/ready")? {
///         Some(ready) => Ok(ready.value),
///         None => Err(Wait::new().key("/jobs/ready").timeout_ms(30_000, "null").into()),
///     }
/// }
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[must_use]
pub struct Wait(String);

impl Wait {
    pub fn new() -> Self {
        Self::default()
    }

    /// Waits for a put or delete of a key with this prefix.
    pub fn key(self, prefix: impl AsRef<[u8]>) -> Self {
        self.with_bytes("key", prefix.as_ref())
    }

    /// Waits for a put or delete of a private row with this prefix.
    pub fn row(self, prefix: impl AsRef<[u8]>) -> Self {
        self.with_bytes("row", prefix.as_ref())
    }

    /// Runs the procedure again after this time, even if nothing has changed.
    pub fn after_ms(self, time_ms: u64) -> Self {
        Wait(format!("{} after_ms={time_ms}", self.0))
    }

    /// Ends the call with `result` once `time_ms` has passed since it arrived (in a transaction, at
    /// once). Without a timeout, a call waits until the client's deadline, and a transaction fails.
    pub fn timeout_ms(self, time_ms: u64, result: impl AsRef<[u8]>) -> Self {
        Wait(format!("{} timeout_ms={time_ms}", self.0)).with_bytes("result", result.as_ref())
    }

    fn with_bytes(mut self, name: &str, bytes: &[u8]) -> Self {
        self.0.extend([" ", name, "="]);
        bytes.iter().try_for_each(|byte| write!(self.0, "{byte:02x}")).expect("a string grows");
        self
    }
}

/// This is also what the test host returns for a call that would wait.
impl From<Wait> for Rejection {
    fn from(wait: Wait) -> Self {
        Rejection::new(Code::FailedPrecondition, format!("{MARK}{}", wait.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The tests of the host and of the other SDKs have the same text.
    #[test]
    fn message_has_the_documented_format() {
        let wait = Wait::new().key("/a").key("").row([0, 255]).after_ms(5).timeout_ms(30_000, "{}");
        let message = "instar.wait key=2f61 key= row=00ff after_ms=5 timeout_ms=30000 result=7b7d";
        assert_eq!(Rejection::from(wait), Rejection::failed_precondition(message));
    }
}
