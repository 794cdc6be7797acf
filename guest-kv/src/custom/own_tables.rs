//! The tables and the schema that [`Rules`] add to those of the built-in state machine.
//!
//! The host sees a single schema version: [`SCHEMA_STEP`] times [`Rules::SCHEMA`], plus the
//! built-in schema. For example, the author's schema 2 on the built-in schema 1 gives 2001. Either
//! part can therefore rise independently, and no later built-in schema gets the same number.
//!
//! The `meta` row `ownSchema` holds the author's schema to which all keys have been migrated (4
//! bytes big-endian). During a migration, the target schema and the cursor follow. The first
//! migration step creates the row, so the author's tables may be written whenever the row exists.
//!
//! Invariant: each key is seen exactly once, by the migration or by [`Rules::on_change`].

use std::ops::{ControlFlow, Range};

use super::Rules;
use crate::mvcc::revision::Revision;
use crate::mvcc::state::State;
use crate::mvcc::{index, range};
use crate::tables::{CURRENT, KEY, META, Table, Tables, corrupt, scan_all};
use crate::{Entry, KeyValue, Outcome, Progress, SCHEMA_VERSION};

/// The numbers for an author's tables. No built-in state machine will use them.
pub const OWN_TABLES: Range<Table> = 1000..2000;
const SCHEMA_STEP: u32 = 1000;

const PROGRESS_KEY: &[u8] = b"ownSchema";
/// The keys of one step of [`migrate_keys`], and the size of their rows, not counting the last.
const STEP_KEYS: u32 = 500;
const STEP_BYTES: usize = 1 << 20;
/// The first byte of a cursor that belongs to the rules. No built-in cursor of a check begins with it.
const OWN_CURSOR: u8 = 0xff;
const BUILT_IN_CURSOR: u8 = 0;

/// The declaration of a durable table. The host knows it as `own-` and this name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OwnTable {
    pub table: Table,
    pub name: &'static str,
}

/// What a request has done to one key.
#[derive(Debug, Clone, Copy)]
pub struct Change<'a> {
    pub key: &'a [u8],
    /// `None` if the key did not exist.
    pub before: Option<KeyValue<'a>>,
    /// `None` if it was deleted.
    pub after: Option<KeyValue<'a>>,
    /// The schema of this key's rows in [`Rules::TABLES`], at least 1. It is lower than
    /// [`Rules::SCHEMA`] until the migration has passed the key.
    pub schema: u32,
}

/// Returns the target schema of the last finished migration, or 0 if none has finished.
pub fn migrated_schema(tables: &impl Tables) -> u32 {
    Migrated::read(tables).schema
}

