//! The sizes of the prefixes in a level, within a budget of keys and bytes to read.
//!
//! A prefix that fits its share of the budget is read in full. The size of a larger one is extrapolated
//! from its first keys.

use proto::instar::v1::LevelEntry;

use super::reader::{Cost, Cursor, Reader, Rows, size};
use super::span::{Span, after_key};
use crate::backend::RequestError;
use crate::limits;

/// A span that starts with a key of known size.
#[derive(Debug)]
pub(super) struct Prefix {
    pub(super) span: Span,
    pub(super) keys: u64,
    pub(super) first_bytes: u64,
}

/// Sets the sizes of entries. `prefixes` has the index and the keys of each.
pub(super) fn fill(
    reader: &mut Reader<'_, '_>,
    entries: &mut [LevelEntry],
    mut prefixes: Vec<(usize, Prefix)>,
) -> Result<(), RequestError> {
    // The smallest first, so that the large ones get the budget that those leave.
    prefixes.sort_by_key(|(_, whole)| whole.keys);
    reader.spent = Cost::default();
    for (left, (index, whole)) in (1..=prefixes.len() as u64).rev().zip(prefixes) {
        let share = |spent: u64, budget: u64| spent + budget.saturating_sub(spent) / left;
        let until = Cost {
            keys: share(reader.spent.keys, limits::BROWSE_SAMPLE_KEYS),
            bytes: share(reader.spent.bytes, limits::BROWSE_SAMPLE_BYTES),
        };
        let entry = &mut entries[index];
        (entry.bytes, entry.is_estimate) = match whole.keys {
            0 | 1 => (whole.first_bytes, false),
            _ => add_up(reader, &whole, until)?,
        };
    }
    Ok(())
}

/// Reads all keys. If they are too many or too large for that, extrapolates and returns true too.
fn add_up(
    reader: &mut Reader<'_, '_>,
    whole: &Prefix,
    until: Cost,
) -> Result<(u64, bool), RequestError> {
    let mut keys = 1;
    let mut bytes = whole.first_bytes;
    let mut cursor = Cursor::new(whole.span.starting_at(&after_key(&whole.span.start)));
    // Expects each page to have another key as large as the average so far.
    while keys < whole.keys
        && reader.spent.keys < until.keys
        && reader.spent.bytes + bytes / keys <= until.bytes
    {
        let page = cursor.page(reader, Rows::WithValues)?;
        let Some(last) = page.last() else { break };
        cursor.move_past(&last.key);
        keys += page.len() as u64;
        bytes += page.iter().map(size).sum::<u64>();
    }
    Ok((bytes.saturating_mul(whole.keys) / keys, keys < whole.keys))
}
