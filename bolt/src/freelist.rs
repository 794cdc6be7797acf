//! The free list of unused pages. The writer emits an empty list; the reader validates the stored
//! one.

use std::io::Write;

use crate::error::{Damage, WriteError};
use crate::page::{HEADER_BYTES, Header, Kind, u64_at};
use crate::tree::Pages;

/// Header count meaning that the real count is too large for it, and is the list's first entry.
const COUNT_FOLLOWS: u16 = u16::MAX;
const ENTRY_BYTES: usize = 8;

pub fn write_empty<W: Write>(pages: &mut Pages<W>) -> Result<u64, WriteError> {
    pages.write(Kind::Freelist, 0, &[])
}

/// Returns the page IDs in a free list page, which must include its overflow pages.
pub fn entries<'a>(
    header: &Header,
    page: &'a [u8],
) -> Result<impl Iterator<Item = u64> + 'a, Damage> {
    let content = &page[HEADER_BYTES..];
    let (content, count) = match header.count {
        COUNT_FOLLOWS if content.len() >= ENTRY_BYTES => {
            (&content[ENTRY_BYTES..], u64_at(content, 0))
        }
        count => (content, u64::from(count)),
    };
    let bytes = usize::try_from(count).ok().and_then(|count| count.checked_mul(ENTRY_BYTES));
    let entries = bytes.and_then(|bytes| content.get(..bytes)).ok_or(Damage::Count { count })?;
    Ok(entries.as_chunks::<ENTRY_BYTES>().0.iter().map(|entry| u64_at(entry, 0)))
}
