//! Checks one row of a running member's state as a restore would, and corrects an invalid one.
//!
//! The results decide whether a state machine is rolled back, and what a repair writes. All members must
//! agree on them, so any change to which rows are accepted, or to how they are corrected, needs a new
//! execution environment.

use guest_kv::KeyValue;
use guest_kv::tables::{ALARM, KEY, LEASE, LEASE_GRANT, META};
use instar_storage::backup::COMPACTIONS;
use instar_storage::{StorageError, TableId, TableSpec, Tables};
use prost::Message;
use proto::leasepb::Lease;
use proto::mvccpb;

use super::error::RowFault;
use super::key_rows::check_numbers;
use super::revision::Revision;
use super::rows::{self, FINISHED_COMPACTION, SCHEDULED_COMPACTION};

/// The durable tables of the built-in state machine's first schema.
const TABLES: [(TableId, &str); 5] = [
    (KEY, "key"),
    (META, "meta"),
    (LEASE, "lease"),
    (LEASE_GRANT, "lease_grant"),
    (ALARM, "alarm"),
];

/// The rows of `meta` that a compaction reads and etcd does not have, and their least lengths.
const PROGRESS_ROWS: [(&[u8], usize); 3] =
    [(b"compactionScan", 8), (b"compactionSweep", 8), (b"compactionHash", 28)];

/// Whether a table has the rows that this module knows.
pub fn is_known(table: &TableSpec) -> bool {
    TABLES.contains(&(table.id, &table.name))
}

/// Checks a row by itself.
pub fn check(table: TableId, key: &[u8], value: &[u8]) -> Result<(), RowFault> {
    guest_kv::check_row(table, key, value).map_err(RowFault::Unreadable)?;
    match table {
        KEY => {
            let at = Revision::decode(key).ok_or(RowFault::Unreadable("invalid revision key"))?;
            match KeyValue::parse(value) {
                Some(pair) if at.is_tombstone || !value.is_empty() => check_numbers(at, &pair),
                // A row that only records a revision.
                _ => Ok(()),
            }
        }
        LEASE => rows::check_lease(key, value),
        LEASE_GRANT if [key.len(), value.len()] != [size_of::<u64>(); 2] => {
            Err(RowFault::Unreadable("invalid grant of a lease"))
        }
        ALARM => rows::check_alarm(key, value),
        META if PROGRESS_ROWS.iter().any(|(name, bytes)| key == *name && value.len() < *bytes) => {
            Err(RowFault::Unreadable("invalid progress of a compaction"))
        }
        _ => Ok(()),
    }
}

/// Checks a row that was just written against the other rows. The store is at `revision`.
pub fn check_in(
    tables: &impl Tables,
    (table, key, value): (TableId, &[u8], &[u8]),
    revision: u64,
) -> Result<Result<(), RowFault>, StorageError> {
    if let Err(fault) = check(table, key, value) {
        return Ok(Err(fault));
    }
    let named = match table {
        KEY => Revision::decode(key),
        META if COMPACTIONS.contains(&key) => Revision::decode(value),
        _ => None,
    };
    let Some(named) = named else { return Ok(Ok(())) };
    if named.main.unsigned_abs() > revision {
        return Ok(Err(RowFault::FutureRevision { named: named.main, revision }));
    }
    if table == META {
        let finished = compaction(tables, FINISHED_COMPACTION)?.unwrap_or(0);
        return Ok(match compaction(tables, SCHEDULED_COMPACTION)? {
            Some(scheduled) if scheduled < finished => {
                Err(RowFault::Compaction { finished, scheduled })
            }
            _ => Ok(()),
        });
    }
    let (twin, other) = match key.strip_suffix(b"t") {
        Some(put) if named.is_tombstone => (put.to_vec(), "put"),
        _ => ([key, b"t"].concat(), "deletion"),
    };
    if tables.get(KEY, &twin, &mut |_| ())? {
        return Ok(Err(RowFault::RevisionTwice { other }));
    }
    Ok(Ok(()))
}

