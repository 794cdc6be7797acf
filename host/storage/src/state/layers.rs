//! Merges newer writes over older rows during a scan.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use crate::StorageError;
use crate::tables::Visit;

/// Visits the rows of a range in order. A row in `written` (`None` for a deletion) hides the row
/// with the same key in `below`. `written` ascends; `below` must descend if `reverse` is set.
pub(super) fn scan<'a>(
    written: impl DoubleEndedIterator<Item = (&'a [u8], Option<&'a [u8]>)>,
    reverse: bool,
    below: impl FnOnce(Visit<'_>) -> Result<(), StorageError>,
    visit: Visit<'_>,
) -> Result<(), StorageError> {
    if reverse {
        merge(written.rev(), |next, key| next >= key, below, visit)
    } else {
        merge(written, |next, key| next <= key, below, visit)
    }
}

/// The part of a range that is in `rows`, whose keys ascend.
pub(super) fn within<'r, V>(
    rows: &'r [(Bytes, V)],
    (start, end): (Bound<&[u8]>, Bound<&[u8]>),
) -> &'r [(Bytes, V)] {
    let before = |key: &[u8]| rows.partition_point(|(own, _)| &own[..] < key);
    let through = |key: &[u8]| rows.partition_point(|(own, _)| &own[..] <= key);
    // A large entry appends rows, and reads earlier ones.
    if let (Bound::Excluded(end), Some((lowest, _))) = (end, rows.first())
        && end <= lowest
    {
        return &[];
    }
    let first = match start {
        Bound::Included(key) => before(key),
        Bound::Excluded(key) => through(key),
        Bound::Unbounded => 0,
    };
    let end = match end {
        Bound::Included(key) => through(key),
        Bound::Excluded(key) => before(key),
        Bound::Unbounded => rows.len(),
    };
    &rows[first..end]
}

fn merge<'a>(
    written: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
    is_due: impl Fn(&[u8], &[u8]) -> bool,
    below: impl FnOnce(Visit<'_>) -> Result<(), StorageError>,
    visit: Visit<'_>,
) -> Result<(), StorageError> {
    let mut written = written.peekable();
    let mut flow = ControlFlow::Continue(());
    below(&mut |key, value| {
        while let Some((next, row)) = written.next_if(|(next, _)| is_due(next, key)) {
            if let Some(row) = row {
                flow = visit(next, row);
            }
            if next == key || flow.is_break() {
                return flow;
            }
        }
        flow = visit(key, value);
        flow
    })?;
    for (key, row) in written {
        if flow.is_break() {
            break;
        }
        if let Some(row) = row {
            flow = visit(key, row);
        }
    }
    Ok(())
}
