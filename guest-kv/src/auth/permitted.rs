//! An index of the roles' permissions, in which one search finds whether a role permits a key.
//!
//! The index is stored in `meta`, because a state machine that is activated in a running cluster
//! cannot add a derived table. It has two kinds of rows:
//! - `permitted/`, a role's escaped name, a kind of access (one byte) and the first key of an
//!   interval -> the interval's end, or an empty value if the interval is unbounded.
//! - `permittedAt`: the auth revision that the index matches (8 bytes big-endian). While the index
//!   is being built, a slash and the name of the next role to index follow.
//!
//! Invariant: the index is used only if `permittedAt` equals the current auth revision. An earlier
//! state machine, or etcd, changes roles without updating the index. The leader then proposes steps
//! that rebuild it.
//!
//! `by_key` is a copy of the index in the order of keys. This module updates, rebuilds and checks both.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use crate::auth::by_key::{self, BY_ROLE as ROWS};
use crate::auth::intervals::{Access, Intervals, is_before};
use crate::auth::{self, ROLES, Role};
use crate::mvcc::index;
use crate::tables::{META, Tables, prefix_end, scan_all};

const PROGRESS_KEY: &[u8] = b"permittedAt";
/// The roles and permissions of one step, not counting those of its last role.
const STEP_ITEMS: usize = 500;
const PAGE_ROWS: u32 = 1000;

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

pub fn is_current<T: Tables>(tables: &T, auth_revision: u64) -> bool {
    tables.get(META, PROGRESS_KEY, |row| row == auth_revision.to_be_bytes()).unwrap_or(false)
}

/// Whether `step` has nothing left to do.
pub fn is_complete<T: Tables>(tables: &T, auth_revision: u64) -> bool {
    is_current(tables, auth_revision) && by_key::is_current(tables, auth_revision)
}

/// Returns the start and the end of the role's permitted interval that contains `key`, if any.
pub fn around<T: Tables>(
    tables: &T,
    role: &[u8],
    access: Access,
    key: &[u8],
) -> Option<(Vec<u8>, Vec<u8>)> {
    let first = first_key(role, access);
    let found = tables.last(META, &first, &[&first, key, &[0]].concat(), |row_key, end| {
        is_before(key, end).then(|| (row_key[first.len()..].to_vec(), end.to_vec()))
    });
    found.flatten()
}

/// Runs a change of the auth store. If the index was up to date before the change, updates it too.
/// `role` is the role whose permissions may change.
pub fn keep_current<T: Tables, E>(
    tables: &mut T,
    role: Option<&str>,
    change: impl FnOnce(&mut T) -> Result<(), E>,
) -> Result<(), E> {
    let before = auth::revision(tables);
    change(tables)?;
    let after = auth::revision(tables);
    if after != before && is_current(tables, before) {
        let has_copy = by_key::is_current(tables, before);
        if let Some(role) = role {
            let end = [role.as_bytes(), &[0]].concat();
            let (wanted, _) = wanted(tables, role.as_bytes(), Some(&end));
            let stored = stored(tables, role.as_bytes(), Some(&end));
            replace(tables, &stored, &wanted, <[u8]>::to_vec);
            if has_copy {
                replace(tables, &stored, &wanted, by_key::row_key);
            }
        }
        tables.put(META, PROGRESS_KEY, &after.to_be_bytes());
        if has_copy {
            by_key::mark_current(tables, after);
        }
    }
    Ok(())
}

/// Runs one step of rebuilding the index, and then its copy.
pub fn step<T: Tables>(tables: &mut T) {
    let revision = auth::revision(tables);
    if !is_current(tables, revision) {
        index_roles(tables, revision);
    }
    if is_current(tables, revision) && !by_key::is_current(tables, revision) {
        by_key::step(tables, revision);
    }
}

