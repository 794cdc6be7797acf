//! The attachment of keys to leases, which every write keeps up to date.
//!
//! The derived `attached` table has one row for each live key with a lease. The row's key is the
//! lease ID (8 bytes big-endian) followed by the user key, and its value is empty.
//!
//! A key's index entry also holds its lease ID, so a put or delete that involves no lease never
//! touches this table.

use std::ops::ControlFlow;

use crate::tables::{ATTACHED, LEASE, Tables, corrupt, scan_all};

/// Keys per scan.
const PAGE_ROWS: u32 = 1000;

/// The key of a lease in `lease` and `lease_grant`, and its key prefix in `attached`.
pub fn lease_key(id: i64) -> [u8; 8] {
    id.to_be_bytes()
}

pub fn lease_exists<T: Tables>(tables: &T, id: i64) -> bool {
    tables.get(LEASE, &lease_key(id), |_| ()).is_some()
}

/// Visits the keys of a lease, until `visit` breaks.
pub fn visit_attached<T: Tables>(
    tables: &T,
    id: i64,
    visit: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let (start, end) = span(id);
    scan_all(tables, ATTACHED, &start, &end, PAGE_ROWS, &mut |row, _| visit(&row[8..]))
}

/// The lease and the key of the first row of `attached` in a range.
pub fn first_in<T: Tables>(tables: &T, start: &[u8], end: &[u8]) -> Option<(i64, Vec<u8>)> {
    let mut first = None;
    tables.scan(ATTACHED, start, end, 1, &mut |row, _| {
        let Some((id, key)) = parse_attachment(row) else {
            corrupt("invalid row in the table attached")
        };
        first = Some((id, key.to_vec()));
        ControlFlow::Break(())
    });
    first
}

/// Moves a key from lease `before` to lease `after`; 0 means no lease.
pub fn reattach<T: Tables>(tables: &mut T, key: &[u8], before: i64, after: i64) {
    if before == after {
        return;
    }
    if before != 0 {
        tables.delete(ATTACHED, &attachment(before, key));
    }
    if after != 0 {
        tables.put(ATTACHED, &attachment(after, key), &[]);
    }
}

pub fn is_attached<T: Tables>(tables: &T, id: i64, key: &[u8]) -> bool {
    tables.get(ATTACHED, &attachment(id, key), |_| ()).is_some()
}

/// Splits a row key of `attached` into lease ID and user key. Returns `None` if it is malformed.
pub fn parse_attachment(row_key: &[u8]) -> Option<(i64, &[u8])> {
    let (id, key) = row_key.split_first_chunk()?;
    (!key.is_empty()).then_some((i64::from_be_bytes(*id), key))
}

/// The start and exclusive end of one lease's rows in `attached`.
pub fn span(id: i64) -> (Vec<u8>, Vec<u8>) {
    let end = (id as u64).checked_add(1).map(u64::to_be_bytes);
    (lease_key(id).to_vec(), end.map_or_else(Vec::new, |end| end.to_vec()))
}

pub fn attachment(id: i64, key: &[u8]) -> Vec<u8> {
    [&lease_key(id), key].concat()
}