/// One step of a migration that goes through the live keys in order. Return its result from
/// [`Rules::migrate`].
pub fn migrate_keys<T: Tables>(
    tables: &mut T,
    cursor: &[u8],
    mut visit: impl FnMut(&mut T, KeyValue<'_>),
) -> Progress {
    let mut keys = Vec::new();
    let next = tables.scan(CURRENT, cursor, &[], STEP_KEYS, &mut |key, entry| {
        keys.push((key.to_vec(), index::Entry::parse(entry)));
        ControlFlow::Continue(())
    });
    let mut bytes = 0;
    for (key, entry) in keys {
        if bytes >= STEP_BYTES {
            return Progress::More(key);
        }
        let row = range::row(tables, &entry, <[u8]>::to_vec);
        bytes += row.len();
        visit(tables, KeyValue::expect(&row));
    }
    next.map_or(Progress::Done, Progress::More)
}

/// Visits all live keys in order, for [`Rules::check`].
pub fn for_each_key(tables: &impl Tables, mut visit: impl FnMut(KeyValue<'_>)) {
    let _ = scan_all(tables, CURRENT, &[], &[], STEP_KEYS, &mut |_, entry| {
        range::row(tables, &index::Entry::parse(entry), |row| visit(KeyValue::expect(row)));
        ControlFlow::Continue(())
    });
}

/// How far the migrations have come.
#[derive(Default)]
struct Migrated {
    schema: u32,
    /// The schema that the keys before a cursor have.
    partly: Option<(u32, Vec<u8>)>,
}

impl Migrated {
    fn read(tables: &impl Tables) -> Self {
        let parse = |row: &[u8]| {
            let Some((schema, rest)) = row.split_first_chunk() else {
                corrupt("the row ownSchema in the meta table is too short")
            };
            let partly = rest.split_first_chunk();
            let partly =
                partly.map(|(target, cursor)| (u32::from_be_bytes(*target), cursor.to_vec()));
            Self { schema: u32::from_be_bytes(*schema), partly }
        };
        tables.get(META, PROGRESS_KEY, parse).unwrap_or_default()
    }

    fn write(&self, tables: &mut impl Tables) {
        let mut row = self.schema.to_be_bytes().to_vec();
        if let Some((target, cursor)) = &self.partly {
            row.extend(target.to_be_bytes().iter().chain(cursor));
        }
        tables.put(META, PROGRESS_KEY, &row);
    }

    fn schema_of(&self, key: &[u8]) -> u32 {
        match &self.partly {
            Some((target, cursor)) if key < &cursor[..] => *target,
            _ => self.schema,
        }
    }

    fn has_begun(&self) -> bool {
        self.schema > 0 || self.partly.is_some()
    }
}

/// Whether the author's tables may be written, which is the case after the first migration step.
#[cfg(not(target_arch = "wasm32"))]
pub fn is_unlocked(tables: &impl Tables) -> bool {
    Migrated::read(tables).has_begun()
}

/// Returns the schema version that the host sees. Invalid [`Rules::TABLES`] cause a compile error.
pub const fn schema_version<R: Rules>() -> u32 {
    assert!(
        R::TABLES.is_empty() || R::SCHEMA > 0,
        "Rules::TABLES needs a Rules::SCHEMA of at least 1"
    );
    let mut at = 0;
    while at < R::TABLES.len() {
        let table = R::TABLES[at].table;
        assert!(
            OWN_TABLES.start <= table && table < OWN_TABLES.end,
            "the numbers of Rules::TABLES must be from 1000 to 1999"
        );
        at += 1;
    }
    R::SCHEMA * SCHEMA_STEP + SCHEMA_VERSION
}

/// Applies a command, and calls [`Rules::on_change`] for each key that the command has changed.
pub fn apply<R: Rules>(tables: &mut impl Tables, entry: Entry<'_>) -> Outcome {
    if R::SCHEMA == 0 {
        return R::apply(tables, entry);
    }
    let before = State::read(tables).revision;
    let outcome = R::apply(tables, entry);
    if outcome.revision > before.unsigned_abs() {
        report_changes::<R>(tables, Revision { main: before + 1, sub: 0 });
    }
    outcome
}

fn report_changes<R: Rules>(tables: &mut impl Tables, first: Revision) {
    let migrated = Migrated::read(tables);
    let mut next = migrated.has_begun().then(|| first.key().to_vec());
    while let Some(start) = next {
        let mut rows = Vec::new();
        next = tables.scan(KEY, &start, &[], STEP_KEYS, &mut |revision, row| {
            rows.extend(Revision::parse(revision).map(|revision| (revision, row.to_vec())));
            ControlFlow::Continue(())
        });
        for ((revision, is_tombstone), row) in rows {
            let after = KeyValue::expect(&row);
            let (key, schema) = (after.key, migrated.schema_of(after.key));
            if schema == 0 {
                continue;
            }
            let replaced = index::history_entry(tables, &index::escaped(key), revision);
            let replaced = replaced.map(|entry| range::row(tables, &entry, <[u8]>::to_vec));
            let before = replaced.as_deref().map(KeyValue::expect);
            let after = (!is_tombstone).then_some(after);
            R::on_change(tables, &Change { key, before, after, schema });
        }
    }
}

/// Runs one step of the built-in migration or, once that has finished, of [`Rules::migrate`].
pub fn migrate<R: Rules>(
    tables: &mut impl Tables,
    from_schema: u32,
    cursor: &[u8],
) -> Result<Progress, String> {
    let (own, built_in) = (from_schema / SCHEMA_STEP, from_schema % SCHEMA_STEP);
    if own > R::SCHEMA {
        return Err(format!(
            "the rows have its schema {own}, and it knows none above {}",
            R::SCHEMA
        ));
    }
    let own_cursor = cursor.strip_prefix(&[OWN_CURSOR]);
    if own_cursor.is_none()
        && let Progress::More(next) = crate::migrate(tables, built_in)?
    {
        return Ok(tagged(BUILT_IN_CURSOR, &next));
    }
    if own == R::SCHEMA {
        return Ok(Progress::Done);
    }
    let (migrated, progress) = match R::migrate(tables, own, own_cursor.unwrap_or_default())? {
        Progress::More(next) => {
            let progress = tagged(OWN_CURSOR, &next);
            (Migrated { schema: own, partly: Some((R::SCHEMA, next)) }, progress)
        }
        Progress::Done => (Migrated { schema: R::SCHEMA, partly: None }, Progress::Done),
    };
    migrated.write(tables);
    Ok(progress)
}

/// Runs one step of the built-in check or, once that has finished, of [`Rules::check`].
pub fn check<R: Rules>(tables: &impl Tables, cursor: &[u8]) -> Result<Progress, String> {
    Ok(match cursor.strip_prefix(&[OWN_CURSOR]) {
        None => match crate::check(tables, cursor)? {
            Progress::Done => tagged(OWN_CURSOR, &[]),
            more => more,
        },
        Some(cursor) => match R::check(tables, cursor)? {
            Progress::More(next) => tagged(OWN_CURSOR, &next),
            Progress::Done => Progress::Done,
        },
    })
}

fn tagged(tag: u8, cursor: &[u8]) -> Progress {
    Progress::More([&[tag], cursor].concat())
}
