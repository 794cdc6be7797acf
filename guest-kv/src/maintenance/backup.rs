//! Validation of rows restored from a backup. The state machine trusts its tables, so rows must be
//! checked before import.

use crate::auth;
use crate::lease;
use crate::maintenance::alarm;
use crate::mvcc::key_value::KeyValue;
use crate::mvcc::revision::Revision;
use crate::mvcc::state;
use crate::tables::{ALARM, KEY, LEASE, META, Table};

/// The highest accepted revision. Leaves ample room to increment without overflow.
const REVISION_MAX: i64 = 1 << 62;

/// Validates a row of a durable table.
///
/// etcd's auth buckets map to `meta`: `auth` rows keep their keys, `authUsers` keys get the prefix
/// `authUsers/`, and `authRoles` keys get `authRoles/`. The caller must use these keys both here
/// and when it writes the rows.
///
/// Returns the highest revision that the row refers to (0 if there is none), or `None` if the row
/// is internal to etcd and must be skipped.
///
/// # Errors
/// Describes what is wrong with the row.
pub fn check_row(table: Table, key: &[u8], row: &[u8]) -> Result<Option<i64>, &'static str> {
    match table {
        KEY => {
            KeyValue::parse(row).ok_or("invalid key-value encoding")?;
            check_revision(key).map(Some)
        }
        META if !state::is_compaction_key(key) => match auth::is_row(key, row) {
            Some(true) => Ok(Some(0)),
            Some(false) => Err("invalid user, role or auth state"),
            None => Ok(None),
        },
        META => match Revision::parse(row) {
            Some((revision, false)) => below_limit(revision).map(Some),
            _ => Err("invalid revision value"),
        },
        LEASE if !lease::is_row(key, row) => Err("invalid lease"),
        ALARM if !alarm::is_row(key) => Err("invalid alarm"),
        _ => Ok(Some(0)),
    }
}

/// Validates only the key of a row of the `key` table, for callers that have already decoded the
/// value as a [`KeyValue`]. Returns its revision.
///
/// # Errors
/// Describes what is wrong with the key.
pub fn check_revision(key: &[u8]) -> Result<i64, &'static str> {
    let (revision, _) = Revision::parse(key).ok_or("invalid revision key")?;
    below_limit(revision)
}

fn below_limit(revision: Revision) -> Result<i64, &'static str> {
    if revision.main <= REVISION_MAX { Ok(revision.main) } else { Err("revision is too high") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_rows_are_rejected() {
        let revision = |main| Revision { main, sub: 0 }.key();
        let kv = KeyValue { key: b"a", version: 1, ..KeyValue::default() }.encode();
        assert_eq!(check_row(KEY, &revision(7), &kv), Ok(Some(7)));
        assert_eq!(check_row(KEY, &revision(7), b""), Ok(Some(7)));
        assert!(check_row(KEY, &revision(REVISION_MAX + 1), &kv).is_err());
        assert!(check_row(KEY, b"7", &kv).is_err());
        assert!(check_row(KEY, &revision(7), &kv[1..]).is_err());
        assert_eq!(check_row(META, b"finishedCompactRev", &revision(5)), Ok(Some(5)));
        assert!(check_row(META, b"scheduledCompactRev", b"5").is_err());
        assert_eq!(check_row(META, b"consistent_index", b"5"), Ok(None));
        assert_eq!(check_row(META, b"compactionCursor", b"5"), Ok(None));
        assert_eq!(check_row(META, b"authEnabled", &[1]), Ok(Some(0)));
        assert_eq!(check_row(META, b"authUsers/u", &[0x0a, 1, b'u']), Ok(Some(0)));
        assert!(check_row(META, b"authRoles/u", &[0x0a, 1, b'r']).is_err());
        let lease = [0x08, 9, 0x10, 60];
        assert_eq!(check_row(LEASE, &9u64.to_be_bytes(), &lease), Ok(Some(0)));
        assert!(check_row(LEASE, &8u64.to_be_bytes(), &lease).is_err());
        assert_eq!(check_row(ALARM, &[0x08, 9, 0x10, 1], b""), Ok(Some(0)));
        assert!(check_row(ALARM, &[0xff], b"").is_err());
    }
}
