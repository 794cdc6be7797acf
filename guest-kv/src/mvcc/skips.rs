//! The revisions that a new history has skipped, after a restore or the like.
//!
//! A skip ends at a row with an empty key, which `history` indexes (see `rebuild`). No row lies inside a skip.
//! Another history may have issued those revisions, so requests treat them as compacted.

use std::ops::ControlFlow;

use crate::mvcc::index;
use crate::mvcc::revision::Revision;
use crate::mvcc::state::{FIRST_REVISION, State};
use crate::tables::{KEY, Tables};

pub fn is_skipped<T: Tables>(tables: &T, view: &State, revision: i64) -> bool {
    if revision <= FIRST_REVISION || revision >= view.revision {
        return false;
    }
    let first = Revision { main: revision, sub: 0 };
    let Some(end) = index::successor(tables, b"", first) else { return false };
    let mut has_row = false;
    tables.scan(KEY, &first.key(), &end.key(), 1, &mut |_, _| {
        has_row = true;
        ControlFlow::Break(())
    });
    !has_row
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryTables;
    use crate::types::Progress;

    #[test]
    fn only_revisions_inside_a_skip_are_skipped() {
        let mut tables = MemoryTables::default();
        for main in [2, 5, 6, 9] {
            tables.put(KEY, &Revision { main, sub: 0 }.key(), b"");
        }
        assert_eq!(crate::rebuild(&mut tables, &[]), Progress::Done);
        let view = State::read(&tables);
        let skipped = (0..11).filter(|revision| is_skipped(&tables, &view, *revision));
        assert_eq!(Vec::from_iter(skipped), [3, 4, 7, 8]);
    }
}
