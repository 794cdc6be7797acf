//! Runs a state machine's [`Rules`] natively on in-memory tables, for unit tests.

use std::marker::PhantomData;

use crate::custom::Rules;
use crate::memory::MemoryTables;
use crate::mvcc::{index, range};
use crate::wire::{put_bytes, put_message};
use crate::{Entry, KeyValue, Outcome, Rejection};

/// The field `etcd` of `instar.kv.Request`.
const ETCD_FIELD: u32 = 1;
/// The fields of `etcdserverpb.InternalRaftRequest`.
const PUT_FIELD: u32 = 4;
const DELETE_RANGE_FIELD: u32 = 5;

/// A store that starts empty, and applies commands with the rules `R`.
pub struct TestStore<R> {
    tables: MemoryTables,
    index: u64,
    rules: PhantomData<R>,
}

impl<R> Default for TestStore<R> {
    fn default() -> Self {
        TestStore { tables: MemoryTables::default(), index: 0, rules: PhantomData }
    }
}

impl<R: Rules> TestStore<R> {
    /// Applies an encoded `instar.kv.Request` as the next log entry.
    pub fn apply(&mut self, command: &[u8]) -> Outcome {
        self.index += 1;
        R::apply(&mut self.tables, Entry { index: self.index, time_ms: self.index, command })
    }

    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), Rejection> {
        self.write(PUT_FIELD, key.as_ref(), value.as_ref())
    }

    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> Result<(), Rejection> {
        self.write(DELETE_RANGE_FIELD, key.as_ref(), &[])
    }

    /// The value that is stored under a key.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<Vec<u8>> {
        let entry = index::newest(&self.tables, key.as_ref())?;
        Some(range::row(&self.tables, &entry, |row| KeyValue::expect(row).value.to_vec()))
    }

    /// A put and a delete both have the key in field 1. Field 2 is the value or the range end.
    fn write(&mut self, field: u32, key: &[u8], second: &[u8]) -> Result<(), Rejection> {
        let (mut request, mut etcd, mut command) = (Vec::new(), Vec::new(), Vec::new());
        put_bytes(&mut request, 1, key);
        put_bytes(&mut request, 2, second);
        put_message(&mut etcd, field, &request);
        put_message(&mut command, ETCD_FIELD, &etcd);
        self.apply(&command).response.map(drop)
    }
}
