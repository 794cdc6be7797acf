//! Access to the client-visible keys under the prefixes that the operator granted to the module.
//!
//! Reads see the state before the log entry, plus this call's own writes. When the call returns,
//! its writes are committed as one revision.

use serde::{Serialize, de::DeserializeOwned};

#[cfg(target_arch = "wasm32")]
use crate::component as host;
use crate::error::{Code, Rejection};
#[cfg(not(target_arch = "wasm32"))]
use crate::testing::current as host;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct KeyValue {
    pub key: Vec<u8>,
    pub value: Vec<u8>,
    /// This and the next two fields are 0 for a key written by the current call.
    pub create_revision: u64,
    pub mod_revision: u64,
    pub version: u64,
    /// The lease ID, or 0 if the key has no lease.
    pub lease: i64,
}

impl KeyValue {
    /// Parses the value as JSON.
    ///
    /// # Errors
    ///
    /// The value is not valid JSON for `T`.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Rejection> {
        serde_json::from_slice(&self.value).map_err(|error| {
            let key = String::from_utf8_lossy(&self.key);
            Rejection::failed_precondition(format!(
                "the value of {key:?} is not as expected: {error}"
            ))
        })
    }
}

/// The reason why the host denied a read or a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    NotGranted,
    TooMuch,
    ReadOnly,
    NoKey,
}

impl From<Refusal> for Rejection {
    fn from(refusal: Refusal) -> Self {
        let (code, message) = match refusal {
            Refusal::NotGranted => (
                Code::PermissionDenied,
                "the module was not granted this key: see `module activate --grant`",
            ),
            Refusal::TooMuch => (Code::ResourceExhausted, "one call cannot write so much"),
            Refusal::ReadOnly => (Code::Internal, "an admission only reads"),
            Refusal::NoKey => (Code::InvalidArgument, "key is not provided"),
        };
        Rejection::new(code, message)
    }
}

pub fn get(key: impl AsRef<[u8]>) -> Result<Option<KeyValue>, Refusal> {
    host::get(key.as_ref())
}

/// Returns the keys in `[start, end)` in order, up to `limit` and never more than 1000. The whole
/// range must lie under one granted prefix. An empty `end` means no upper bound; to read a prefix,
/// use [`prefix`].
pub fn range(
    start: impl AsRef<[u8]>,
    end: impl AsRef<[u8]>,
    limit: u32,
) -> Result<Vec<KeyValue>, Refusal> {
    host::range(start.as_ref(), end.as_ref(), limit)
}

/// Returns the keys that start with `prefix`, with the same limits as [`range`].
pub fn prefix(prefix: impl AsRef<[u8]>, limit: u32) -> Result<Vec<KeyValue>, Refusal> {
    host::range(prefix.as_ref(), &behind(prefix.as_ref()), limit)
}

pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), Refusal> {
    host::put(key.as_ref(), value.as_ref(), 0)
}

/// Puts a key attached to a lease. If the lease does not exist, the whole call is rejected after it
/// returns.
pub fn put_with_lease(
    key: impl AsRef<[u8]>,
    value: impl AsRef<[u8]>,
    lease: i64,
) -> Result<(), Refusal> {
    host::put(key.as_ref(), value.as_ref(), lease)
}

/// Puts a value as JSON.
pub fn put_json(key: impl AsRef<[u8]>, value: &impl Serialize) -> Result<(), Rejection> {
    let value = serde_json::to_vec(value)?;
    Ok(host::put(key.as_ref(), &value, 0)?)
}

pub fn delete(key: impl AsRef<[u8]>) -> Result<(), Refusal> {
    host::delete(key.as_ref())
}

/// Returns the exclusive range end for `prefix`, or an empty vector if there is no upper bound.
pub fn behind(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            break;
        }
    }
    end
}
