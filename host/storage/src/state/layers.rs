//! Merges newer writes over older rows during a scan.

use std::ops::ControlFlow;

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
