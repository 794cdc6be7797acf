//! Incremental consistency check of all tables. It verifies these invariants:
//!
//! 1. The state row agrees with the durable tables.
//! 2. Every row of `key` is well formed, is not above the store's revision, and has exactly one
//!    index row: in `current` if it is the key's newest revision, otherwise in `history`.
//! 3. The index has no other rows: the row counts are equal.
//! 4. Exactly the live keys that have a lease are attached to it, and every lease is well formed.
//! 5. Users, roles and tenants are well formed and stored under their own names, and the index of permissions
//!    matches the roles.
//! 6. The per-directory key counts are correct (see `counters`).
//! 7. Every superseded revision in `history` has a successor, which is a tombstone or has the next
//!    version.

use std::ops::ControlFlow;

use crate::auth;
use crate::lease;
use crate::maintenance::rebuild::derive_state;
use crate::mvcc::attachments;
use crate::mvcc::counters;
use crate::mvcc::index::{self, Entry, HistoryRow};
use crate::mvcc::key_value::KeyValue;
use crate::mvcc::revision::Revision;
use crate::mvcc::state::State;
use crate::mvcc::usage;
use crate::tables::{ATTACHED, CURRENT, DIRECTORY, HISTORY, KEY, LEASE, META, Tables};
use crate::types::Progress;

/// Rows per step.
const STEP_ROWS: u32 = 2000;

/// The first byte of a cursor is the phase; the rest is the key to resume from.
const KEYS: u8 = 1;
const HISTORY_ROWS: u8 = 2;
const LEASES: u8 = 3;
const ATTACHMENTS: u8 = 4;
const DIRECTORIES: u8 = 5;
const COUNTED: u8 = 6;
const AUTHENTICATION: u8 = 7;
const PERMISSIONS: u8 = 8;

/// Runs one step of the check from `cursor` (empty to start). An error describes the first violated
/// invariant.
pub fn check<T: Tables>(tables: &T, cursor: &[u8]) -> Result<Progress, String> {
    match cursor {
        [] => {
            check_state(tables)?;
            Ok(Progress::More(vec![KEYS]))
        }
        [KEYS, start @ ..] => walk(tables, KEY, start, KEYS, Some(HISTORY_ROWS), check_row),
        [HISTORY_ROWS, start @ ..] => {
            walk(tables, HISTORY, start, HISTORY_ROWS, Some(LEASES), check_history_row)
        }
        [LEASES, start @ ..] => {
            walk(tables, LEASE, start, LEASES, Some(AUTHENTICATION), |_, key, row| {
                lease::check_row(key, row)
            })
        }
        [AUTHENTICATION, start @ ..] => {
            walk(tables, META, start, AUTHENTICATION, Some(PERMISSIONS), |_, key, row| {
                match auth::is_row(key, row).or_else(|| usage::is_row(key, row)) {
                    Some(false) => Err(format!("the meta table has the malformed row {key:?}")),
                    _ => Ok(()),
                }
            })
        }
        [PERMISSIONS, from @ ..] => {
            Ok(Progress::More(match auth::permitted::check(tables, from)? {
                Some(next) => [&[PERMISSIONS], &next[..]].concat(),
                None => vec![ATTACHMENTS],
            }))
        }
        [ATTACHMENTS, start @ ..] => {
            let after = counters::ENABLED.then_some(DIRECTORIES);
            walk(tables, ATTACHED, start, ATTACHMENTS, after, check_attachment)
        }
        [DIRECTORIES, start @ ..] => {
            walk(tables, DIRECTORY, start, DIRECTORIES, Some(COUNTED), counters::check_row)
        }
        [COUNTED, start @ ..] => walk(tables, CURRENT, start, COUNTED, None, |tables, key, _| {
            counters::check_key(tables, key)
        }),
        _ => Err("the cursor is none of this machine's".to_owned()),
    }
}

type CheckRow<T> = fn(&T, &[u8], &[u8]) -> Result<(), String>;

