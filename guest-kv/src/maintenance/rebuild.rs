//! Rebuilds the derived tables from the durable ones by scanning the `key` table in revision order.
//!
//! As in etcd, a backup restored with a revision bump contains a row with an empty key, whose only
//! purpose is its revision. That row is indexed only in `history`, where no range finds it.
//! Compaction removes it once a later such row exists.

use std::ops::ControlFlow;

use crate::auth;
use crate::maintenance::alarm;
use crate::mvcc::attachments;
use crate::mvcc::index::{self, Entry};
use crate::mvcc::key_value::KeyValue;
use crate::mvcc::revision::Revision;
use crate::mvcc::state::{self, FIRST_REVISION, NEVER_COMPACTED, State};
use crate::tables::{CURRENT, KEY, Tables, corrupt};
use crate::types::Progress;

/// Rows per step, which takes on the order of 10 ms.
const STEP_ROWS: u32 = 2000;

/// Runs one rebuild step. `cursor` is the key of the `key` table to resume from, or empty to start.
pub fn rebuild<T: Tables>(tables: &mut T, cursor: &[u8]) -> Progress {
    let mut rows = Vec::new();
    let next = tables.scan(KEY, cursor, &[], STEP_ROWS, &mut |key, row| {
        let Some((revision, tombstone)) = Revision::parse(key) else {
            corrupt("invalid revision key in the key table")
        };
        let kv = KeyValue::expect(row);
        let entry = Entry::new(revision, kv.create_revision, kv.version).with_lease(kv.lease);
        rows.push((kv.key.to_vec(), entry, tombstone));
        ControlFlow::Continue(())
    });
    for (key, entry, tombstone) in rows {
        if key.is_empty() {
            if tombstone {
                index::put_tombstone(tables, &key, entry.revision())
            } else {
                index::put_superseded(tables, &key, &entry)
            }
            continue;
        }
        // Version 1 has no live predecessor: the key is new or was deleted.
        let old = match entry.version() {
            1 => None,
            _ => index::newest(tables, &key),
        };
        if let Some(old) = &old {
            index::put_superseded(tables, &key, old);
        }
        attachments::reattach(tables, &key, old.map_or(0, |old| old.lease()), entry.lease());
        if tombstone {
            index::put_tombstone(tables, &key, entry.revision());
            tables.delete(CURRENT, &key);
        } else {
            tables.put(CURRENT, &key, entry.row());
        }
    }
    match next {
        Some(cursor) => Progress::More(cursor),
        None => {
            let state = derive_state(tables);
            state.write(tables);
            Progress::Done
        }
    }
}

/// Computes the state from the durable tables, like etcd's `restore`.
///
/// A compaction may have removed the newest rows, so the revision is at least the compacted
/// revision.
pub fn derive_state<T: Tables>(tables: &T) -> State {
    let newest = tables.last(KEY, &[], &[], |key, _| match Revision::parse(key) {
        Some((revision, _)) => revision.main,
        None => corrupt("invalid revision key in the key table"),
    });
    let scheduled = state::scheduled_compaction(tables);
    let finished = state::finished_compaction(tables);
    let compacted = scheduled.max(finished).unwrap_or(NEVER_COMPACTED);
    State {
        revision: newest.unwrap_or(FIRST_REVISION).max(compacted).max(FIRST_REVISION),
        compacted,
        compaction_pending: scheduled > finished,
        raised: alarm::active(tables),
        auth_enabled: auth::is_enabled(tables),
        has_tenants: false,
    }
}
