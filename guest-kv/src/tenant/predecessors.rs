//! Hides the history of a deleted tenant from a later tenant with an overlapping prefix.
//!
//! The rows are in `meta`: `tenantDeleted/` and a prefix -> the revision at which the tenant was
//! deleted (8 bytes big-endian). Once that revision is compacted, the next deletion of any tenant
//! removes the row.

use std::ops::ControlFlow;

use crate::mvcc::index::escaped;
use crate::mvcc::revision::number;
use crate::mvcc::state::State;
use crate::tables::{CURRENT, HISTORY, META, Tables, corrupt, prefix_end, scan_all};

const ROWS: &[u8] = b"tenantDeleted/";
const PAGE_ROWS: u32 = 1000;

pub fn note_deletion<T: Tables>(tables: &mut T, state: State, prefix: &[u8]) {
    for (other, revision) in deletions(tables) {
        if revision < state.compacted {
            tables.delete(META, &[ROWS, &other].concat());
        }
    }
    if has_history(tables, prefix) {
        tables.put(META, &[ROWS, prefix].concat(), &state.revision.to_be_bytes());
    }
}

/// Returns the oldest revision that a new tenant may read, or 0 if it may read all revisions.
pub fn first_revision<T: Tables>(tables: &T, state: State, prefix: &[u8]) -> i64 {
    // The keys may have been deleted by hand, or by a state machine that left no row.
    if tables.count(CURRENT, prefix, &prefix_end(prefix)) == 0 && has_history(tables, prefix) {
        return state.revision;
    }
    let overlaps =
        |(other, _): &(Vec<u8>, _)| other.starts_with(prefix) || prefix.starts_with(other);
    deletions(tables).into_iter().filter(overlaps).map(|(_, revision)| revision).max().unwrap_or(0)
}

fn has_history<T: Tables>(tables: &T, prefix: &[u8]) -> bool {
    tables.count(HISTORY, &escaped(prefix), &escaped(&prefix_end(prefix))) > 0
}

fn deletions<T: Tables>(tables: &T) -> Vec<(Vec<u8>, i64)> {
    let mut found = Vec::new();
    let _ = scan_all(tables, META, ROWS, &prefix_end(ROWS), PAGE_ROWS, &mut |key, row| {
        let revision = number(row, 0).unwrap_or_else(|| corrupt("invalid row of a deleted tenant"));
        found.push((key[ROWS.len()..].to_vec(), revision));
        ControlFlow::Continue(())
    });
    found
}
