//! The state row, which every call reads first, and the durable compaction rows in `meta`.
//!
//! The derived `state` table has at most one row, under the key `state`: the current and the
//! compacted revision (8 bytes big-endian each), a byte that is 1 while a compaction has rows to
//! remove, and a flags byte (1: NOSPACE alarm, 2: CORRUPT alarm, 4: authentication enabled). A
//! missing row means an empty store.
//!
//! The `meta` table holds etcd's `scheduledCompactRev` and `finishedCompactRev` (17-byte revision
//! keys), and `compactionCursor`, which a machine before 1.0.4 writes once it has removed a row. Its
//! other rows belong to `compaction`, `compaction_hash` and `auth`.

use crate::mvcc::revision::{Revision, number};
use crate::mvcc::usage;
use crate::tables::{META, STATE, Tables, corrupt};

/// The revision of an empty store.
pub const FIRST_REVISION: i64 = 1;
/// The compacted revision before the first compaction. etcd uses the same value and sends it to
/// clients.
pub const NEVER_COMPACTED: i64 = -1;

const STATE_KEY: &[u8] = b"state";
const SCHEDULED_KEY: &[u8] = b"scheduledCompactRev";
const FINISHED_KEY: &[u8] = b"finishedCompactRev";
const CURSOR_KEY: &[u8] = b"compactionCursor";

/// The alarm types that are active on any member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Raised {
    pub no_space: bool,
    pub corrupt: bool,
}

impl Raised {
    const NO_SPACE: u8 = 1;
    const CORRUPT: u8 = 2;

    pub fn to_byte(self) -> u8 {
        (u8::from(self.no_space) * Self::NO_SPACE) | (u8::from(self.corrupt) * Self::CORRUPT)
    }

    pub fn from_byte(byte: u8) -> Raised {
        Raised { no_space: byte & Self::NO_SPACE != 0, corrupt: byte & Self::CORRUPT != 0 }
    }
}

/// The decoded state row. Its `Debug` output is part of an error that `check` returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct State {
    /// The newest revision that can be read.
    pub revision: i64,
    /// Revisions below this one can no longer be read.
    pub compacted: i64,
    /// Whether the last compaction still has rows to remove.
    pub compaction_pending: bool,
    pub raised: Raised,
    /// Whether requests are subject to permission checks.
    pub auth_enabled: bool,
    /// Whether writes count towards tenants' usage. This flag is not stored in the state row,
    /// because an earlier state machine would drop it there. [`State::with_tenants`] sets it.
    pub has_tenants: bool,
}

impl State {
    /// Shares the flags byte with the alarm bits.
    const AUTH_ENABLED: u8 = 4;

    const EMPTY: State = State {
        revision: FIRST_REVISION,
        compacted: NEVER_COMPACTED,
        compaction_pending: false,
        raised: Raised { no_space: false, corrupt: false },
        auth_enabled: false,
        has_tenants: false,
    };

    pub fn read<T: Tables>(tables: &T) -> State {
        tables.get(STATE, STATE_KEY, State::parse).unwrap_or(State::EMPTY)
    }

    /// Sets `has_tenants`. While authentication is on, that costs one search in `meta`.
    pub fn with_tenants<T: Tables>(self, tables: &T) -> State {
        State { has_tenants: self.auth_enabled && usage::has_tenants(tables), ..self }
    }

    /// Writes the state row, or deletes it if the state equals that of an empty store.
    pub fn write<T: Tables>(self, tables: &mut T) {
        if (State { has_tenants: false, ..self }) == State::EMPTY {
            tables.delete(STATE, STATE_KEY);
            return;
        }
        let mut row = [0; 18];
        row[..8].copy_from_slice(&self.revision.to_be_bytes());
        row[8..16].copy_from_slice(&self.compacted.to_be_bytes());
        row[16] = u8::from(self.compaction_pending);
        row[17] = self.raised.to_byte() | (u8::from(self.auth_enabled) * Self::AUTH_ENABLED);
        tables.put(STATE, STATE_KEY, &row);
    }

    /// The position after the newest change.
    pub fn end(self) -> Revision {
        Revision::end_of(self.revision)
    }

    /// Whether a read at the position `at` sees all changes.
    pub fn is_newest(self, at: Revision) -> bool {
        at >= self.end()
    }

    /// The revision for response headers.
    pub fn header_revision(self) -> u64 {
        self.revision as u64
    }

    fn parse(row: &[u8]) -> State {
        let read = || {
            let (revision, compacted) = (number(row, 0)?, number(row, 8)?);
            let flags = *row.get(17)?;
            Some(State {
                revision,
                compacted,
                compaction_pending: *row.get(16)? == 1,
                raised: Raised::from_byte(flags),
                auth_enabled: flags & Self::AUTH_ENABLED != 0,
                has_tenants: false,
            })
        };
        read().unwrap_or_else(|| corrupt("the state row is too short"))
    }
}

/// The revision of the last requested compaction.
pub fn scheduled_compaction<T: Tables>(tables: &T) -> Option<i64> {
    compaction_row(tables, SCHEDULED_KEY)
}

/// The revision of the last compaction that has removed all its rows.
pub fn finished_compaction<T: Tables>(tables: &T) -> Option<i64> {
    compaction_row(tables, FINISHED_KEY)
}

pub fn set_scheduled_compaction<T: Tables>(tables: &mut T, main: i64) {
    tables.put(META, SCHEDULED_KEY, &Revision { main, sub: 0 }.key());
}

pub fn set_finished_compaction<T: Tables>(tables: &mut T, main: i64) {
    tables.put(META, FINISHED_KEY, &Revision { main, sub: 0 }.key());
}

/// Whether `key` is one of the compaction rows of etcd's `meta` bucket.
pub fn is_compaction_key(key: &[u8]) -> bool {
    key == SCHEDULED_KEY || key == FINISHED_KEY
}

/// Whether an earlier state machine has removed rows in the unfinished compaction.
pub fn has_compaction_cursor<T: Tables>(tables: &T) -> bool {
    tables.get(META, CURSOR_KEY, |_| ()).is_some()
}

pub fn delete_compaction_cursor<T: Tables>(tables: &mut T) {
    tables.delete(META, CURSOR_KEY);
}

fn compaction_row<T: Tables>(tables: &T, key: &[u8]) -> Option<i64> {
    tables.get(META, key, |row| match Revision::parse(row) {
        Some((revision, false)) => revision.main,
        _ => corrupt("invalid compaction revision in the meta table"),
    })
}