/// Indexes about `STEP_ITEMS` further roles and permissions.
fn index_roles<T: Tables>(tables: &mut T, auth_revision: u64) {
    let revision = auth_revision.to_be_bytes();
    let building = [&revision[..], b"/"].concat();
    let from =
        tables.get(META, PROGRESS_KEY, |row| row.strip_prefix(&building[..]).map(<[u8]>::to_vec));
    let from = from.flatten().unwrap_or_default();
    let (wanted, next) = wanted(tables, &from, None);
    replace(tables, &stored(tables, &from, next.as_deref()), &wanted, <[u8]>::to_vec);
    match next {
        Some(next) => tables.put(META, PROGRESS_KEY, &[building, next].concat()),
        None => tables.put(META, PROGRESS_KEY, &revision),
    }
}

/// Runs one step of comparing the index with the roles, starting at the role named `from`. Returns
/// the name at which to resume, or `None` if no role is left.
pub fn check<T: Tables>(tables: &T, from: &[u8]) -> Result<Option<Vec<u8>>, String> {
    let revision = auth::revision(tables);
    if !is_current(tables, revision) {
        return Ok(None);
    }
    let (wanted, next) = wanted(tables, from, None);
    if stored(tables, from, next.as_deref()) != wanted {
        return Err(format!("the index of permissions differs from the roles after {from:?}"));
    }
    if by_key::is_current(tables, revision) {
        let is_copied = |(key, end): (&Vec<u8>, &Vec<u8>)| {
            tables.get(META, &by_key::row_key(key), |copy| copy == end).unwrap_or(false)
        };
        if !wanted.iter().all(is_copied) || next.is_none() && !by_key::has_as_many_rows(tables) {
            return Err("the index of permissions differs from its copy by key".to_owned());
        }
    }
    Ok(next)
}

fn first_key(role: &[u8], access: Access) -> Vec<u8> {
    [ROWS, &index::escaped(role), &[access as u8]].concat()
}

/// The rows for one step's worth of the roles with names from `from` up to `end`, and the next name.
fn wanted<T: Tables>(tables: &T, from: &[u8], end: Option<&[u8]>) -> (Rows, Option<Vec<u8>>) {
    let end = end.map_or_else(|| prefix_end(ROLES), |end| [ROLES, end].concat());
    let (mut rows, mut items, mut next) = (Rows::new(), 0, None);
    let _ = scan_all(tables, META, &[ROLES, from].concat(), &end, PAGE_ROWS, &mut |key, row| {
        let name = &key[ROLES.len()..];
        if items >= STEP_ITEMS {
            next = Some(name.to_vec());
            return ControlFlow::Break(());
        }
        let permissions = Role::expect(row).permissions;
        items += 1 + permissions.len();
        for access in [Access::Read, Access::Write] {
            let mut intervals = Intervals::default();
            permissions.iter().for_each(|permission| intervals.permit(permission, access));
            let first = first_key(name, access);
            rows.extend(
                intervals.into_pairs().map(|(start, end)| ([&first[..], &start].concat(), end)),
            );
        }
        ControlFlow::Continue(())
    });
    (rows, next)
}

/// The rows that the index has for those names.
fn stored<T: Tables>(tables: &T, from: &[u8], end: Option<&[u8]>) -> Rows {
    let end = end.map_or_else(|| prefix_end(ROWS), |end| first_key(end, Access::Read));
    let mut rows = Rows::new();
    let _ =
        scan_all(tables, META, &first_key(from, Access::Read), &end, PAGE_ROWS, &mut |key, end| {
            rows.insert(key.to_vec(), end.to_vec());
            ControlFlow::Continue(())
        });
    rows
}

/// Writes the differences, each under the key that `row_key` returns for it.
fn replace<T: Tables>(tables: &mut T, stored: &Rows, wanted: &Rows, row_key: fn(&[u8]) -> Vec<u8>) {
    for key in stored.keys().filter(|key| !wanted.contains_key(*key)) {
        tables.delete(META, &row_key(key));
    }
    for (key, end) in wanted.iter().filter(|(key, end)| stored.get(*key) != Some(end)) {
        tables.put(META, &row_key(key), end);
    }
}
