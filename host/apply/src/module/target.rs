//! The name by which a client calls a procedure: `PROCEDURE`, or `PROCEDURE?id=REQUEST_ID`.
//!
//! The ID is part of the name because a key is the one thing that every etcd client can choose.

use instar_runtime::Rejection;

use crate::command::{INVALID_ARGUMENT, reject};
use crate::limits::{MODULE_PROCEDURE_BYTES, MODULE_REQUEST_ID_BYTES};

/// What precedes a request ID.
pub const ID_MARK: &str = "?id=";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Target<'a> {
    /// What the module sees, including any path.
    pub procedure: &'a str,
    pub request_id: Option<&'a str>,
}

impl<'a> Target<'a> {
    /// # Errors
    /// The name is not text, or a part of it has an invalid length.
    pub fn parse(name: &'a [u8]) -> Result<Self, Rejection> {
        let invalid = |message: String| reject(INVALID_ARGUMENT, message);
        let name = str::from_utf8(name)
            .map_err(|_| invalid("the procedure name and the request ID must be UTF-8".into()))?;
        let (procedure, request_id) = match name.split_once(ID_MARK) {
            Some((procedure, id)) => (procedure, Some(id)),
            None => (name, None),
        };
        if procedure.len() > MODULE_PROCEDURE_BYTES {
            return Err(invalid(format!(
                "the procedure name exceeds the limit of {MODULE_PROCEDURE_BYTES} bytes"
            )));
        }
        // An empty ID is more likely an unset variable than a choice.
        if request_id.is_some_and(|id| !(1..=MODULE_REQUEST_ID_BYTES).contains(&id.len())) {
            return Err(invalid(format!("a request ID has 1 to {MODULE_REQUEST_ID_BYTES} bytes")));
        }
        Ok(Target { procedure, request_id })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_is_everything_after_its_mark() {
        let parts = |name| Target::parse(name).map(|it| (it.procedure, it.request_id));
        assert_eq!(parts(b"push/mail"), Ok(("push/mail", None)));
        assert_eq!(parts(b"push/mail?id=a/b?id=c"), Ok(("push/mail", Some("a/b?id=c"))));
        let long_id = format!("push?id={}", "x".repeat(MODULE_REQUEST_ID_BYTES + 1));
        for invalid in [&b"push?id="[..], b"\xff", &[b'x'; 257], long_id.as_bytes()] {
            assert_eq!(Target::parse(invalid).map_err(|it| it.code), Err(INVALID_ARGUMENT));
        }
    }
}