/// Whether a state machine that starts on these rows would be at `revision`, or after it.
pub fn reach(tables: &impl Tables, revision: u64) -> Result<bool, StorageError> {
    let main = i64::try_from(revision).unwrap_or(i64::MAX);
    // An empty store is at revision 1.
    Ok(main <= 1
        || tables.count_up_to(KEY, &Revision::first_of(main), &[], 0)? > 0
        || compaction(tables, SCHEDULED_COMPACTION)? >= Some(main))
}

/// The row without a key that records a revision, as after a restore with `--bump-revision`.
pub fn revision_row(revision: u64) -> (TableId, Vec<u8>, Vec<u8>) {
    (KEY, Revision::first_of(revision.cast_signed()), Vec::new())
}

fn compaction(tables: &impl Tables, key: &[u8]) -> Result<Option<i64>, StorageError> {
    let mut found = None;
    tables.get(META, key, &mut |value| found = Revision::decode(value))?;
    Ok(found.map(|revision| revision.main))
}

/// A valid value with the content of an invalid one: without unknown fields, and with the nearest
/// possible numbers. `None` if the row can only be deleted.
pub fn corrected(table: TableId, key: &[u8], value: &[u8]) -> Option<Vec<u8>> {
    let value = match table {
        KEY => corrected_pair(Revision::decode(key)?, mvccpb::KeyValue::decode(value).ok()?),
        LEASE => Lease::decode(value).ok()?.encode_to_vec(),
        _ => Vec::new(),
    };
    // An empty value is valid only for an alarm, and for a row that records a revision.
    check(table, key, &value).is_ok().then_some(value)
}

fn corrected_pair(at: Revision, pair: mvccpb::KeyValue) -> Vec<u8> {
    if at.is_tombstone {
        return mvccpb::KeyValue { key: pair.key, ..Default::default() }.encode_to_vec();
    }
    let create_revision = pair.create_revision.min(at.main).max(1);
    let version = pair.version.min(at.main - create_revision + 1).max(1);
    mvccpb::KeyValue { create_revision, mod_revision: at.main, version, ..pair }.encode_to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair(create_revision: i64, mod_revision: i64, version: i64) -> Vec<u8> {
        let (key, value) = (b"k", b"v");
        KeyValue { key, create_revision, mod_revision, version, value, lease: 0 }.encode()
    }

    #[test]
    fn invalid_row_is_corrected_or_deleted() {
        let (put, lease) = (Revision::first_of(7), 9u64.to_be_bytes().to_vec());
        let tombstone = [&put[..], b"t"].concat();
        let with_field = |value: &[u8]| [value, &[7 << 3, 1]].concat();
        let (deleted, granted) = (vec![0x0a, 1, b'k'], vec![0x08, 9, 0x10, 60]);
        for (table, key, value, expected) in [
            (KEY, &put, with_field(&pair(5, 7, 2)), Some(pair(5, 7, 2))),
            (KEY, &put, pair(9, 8, 0), Some(pair(7, 7, 1))),
            (KEY, &put, pair(5, 7, 99), Some(pair(5, 7, 3))),
            (KEY, &put, vec![0xff], None),
            (KEY, &tombstone, pair(5, 7, 2), Some(deleted)),
            (KEY, &b"no revision".to_vec(), pair(5, 7, 2), None),
            (LEASE, &lease, with_field(&granted), Some(granted)),
            (LEASE, &lease, Vec::new(), None),
            (LEASE_GRANT, &lease, vec![1], None),
            (ALARM, &vec![0x08, 9, 0x10, 1], vec![1], Some(Vec::new())),
            (META, &b"authUsers/root".to_vec(), vec![0xff], None),
        ] {
            assert!(check(table, key, &value).is_err(), "{table} {key:?} {value:?}");
            assert_eq!(corrected(table, key, &value), expected, "{table} {key:?} {value:?}");
        }
    }
}
