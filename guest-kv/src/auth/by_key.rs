//! A copy of the permission index (`permitted`) in the order of keys. It finds the role that permits a key
//! without a search for each of a user's roles.
//!
//! Its rows are in `meta`. Their names start with `permittedAt`, because every release leaves such rows out of
//! its backups:
//! - `permittedAtKey/`, a kind of access (one byte), the escaped first key of an interval, and a role's name ->
//!   the interval's end, or an empty value if the interval is unbounded.
//! - `permittedAtKeys`: the auth revision that the copy matches (8 bytes big-endian). While the copy is being
//!   made, the key of the next row to delete or to copy follows.
//!
//! Invariant: the copy is used only if `permittedAtKeys` equals the current auth revision. State machines before
//! 1.0.8 do not update it. The leader then proposes steps that delete its rows and copy the index again.

use std::ops::ControlFlow;

use crate::auth::intervals::{Access, is_before};
use crate::mvcc::index::{escape, unescape};
use crate::tables::{META, Tables, corrupt, prefix_end};

/// How the keys of the permission index start.
pub const BY_ROLE: &[u8] = b"permitted/";
const ROWS: &[u8] = b"permittedAtKey/";
const PROGRESS_KEY: &[u8] = b"permittedAtKeys";
/// The rows that one step deletes, and that it copies.
const STEP_ROWS: u32 = 1000;

pub fn is_current<T: Tables>(tables: &T, auth_revision: u64) -> bool {
    tables.get(META, PROGRESS_KEY, |row| row == auth_revision.to_be_bytes()).unwrap_or(false)
}

pub fn mark_current<T: Tables>(tables: &mut T, auth_revision: u64) {
    tables.put(META, PROGRESS_KEY, &auth_revision.to_be_bytes());
}

/// Returns the start and the end of an interval that contains `key`, and whose role `has_role` accepts. It tries
/// only the last `tries` intervals that start at or before the key, so `None` does not mean that there is none.
pub fn around<T: Tables>(
    tables: &T,
    access: Access,
    key: &[u8],
    tries: usize,
    has_role: impl Fn(&[u8]) -> bool,
) -> Option<(Vec<u8>, Vec<u8>)> {
    if tries == 0 {
        return None;
    }
    let first = [ROWS, &[access as u8]].concat();
    let mut before = first.clone();
    escape(key, &mut before);
    before = prefix_end(&before);
    for _ in 0..tries {
        let (row_key, end) =
            tables.last(META, &first, &before, |row_key, end| (row_key.to_vec(), end.to_vec()))?;
        let (start, role) = split_escaped(&row_key[first.len()..]).unwrap_or_else(|| invalid());
        if is_before(key, &end) && has_role(role) {
            return Some((start, end));
        }
        before = row_key;
    }
    None
}

/// The key of the copy of a row of the permission index.
pub fn row_key(index_key: &[u8]) -> Vec<u8> {
    let (role, rest) = split_escaped(&index_key[BY_ROLE.len()..]).unwrap_or_else(|| invalid());
    let (access, start) = rest.split_at_checked(1).unwrap_or_else(|| invalid());
    let mut key = [ROWS, access].concat();
    escape(start, &mut key);
    key.extend_from_slice(&role);
    key
}

/// Runs one step of making the copy. The permission index must be up to date.
pub fn step<T: Tables>(tables: &mut T, auth_revision: u64) {
    let revision = auth_revision.to_be_bytes();
    let next =
        tables.get(META, PROGRESS_KEY, |row| row.strip_prefix(&revision).map(<[u8]>::to_vec));
    let mut next = next.flatten().unwrap_or_else(|| ROWS.to_vec());
    if next.starts_with(ROWS) {
        let (rows, rest) = next_rows(tables, ROWS, &next);
        rows.iter().for_each(|(key, _)| tables.delete(META, key));
        next = rest.unwrap_or_else(|| BY_ROLE.to_vec());
    }
    if next.starts_with(BY_ROLE) {
        let (rows, rest) = next_rows(tables, BY_ROLE, &next);
        rows.iter().for_each(|(key, end)| tables.put(META, &row_key(key), end));
        next = rest.unwrap_or_default();
    }
    tables.put(META, PROGRESS_KEY, &[&revision[..], &next].concat());
}

/// Whether the copy and the permission index have the same number of rows.
pub fn has_as_many_rows<T: Tables>(tables: &T) -> bool {
    let count = |prefix| tables.count(META, prefix, &prefix_end(prefix));
    count(ROWS) == count(BY_ROLE)
}

type Rows = Vec<(Vec<u8>, Vec<u8>)>;

/// One step's rows under `prefix`, from the key `from` on, and the key at which to resume.
fn next_rows<T: Tables>(tables: &T, prefix: &[u8], from: &[u8]) -> (Rows, Option<Vec<u8>>) {
    let mut rows = Rows::new();
    let rest = tables.scan(META, from, &prefix_end(prefix), STEP_ROWS, &mut |key, value| {
        rows.push((key.to_vec(), value.to_vec()));
        ControlFlow::Continue(())
    });
    (rows, rest)
}

/// Decodes the escaped name or key with which `bytes` start, and returns the bytes after it too.
fn split_escaped(bytes: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let terminator = bytes.windows(2).position(|pair| pair == [0, 0])?;
    let (escaped, rest) = bytes.split_at(terminator + 2);
    Some((unescape(escaped)?, rest))
}

fn invalid() -> ! {
    corrupt("invalid key in the index of permissions")
}
