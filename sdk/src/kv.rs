//! Access to the client-visible keys under the prefixes that the operator granted to the module.
//!
//! Reads see the state before the log entry, plus this call's own writes. When the call returns,
//! its writes are committed as one revision.
//!
//! In `query`, reads see one revision. A read of keys that the caller may not read ends the query,
//! unless the operator has made the module's queries unrestricted.

use serde::{Serialize, de::DeserializeOwned};

use crate::error::{Code, Rejection};
use crate::host;
use crate::paging::{Batches, Item};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct KeyValue {
    pub key: Vec<u8>,
    pub value: Vec<u8>,
    /// Like `mod_revision` and `version`, this is 0 for a key written by the current call.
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
            Refusal::ReadOnly => (Code::Internal, "`admit` and `query` cannot write"),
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
    host::range(start.as_ref(), end.as_ref(), limit, false)
}

/// Returns the keys that start with `prefix`, with the same limits as [`range`].
pub fn prefix(prefix: impl AsRef<[u8]>, limit: u32) -> Result<Vec<KeyValue>, Refusal> {
    host::range(prefix.as_ref(), &behind(prefix.as_ref()), limit, false)
}

/// Like [`range`], but cheaper: every value is empty and every lease is 0.
pub fn range_keys(
    start: impl AsRef<[u8]>,
    end: impl AsRef<[u8]>,
    limit: u32,
) -> Result<Vec<KeyValue>, Refusal> {
    host::range(start.as_ref(), end.as_ref(), limit, true)
}

/// Like [`prefix`], but cheaper: every value is empty and every lease is 0.
pub fn prefix_keys(prefix: impl AsRef<[u8]>, limit: u32) -> Result<Vec<KeyValue>, Refusal> {
    host::range(prefix.as_ref(), &behind(prefix.as_ref()), limit, true)
}

/// Iterates over all keys of a range, defined as in [`range`].
pub fn iter(start: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> Iter {
    let batches = Batches::new(start.as_ref().to_vec(), end.as_ref().to_vec());
    Iter { batches, keys_only: false }
}

/// Iterates over all keys that start with `prefix`.
pub fn iter_prefix(prefix: impl AsRef<[u8]>) -> Iter {
    iter(prefix.as_ref(), behind(prefix.as_ref()))
}

/// The keys of a range, in order. They are read in batches, so the iterator may miss writes that
/// the call makes ahead of it. It ends after a refusal.
#[derive(Debug)]
pub struct Iter {
    batches: Batches<KeyValue>,
    keys_only: bool,
}

impl Iter {
    /// Reads no values and no leases, as in [`range_keys`].
    #[must_use]
    pub fn keys_only(self) -> Self {
        Iter { keys_only: true, ..self }
    }

    /// Starts after `key`, or at the start of the range if that is later or `key` is empty. This
    /// makes the last key of a query's page usable as its cursor.
    #[must_use]
    pub fn after(mut self, key: impl AsRef<[u8]>) -> Self {
        self.batches.skip_through(key.as_ref());
        self
    }
}

impl Iterator for Iter {
    type Item = Result<KeyValue, Refusal>;

    fn next(&mut self) -> Option<Self::Item> {
        self.batches.next(|start, end, limit| host::range(start, end, limit, self.keys_only))
    }
}

impl Item for KeyValue {
    fn key(&self) -> &[u8] {
        &self.key
    }

    fn value(&self) -> &[u8] {
        &self.value
    }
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

/// Deletes the first `limit` keys of a range, defined as in [`range`], and returns their number.
/// Each counts as a write. If they do not all fit, none is deleted.
pub fn delete_range(
    start: impl AsRef<[u8]>,
    end: impl AsRef<[u8]>,
    limit: u32,
) -> Result<u32, Refusal> {
    host::delete_range(start.as_ref(), end.as_ref(), limit)
}

/// Deletes the first `limit` keys that start with `prefix`, as [`delete_range`] does.
pub fn delete_prefix(prefix: impl AsRef<[u8]>, limit: u32) -> Result<u32, Refusal> {
    host::delete_range(prefix.as_ref(), &behind(prefix.as_ref()), limit)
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
