//! The sizes of the prefixes in a level, within a budget of keys and bytes to read.
//!
//! A prefix that fits its share of the budget is read in full. A larger one is estimated from a
//! stratified sample: it is split where its keys branch, each part is counted, and the part's first
//! key stands for all of its keys. Keys of one kind tend to share a prefix and have similar sizes.

use std::time::Instant;

use bytes::Bytes;
use proto::instar::v1::LevelEntry;

use super::reader::{Cost, Cursor, Reader, Rows, size};
use super::span::{Span, after_key, after_prefix};
use crate::backend::RequestError;
use crate::limits;

/// A span that starts with a key of known size.
#[derive(Debug)]
pub(super) struct Stratum {
    pub(super) span: Span,
    pub(super) keys: u64,
    pub(super) first_bytes: u64,
}

/// Sets the sizes of entries. `prefixes` has the index and the keys of each.
pub(super) fn fill(
    reader: &mut Reader<'_, '_>,
    entries: &mut [LevelEntry],
    mut prefixes: Vec<(usize, Stratum)>,
    deadline: Instant,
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
            keys if keys - 1 <= until.keys - reader.spent.keys => add_up(reader, &whole, until)?,
            _ => (estimate(reader, whole, until, deadline)?, true),
        };
    }
    Ok(())
}

/// Reads all keys. If they turn out to be too large for that, extrapolates and returns true too.
fn add_up(
    reader: &mut Reader<'_, '_>,
    whole: &Stratum,
    until: Cost,
) -> Result<(u64, bool), RequestError> {
    let mut keys = 1;
    let mut bytes = whole.first_bytes;
    let mut cursor = Cursor::new(whole.span.starting_at(&after_key(&whole.span.start)));
    // Expects each page to have another key as large as the average so far.
    while keys < whole.keys && reader.spent.bytes + bytes / keys <= until.bytes {
        let page = cursor.page(reader, Rows::WithValues)?;
        let Some(last) = page.last() else { break };
        cursor.move_past(&last.key);
        keys += page.len() as u64;
        bytes += page.iter().map(size).sum::<u64>();
    }
    Ok((bytes.saturating_mul(whole.keys) / keys, keys < whole.keys))
}

fn estimate(
    reader: &mut Reader<'_, '_>,
    whole: Stratum,
    until: Cost,
    deadline: Instant,
) -> Result<u64, RequestError> {
    let mut strata = vec![whole];
    while strata.len() < limits::BROWSE_SAMPLE_STRATA
        && reader.spent.keys < until.keys
        && Instant::now() < deadline
        && let Some(largest) = strata.iter_mut().max_by_key(|stratum| stratum.keys)
        && largest.keys > 1
        && reader.spent.bytes + largest.first_bytes <= until.bytes
        && let Some(rest) = split(reader, largest)?
    {
        strata.push(rest);
    }
    let sizes = strata.iter().map(|stratum| stratum.keys.saturating_mul(stratum.first_bytes));
    Ok(sizes.fold(0, u64::saturating_add))
}

/// Shrinks a stratum to the first branch after the prefix that its keys share. Returns the rest.
fn split(
    reader: &mut Reader<'_, '_>,
    stratum: &mut Stratum,
) -> Result<Option<Stratum>, RequestError> {
    let first = stratum.span.start.clone();
    // A binary search for the shortest prefix of the first key that some other key lacks. If there
    // is none, the first key is a branch of its own.
    let mut shared = 0;
    let mut lacked = first.len() + 1;
    let mut cut = after_key(&first);
    while lacked - shared > 1 {
        let middle = shared.midpoint(lacked);
        match after_prefix(&first[..middle]) {
            Some(end)
                if reader.first(&stratum.span.starting_at(&end), Rows::KeysOnly)?.is_some() =>
            {
                lacked = middle;
                cut = end;
            }
            _ => shared = middle,
        }
    }
    let rest = stratum.span.starting_at(&cut);
    let Some(row) = reader.first(&rest, Rows::WithValues)? else { return Ok(None) };
    stratum.span.end = Some(cut);
    let kept = reader.count(&stratum.span)?;
    let keys = std::mem::replace(&mut stratum.keys, kept).saturating_sub(kept);
    let span = rest.starting_at(&Bytes::copy_from_slice(&row.key));
    Ok(Some(Stratum { span, keys, first_bytes: size(&row) }))
}
