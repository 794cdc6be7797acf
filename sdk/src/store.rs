//! The module's private table, invisible to clients. It is replicated to all members, including new
//! ones, and is part of backups (`instarctl snapshot save`).
//!
//! Rows have no history and no permissions of their own. In `query`, reading a row therefore ends
//! the query in two cases: the client asked for an earlier revision, or the caller may not read all
//! keys under the module's prefixes and the operator has not made queries unrestricted.

use std::convert::Infallible;

use serde::{Serialize, de::DeserializeOwned};

use crate::error::{Code, Rejection};
use crate::host;
use crate::kv::behind;
use crate::paging::{Batches, Item};

/// The reason why the host denied a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    TooMuch,
    ReadOnly,
}

impl From<Refusal> for Rejection {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::TooMuch => {
                Rejection::new(Code::ResourceExhausted, "one call cannot write so much")
            }
            Refusal::ReadOnly => Rejection::new(Code::Internal, "`admit` and `query` cannot write"),
        }
    }
}

pub fn get(key: impl AsRef<[u8]>) -> Option<Vec<u8>> {
    host::stored(key.as_ref())
}

/// Returns the rows in `[start, end)` in order, up to `limit` and never more than 1000. An empty
/// `end` means no upper bound.
pub fn scan(start: impl AsRef<[u8]>, end: impl AsRef<[u8]>, limit: u32) -> Vec<(Vec<u8>, Vec<u8>)> {
    host::stored_rows(start.as_ref(), end.as_ref(), limit)
}

/// Iterates over all rows of a range, defined as in [`scan`].
pub fn iter(start: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> Iter {
    Iter { batches: Batches::new(start.as_ref().to_vec(), end.as_ref().to_vec()) }
}

/// Iterates over all rows whose keys start with `prefix`.
pub fn iter_prefix(prefix: impl AsRef<[u8]>) -> Iter {
    iter(prefix.as_ref(), behind(prefix.as_ref()))
}

/// The keys and values of a range of rows, in order. They are read in batches, so the iterator may
/// miss writes that the call makes ahead of it.
#[derive(Debug)]
pub struct Iter {
    batches: Batches<(Vec<u8>, Vec<u8>)>,
}

impl Iter {
    /// Starts after `key`, or at the start of the range if that is later or `key` is empty.
    #[must_use]
    pub fn after(mut self, key: impl AsRef<[u8]>) -> Self {
        self.batches.skip_through(key.as_ref());
        self
    }
}

impl Iterator for Iter {
    type Item = (Vec<u8>, Vec<u8>);

    fn next(&mut self) -> Option<Self::Item> {
        let Ok(row) =
            self.batches.next(|start, end, limit| Ok::<_, Infallible>(scan(start, end, limit)))?;
        Some(row)
    }
}

impl Item for (Vec<u8>, Vec<u8>) {
    fn key(&self) -> &[u8] {
        &self.0
    }

    fn value(&self) -> &[u8] {
        &self.1
    }
}

pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), Refusal> {
    host::store(key.as_ref(), Some(value.as_ref()))
}

pub fn delete(key: impl AsRef<[u8]>) -> Result<(), Refusal> {
    host::store(key.as_ref(), None)
}

/// Deletes the first `limit` rows of a range, defined as in [`scan`], and returns their number.
/// Each counts as a write. If they do not all fit, none is deleted.
pub fn delete_range(
    start: impl AsRef<[u8]>,
    end: impl AsRef<[u8]>,
    limit: u32,
) -> Result<u32, Refusal> {
    host::delete_rows(start.as_ref(), end.as_ref(), limit)
}

/// Deletes the first `limit` rows whose keys start with `prefix`, as [`delete_range`] does.
pub fn delete_prefix(prefix: impl AsRef<[u8]>, limit: u32) -> Result<u32, Refusal> {
    host::delete_rows(prefix.as_ref(), &behind(prefix.as_ref()), limit)
}

/// Rows of one type, stored as JSON under a common key prefix.
#[derive(Debug, Clone, Copy)]
pub struct Table<T> {
    name: &'static str,
    rows: std::marker::PhantomData<fn() -> T>,
}

impl<T: Serialize + DeserializeOwned> Table<T> {
    pub const fn new(name: &'static str) -> Self {
        Table { name, rows: std::marker::PhantomData }
    }

    /// # Errors
    ///
    /// The row does not parse as `T`, for example because another version of the module wrote it.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<T>, Rejection> {
        get(self.key(key.as_ref())).map(|row| Self::parse(self.name, &row)).transpose()
    }

    pub fn put(&self, key: impl AsRef<[u8]>, row: &T) -> Result<(), Rejection> {
        Ok(put(self.key(key.as_ref()), serde_json::to_vec(row)?)?)
    }

    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<(), Rejection> {
        Ok(delete(self.key(key.as_ref()))?)
    }

    /// Iterates over the table's rows in `[start, end)`, with their keys. An empty `end` means to
    /// the end of the table. An item is an error in the same case as in [`Self::get`].
    pub fn iter(
        &self,
        start: &[u8],
        end: &[u8],
    ) -> impl Iterator<Item = Result<(Vec<u8>, T), Rejection>> + use<T> {
        let name = self.name;
        iter(self.key(start), self.end(end))
            .map(move |(key, row)| Ok((key[name.len() + 1..].to_vec(), Self::parse(name, &row)?)))
    }

    /// Iterates over the table's rows whose keys start with `prefix`.
    pub fn iter_prefix(
        &self,
        prefix: &[u8],
    ) -> impl Iterator<Item = Result<(Vec<u8>, T), Rejection>> + use<T> {
        self.iter(prefix, &behind(prefix))
    }

    /// Deletes the first `limit` rows of a range, defined as in [`Self::iter`], and returns their
    /// number.
    pub fn delete_range(&self, start: &[u8], end: &[u8], limit: u32) -> Result<u32, Rejection> {
        Ok(delete_range(self.key(start), self.end(end), limit)?)
    }

    fn parse(name: &str, row: &[u8]) -> Result<T, Rejection> {
        serde_json::from_slice(row).map_err(|error| {
            Rejection::new(Code::Internal, format!("a row of {name} is of another type: {error}"))
        })
    }

    fn end(&self, end: &[u8]) -> Vec<u8> {
        if end.is_empty() { behind(&self.key(&[])) } else { self.key(end) }
    }

    fn key(&self, key: &[u8]) -> Vec<u8> {
        [self.name.as_bytes(), &[0], key].concat()
    }
}
