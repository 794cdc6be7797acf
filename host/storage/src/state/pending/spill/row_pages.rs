//! Pages of rows that an entry may have to write a second time, kept outside memory like spilled rows.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use super::Spilled;
use crate::state::pending::layers::Write;
use crate::state::pending::table_writes::Written;
use crate::tables::TableId;
use crate::{DiskBudget, StorageError};

/// Keys with their values. `None` is a deletion.
type Rows = BTreeMap<Bytes, Option<Bytes>>;

/// Each page is one table of its `Spilled`.
#[derive(Default)]
pub struct RowPages(Spilled);

impl RowPages {
    /// Adds a page under a number that no other page has.
    pub fn insert(&mut self, number: TableId, rows: Rows, budget: &DiskBudget) {
        let rows = rows.into_iter().map(|(key, value)| (key, Written { value, entry: 0 }));
        self.0.add(number, &Vec::from_iter(rows), budget);
    }

    /// The rows of a page. They are empty if it was never added.
    pub fn get(&self, number: TableId) -> Result<Rows, StorageError> {
        let rows = self.0.rows(number, (Bound::Unbounded, Bound::Unbounded), false);
        let copy = Bytes::copy_from_slice;
        rows.map(|row| row.map(|row| (copy(row.key()), row.value().map(copy)))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_keep_their_own_puts_and_deletions() {
        let page = |value: u8| {
            let row = |key: u8| {
                (Bytes::from(vec![7; key.into()]), (key != 3).then(|| vec![value; 1_000].into()))
            };
            Rows::from_iter((0..100).map(row))
        };
        let mut pages = RowPages::default();
        for number in 0..3 {
            pages.insert(number.into(), page(number), &DiskBudget::default());
        }
        for number in 0..3 {
            assert_eq!(pages.get(number.into()).expect("a page"), page(number));
        }
        assert_eq!(pages.get(3).expect("no page"), Rows::new());
    }
}
