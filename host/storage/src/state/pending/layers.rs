//! Merges newer writes over older rows during a scan.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use crate::StorageError;
use crate::tables::Visit;

/// The write of a row.
pub(crate) trait Write {
    fn key(&self) -> &[u8];
    /// `None` for a deletion.
    fn value(&self) -> Option<&[u8]>;
}

impl Write for (&[u8], Option<&[u8]>) {
    fn key(&self) -> &[u8] {
        self.0
    }

    fn value(&self) -> Option<&[u8]> {
        self.1
    }
}

/// Visits the rows of a range in order. A row in `written` (`None` for a deletion) hides the row
/// with the same key in `below`. `written` ascends; `below` must descend if `reverse` is set.
pub(crate) fn scan<'a>(
    written: impl DoubleEndedIterator<Item = (&'a [u8], Option<&'a [u8]>)>,
    reverse: bool,
    below: impl FnOnce(Visit<'_>) -> Result<(), StorageError>,
    visit: Visit<'_>,
) -> Result<(), StorageError> {
    if reverse {
        merge(written.rev(), true, below, visit)
    } else {
        merge(written, false, below, visit)
    }
}

/// The part of a range that is in `rows`, whose keys ascend.
pub(crate) fn within<'r, V>(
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

/// Like `scan`, for writes that are in the order of the scan.
pub(crate) fn merge(
    written: impl Iterator<Item = impl Write>,
    reverse: bool,
    below: impl FnOnce(Visit<'_>) -> Result<(), StorageError>,
    visit: Visit<'_>,
) -> Result<(), StorageError> {
    let is_due = |next: &[u8], key: &[u8]| if reverse { next >= key } else { next <= key };
    let mut written = written.peekable();
    let mut flow = ControlFlow::Continue(());
    below(&mut |key, value| {
        while let Some(next) = written.next_if(|next| is_due(next.key(), key)) {
            if let Some(row) = next.value() {
                flow = visit(next.key(), row);
            }
            if next.key() == key || flow.is_break() {
                return flow;
            }
        }
        flow = visit(key, value);
        flow
    })?;
    while flow.is_continue()
        && let Some(next) = written.next()
    {
        if let Some(row) = next.value() {
            flow = visit(next.key(), row);
        }
    }
    Ok(())
}
