//! The rejection with which a procedure answers "not yet".
//!
//! To the log it is an ordinary rejection, which has no effect. The API recognises it, and repeats
//! the call when it may succeed. `wit/README.md` has the format.
//!
//! Waiting costs one log entry. The same user's identical calls to that member then need no entry to start waiting,
//! unless a module, user or role has changed.

use std::time::Duration;

use bytes::Bytes;
use instar_runtime::WAIT_MARK;

use crate::command::FAILED_PRECONDITION;
use crate::limits::MODULE_WAIT_PREFIX_BYTES;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Wait {
    /// The call is repeated when a key or a private row with one of these prefixes changes.
    pub keys: Vec<Vec<u8>>,
    pub rows: Vec<Vec<u8>>,
    /// The call is also repeated after this time, even if nothing has changed.
    pub after: Option<Duration>,
    /// This long after its first attempt, the call ends with `result`.
    pub timeout: Option<Duration>,
    pub result: Bytes,
}

impl Wait {
    /// Returns `None` for any other rejection.
    pub fn parse(code: u32, message: &str) -> Option<Wait> {
        let mut words = message.split(' ');
        if code != FAILED_PRECONDITION || words.next() != Some(WAIT_MARK) {
            return None;
        }
        let mut wait = Wait::default();
        for word in words {
            let (name, value) = word.split_once('=')?;
            let time = || value.parse().ok().map(Duration::from_millis);
            // A shorter prefix matches more, so the call is only repeated more often.
            let prefix = || from_hex(value, MODULE_WAIT_PREFIX_BYTES);
            match name {
                "key" => wait.keys.push(prefix()?),
                "row" => wait.rows.push(prefix()?),
                "after_ms" => wait.after = Some(time()?),
                "timeout_ms" => wait.timeout = Some(time()?),
                "result" => wait.result = from_hex(value, usize::MAX)?.into(),
                _ => return None,
            }
        }
        Some(wait)
    }

    pub fn has_same_prefixes(&self, other: &Wait) -> bool {
        self.keys == other.keys && self.rows == other.rows
    }
}

/// Decodes the first `limit` bytes.
fn from_hex(text: &str, limit: usize) -> Option<Vec<u8>> {
    let has_whole_bytes = text.len().is_multiple_of(2);
    let digits = text.as_bytes().get(..limit.saturating_mul(2)).unwrap_or(text.as_bytes());
    hex::decode(digits).ok().filter(|_| has_whole_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_well_formed_message_is_a_wait() {
        let parse = |message| Wait::parse(FAILED_PRECONDITION, message);
        let expected = Wait {
            keys: vec![b"/a".to_vec(), Vec::new()],
            rows: vec![vec![0, 0xff]],
            after: Some(Duration::from_millis(5)),
            timeout: Some(Duration::from_secs(30)),
            result: "{}".into(),
        };
        let message = "instar.wait key=2f61 key= row=00Ff after_ms=5 timeout_ms=30000 result=7b7d";
        assert_eq!(parse(message), Some(expected));
        assert_eq!(parse("instar.wait"), Some(Wait::default()));
        assert_eq!(Wait::parse(3, message), None);
        for other in ["", "instar.waits", "instar.wait key=2", "instar.wait key=zz"] {
            assert_eq!(parse(other), None, "{other}");
        }
        for other in ["instar.wait for", "instar.wait a=1", "instar.wait after_ms=-1"] {
            assert_eq!(parse(other), None, "{other}");
        }
    }
}
