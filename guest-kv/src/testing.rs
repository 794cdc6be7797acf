//! Runs a state machine's [`Rules`] natively on in-memory tables, for unit tests.

use std::marker::PhantomData;

use crate::custom::{Rules, own_tables};
use crate::memory::{MemoryAnswer, MemoryTables};
use crate::mvcc::state::State;
use crate::mvcc::{index, range};
use crate::tables::Tables;
use crate::wire::{put_bytes, put_int64, put_message};
use crate::{Entry, KeyValue, Outcome, Progress, Rejection, SCHEMA_VERSION};

/// The field `etcd` of `instar.kv.Request`.
const ETCD_FIELD: u32 = 1;
/// The fields of `etcdserverpb.InternalRaftRequest`.
const PUT_FIELD: u32 = 4;
const DELETE_RANGE_FIELD: u32 = 5;
const COMPACTION_FIELD: u32 = 7;

/// A store that starts empty, and applies commands with the rules `R`. The tables in
/// [`Rules::TABLES`] must not be written before [`Self::migrate`], just as in a cluster before
/// `instarctl machine finalise`.
pub struct TestStore<R> {
    tables: MemoryTables,
    index: u64,
    /// The schema that the rows have, and the cursor of the migration from it.
    schema_version: u32,
    cursor: Vec<u8>,
    rules: PhantomData<R>,
}

impl<R> Default for TestStore<R> {
    fn default() -> Self {
        let (tables, cursor) = Default::default();
        TestStore { tables, index: 0, schema_version: SCHEMA_VERSION, cursor, rules: PhantomData }
    }
}

impl<R: Rules> TestStore<R> {
    /// Applies an encoded `instar.kv.Request` as the next log entry.
    ///
    /// # Panics
    /// If the rules write one of their tables before their first migration.
    pub fn apply(&mut self, command: &[u8]) -> Outcome {
        self.index += 1;
        let entry = Entry { index: self.index, time_ms: self.index, command };
        self.tables.allows_compact_outcomes = R::COMPACT_OUTCOMES;
        let outcome = own_tables::apply::<R>(&mut self.tables, entry);
        self.tables.allows_compact_outcomes = false;
        self.tables.end_batch(outcome.revision);
        let written = R::TABLES.iter().find(|it| self.tables.table(it.table).next().is_some());
        if let Some(table) = written.filter(|_| !own_tables::is_unlocked(&self.tables)) {
            panic!("the table {} was written before its migration, which is a fault", table.name);
        }
        outcome
    }

    /// Serves an encoded `instar.kv.Request` that only reads, and returns the body of its response.
    pub fn query(&self, request: &[u8]) -> Result<Vec<u8>, Rejection> {
        let mut answer = MemoryAnswer::new(&self.tables);
        R::query(&self.tables, &mut answer, request)?;
        Ok(answer.bytes)
    }

    /// Compacts at the current revision, in the steps that a leader would propose.
    pub fn compact(&mut self) -> Result<(), Rejection> {
        let mut request = Vec::new();
        put_int64(&mut request, 1, State::read(&self.tables).revision);
        self.apply_etcd(COMPACTION_FIELD, &request)?;
        while let Some(step) = crate::next_task(&self.tables) {
            self.apply(&step).response?;
        }
        Ok(())
    }

    /// Returns a store with the same rows and the rules `Next`, as after an activation.
    pub fn switch_to<Next: Rules>(self) -> TestStore<Next> {
        let TestStore { tables, index, schema_version, cursor, .. } = self;
        TestStore { tables, index, schema_version, cursor, rules: PhantomData }
    }

    /// Runs the migration to [`Rules::SCHEMA`] to its end.
    pub fn migrate(&mut self) -> Result<(), String> {
        while !self.migrate_step()? {}
        Ok(())
    }

    /// Runs one step of that migration, and returns whether it has ended.
    pub fn migrate_step(&mut self) -> Result<bool, String> {
        match own_tables::migrate::<R>(&mut self.tables, self.schema_version, &self.cursor)? {
            Progress::More(next) if next == self.cursor => {
                Err("a step has not advanced".to_owned())
            }
            Progress::More(next) => {
                self.cursor = next;
                Ok(false)
            }
            Progress::Done => {
                self.schema_version = const { own_tables::schema_version::<R>() };
                self.cursor.clear();
                Ok(true)
            }
        }
    }

    /// Runs the built-in consistency check, and [`Rules::check`].
    pub fn check(&self) -> Result<(), String> {
        let mut cursor = Vec::new();
        while let Progress::More(next) = own_tables::check::<R>(&self.tables, &cursor)? {
            cursor = next;
        }
        Ok(())
    }

    /// For reading [`Rules::TABLES`].
    pub fn tables(&self) -> &(impl Tables + use<R>) {
        &self.tables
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
        let mut request = Vec::new();
        put_bytes(&mut request, 1, key);
        put_bytes(&mut request, 2, second);
        self.apply_etcd(field, &request)
    }

    fn apply_etcd(&mut self, field: u32, request: &[u8]) -> Result<(), Rejection> {
        let (mut etcd, mut command) = (Vec::new(), Vec::new());
        put_message(&mut etcd, field, request);
        put_message(&mut command, ETCD_FIELD, &etcd);
        self.apply(&command).response.map(drop)
    }
}