fn walk<T: Tables>(
    tables: &T,
    table: u32,
    start: &[u8],
    phase: u8,
    next_phase: Option<u8>,
    check: CheckRow<T>,
) -> Result<Progress, String> {
    let mut result = Ok(());
    let next = tables.scan(table, start, &[], STEP_ROWS, &mut |key, row| {
        result = check(tables, key, row);
        if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    result?;
    Ok(match (next, next_phase) {
        (Some(next), _) => Progress::More([&[phase], &next[..]].concat()),
        (None, Some(phase)) => Progress::More(vec![phase]),
        (None, None) => Progress::Done,
    })
}

fn check_state<T: Tables>(tables: &T) -> Result<(), String> {
    let (read, derived) = (State::read(tables), derive_state(tables));
    if read != derived {
        return Err(format!("the state row says {read:?}, the durable tables say {derived:?}"));
    }
    let [keys, current, past] = [KEY, CURRENT, HISTORY].map(|table| tables.count(table, &[], &[]));
    if keys != current + past {
        return Err(format!(
            "{keys} rows of keys have {current} current and {past} past rows in the index"
        ));
    }
    Ok(())
}

fn check_row<T: Tables>(tables: &T, key: &[u8], row: &[u8]) -> Result<(), String> {
    let Some((revision, tombstone)) = Revision::parse(key) else {
        return Err(format!("the key table has {key:?}, which is no revision"));
    };
    let fail = |what: &str| Err(format!("revision {}.{}: {what}", revision.main, revision.sub));
    let Some(kv) = KeyValue::parse(row) else { return fail("the row is no KeyValue") };
    // An empty row only records a revision: see `rebuild`.
    if kv.key.is_empty() && !row.is_empty() || kv.encode() != row {
        return fail("the row has no key, or is not encoded as etcd does");
    }
    if revision.main > State::read(tables).revision {
        return fail("above the store's revision");
    }
    let entry = Entry::new(revision, kv.create_revision, kv.version).with_lease(kv.lease);
    if kv.key.is_empty() && index::history_matches(tables, kv.key, &entry, tombstone) {
        return Ok(());
    }
    let well_formed = if tombstone {
        kv == (KeyValue { key: kv.key, ..KeyValue::default() })
    } else {
        kv.mod_revision == revision.main
            && (1..=revision.main).contains(&kv.create_revision)
            && kv.version >= 1
    };
    if !well_formed {
        return fail("the row's numbers are impossible");
    }
    let newest = index::newest(tables, kv.key);
    if !tombstone && newest == Some(entry) {
        if kv.lease != 0 && !attachments::is_attached(tables, kv.lease, kv.key) {
            return fail("the key is not attached to its lease");
        }
        return match index::last_history_revision(tables, kv.key) {
            Some(past) if past > revision => {
                fail("the index has it as the newest, which it is not")
            }
            _ => Ok(()),
        };
    }
    if newest.is_some_and(|newest| newest.revision() <= revision) {
        return fail("the index takes an older revision, or another row of it, for the newest");
    }
    if index::history_matches(tables, kv.key, &entry, tombstone) {
        Ok(())
    } else {
        fail("the index does not have it")
    }
}

fn check_attachment<T: Tables>(tables: &T, key: &[u8], _: &[u8]) -> Result<(), String> {
    let Some((lease, user_key)) = attachments::parse_attachment(key) else {
        return Err(format!("the attached table has the malformed row {key:?}"));
    };
    match index::newest(tables, user_key) {
        Some(entry) if entry.lease() == lease => Ok(()),
        _ => Err(format!("{user_key:?} is attached to lease {lease:x}, which is not its own")),
    }
}

fn check_history_row<T: Tables>(tables: &T, key: &[u8], value: &[u8]) -> Result<(), String> {
    let Some(past) = HistoryRow::parse(key, value) else {
        return Err(format!("the history table has the malformed row {key:?}"));
    };
    let fail = |what: &str| {
        let Revision { main, sub } = past.revision;
        Err(format!("history of revision {main}.{sub}: {what}"))
    };
    let Some(user_key) = index::unescape(past.escaped_key) else {
        return fail("the key is not escaped");
    };
    if past.tombstone || user_key.is_empty() {
        return Ok(());
    }
    let Some(successor) = index::successor(tables, &user_key, past.revision) else {
        return fail("superseded by nothing");
    };
    let row = tables.get(KEY, &successor.key(), |row| {
        KeyValue::parse(row).map(|kv| (kv.create_revision, kv.version))
    });
    match row {
        // The successor is a tombstone, which has a different row key.
        None => Ok(()),
        Some(Some(numbers)) if numbers == (past.create_revision, past.version + 1) => Ok(()),
        Some(_) => fail("the next revision does not go on with its version"),
    }
}
