//! The events of an entry: the durable rows that it wrote or removed, for watchers and timers.
//!
//! One delete can have millions, so those that the state machine names by a prefix stay compressed.

use bytes::Bytes;
use instar_storage::{KeySet, TableId};

/// Identifies a row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowRef {
    pub table: TableId,
    pub key: Bytes,
}

/// Rows in the order in which the state machine has named them.
#[derive(Debug, Clone, Default)]
pub struct Events(Vec<(TableId, Keys)>);

#[derive(Debug, Clone)]
enum Keys {
    One(Bytes),
    Many(Box<KeySet>),
}

impl Keys {
    fn count(&self) -> usize {
        match self {
            Self::One(_) => 1,
            Self::Many(keys) => keys.count(),
        }
    }

    fn iter(&self) -> impl Iterator<Item = Bytes> {
        let (one, many) = match self {
            Self::One(key) => (Some(key.clone()), None),
            Self::Many(keys) => (None, Some(Box::new(keys.keys_from(&[])))),
        };
        one.into_iter().chain(many.into_iter().flatten())
    }
}

impl Events {
    pub fn push(&mut self, RowRef { table, key }: RowRef) {
        self.0.push((table, Keys::One(key)));
    }

    pub(crate) fn push_all(&mut self, table: TableId, keys: KeySet) {
        self.0.push((table, Keys::Many(Box::new(keys))));
    }

    pub fn append(&mut self, later: &mut Self) {
        self.0.append(&mut later.0);
    }

    pub fn len(&self) -> usize {
        self.0.iter().map(|(_, keys)| keys.count()).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn count_in(&self, table: TableId) -> usize {
        self.0.iter().filter(|(of, _)| *of == table).map(|(_, keys)| keys.count()).sum()
    }

    pub fn iter(&self) -> impl Iterator<Item = RowRef> {
        self.0.iter().flat_map(|(table, keys)| keys.iter().map(|key| RowRef { table: *table, key }))
    }

    /// The keys of the rows of one table.
    pub fn keys_in(&self, table: TableId) -> impl Iterator<Item = Bytes> {
        self.0.iter().filter(move |(of, _)| *of == table).flat_map(|(_, keys)| keys.iter())
    }
}

impl FromIterator<RowRef> for Events {
    fn from_iter<I: IntoIterator<Item = RowRef>>(rows: I) -> Self {
        Self(rows.into_iter().map(|row| (row.table, Keys::One(row.key))).collect())
    }
}

impl PartialEq for Events {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for Events {}
