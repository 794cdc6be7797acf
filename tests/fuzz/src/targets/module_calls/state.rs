//! A few keys and rows for the module to read. Checks that it reads only what it was granted.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use instar_config::Environment;
use instar_runtime::{Access, Actor, Budget, KeyValue, QueryError, Read, StateReader};
use instar_storage::{StorageError, TableId, TableKind, Tables};

/// The prefix of the module's keys, and of its rows.
pub const GRANTED: &[u8] = b"b";
const KEYS: [&[u8]; 6] = [b"a", b"b", b"bb", b"bc", b"b\xff", b"c"];
const VALUE: &[u8] = b"value";

pub fn access() -> Access {
    Access {
        prefixes: Arc::new([GRANTED.into()]),
        reader: Box::new(State),
        tables: Arc::new(State),
        table: 0,
        row_prefix: GRANTED.into(),
        seed: 0,
        environment: Environment::NEWEST,
    }
}

/// The keys in a range, or `start` alone.
fn read(start: &[u8], end: Option<&[u8]>) -> Vec<&'static [u8]> {
    let is_read = |key: &&[u8]| match end {
        Some(end) => start <= *key && (end.is_empty() || *key < end),
        None => *key == start,
    };
    let keys: Vec<_> = KEYS.into_iter().filter(is_read).collect();
    assert!(keys.iter().all(|key| key.starts_with(GRANTED)), "read without a grant: {keys:?}");
    keys
}

struct State;

impl StateReader for State {
    fn range(&mut self, range: Read<'_>, _: u64) -> Result<(Vec<KeyValue>, u64), QueryError> {
        let stored = |key: &'static [u8]| {
            let (key, value) = (key.into(), VALUE.into());
            KeyValue { key, value, create_revision: 1, mod_revision: 1, version: 1, lease: 0 }
        };
        let keys = read(range.start, range.end).into_iter().take(range.limit as usize);
        Ok((keys.map(stored).collect(), 1))
    }

    fn lease_keys(&mut self, id: i64, _: Option<Budget>) -> Result<Option<Vec<Bytes>>, QueryError> {
        Ok(KEYS.get(id as usize).map(|key| vec![Bytes::from_static(key)]))
    }

    fn caller(&mut self) -> Result<Actor, QueryError> {
        Ok(Actor::User { name: "user".to_owned(), roles: vec!["role".to_owned()] })
    }

    fn wall_time_ms(&mut self) -> Result<u64, QueryError> {
        Ok(1)
    }

    fn check_rows(&mut self) -> Result<(), QueryError> {
        Ok(())
    }
}

impl Tables for State {
    fn get(
        &self,
        _: TableId,
        key: &[u8],
        visit: &mut dyn FnMut(&[u8]),
    ) -> Result<bool, StorageError> {
        let exists = !read(key, None).is_empty();
        if exists {
            visit(VALUE);
        }
        Ok(exists)
    }

    fn scan(
        &self,
        _: TableId,
        start: &[u8],
        end: &[u8],
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), StorageError> {
        assert!(!reverse, "modules only scan forwards");
        for key in read(start, Some(end)) {
            if visit(key, VALUE).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn kind(&self, _: TableId) -> Option<TableKind> {
        Some(TableKind::Durable)
    }
}
