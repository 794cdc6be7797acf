//! A state machine's imports stop reading when its fuel or the room for its response ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use instar_config::Environment;
use instar_storage::{StorageError, TableId, TableKind, Tables, View};
use prost::Message;
use proto::etcdserverpb::{self as pb, InternalRaftRequest};
use proto::instar::kv::{Request, request::Kind};

use super::{Replica, kv};
use crate::{Budget, CallError, Fault, QueryError};

const KEYS: usize = 100;
const BYTES: usize = 100_000;
const LEASE: i64 = 7;

/// Counts the bytes that are read.
struct Counted(Arc<View>, AtomicUsize);

impl Tables for Counted {
    fn get(
        &self,
        table: TableId,
        key: &[u8],
        visit: &mut dyn FnMut(&[u8]),
    ) -> Result<bool, StorageError> {
        self.0.get(table, key, &mut |value| {
            self.1.fetch_add(value.len(), Ordering::Relaxed);
            visit(value);
        })
    }

    fn scan(
        &self,
        table: TableId,
        start: &[u8],
        end: &[u8],
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> std::ops::ControlFlow<()>,
    ) -> Result<(), StorageError> {
        self.0.scan(table, start, end, reverse, &mut |key, value| {
            self.1.fetch_add(key.len() + value.len(), Ordering::Relaxed);
            visit(key, value)
        })
    }

    fn kind(&self, table: TableId) -> Option<TableKind> {
        self.0.kind(table)
    }
}

fn encode(kind: Kind) -> Vec<u8> {
    Request { kind: Some(kind) }.encode_to_vec()
}

/// Runs `query` on ten megabytes of keys or values. Returns its fault, and the bytes that it read.
fn failed_query(
    (key_bytes, value_bytes): (usize, usize),
    query: impl FnOnce(&Arc<Counted>) -> Option<QueryError>,
) -> (Fault, usize) {
    let (mut replica, none) = (Replica::new(kv()), InternalRaftRequest::default);
    let lease_grant = Some(pb::LeaseGrantRequest { id: LEASE, ttl: 60 });
    replica.apply(&[encode(Kind::Etcd(InternalRaftRequest { lease_grant, ..none() }))]);
    for number in 0..KEYS {
        let key = format!("{number:03}{}", "k".repeat(key_bytes)).into();
        let value = vec![b'v'; value_bytes].into();
        let put = Some(pb::PutRequest { key, value, lease: LEASE, ..Default::default() });
        replica.apply(&[encode(Kind::Etcd(InternalRaftRequest { put, ..none() }))]);
    }
    let tables = Arc::new(Counted(replica.view(), AtomicUsize::new(0)));
    match query(&tables) {
        Some(QueryError::Failed(CallError::Fault(fault))) => {
            (fault, tables.1.load(Ordering::Relaxed))
        }
        other => panic!("no fault: {other:?}"),
    }
}

#[test]
fn range_stops_at_the_first_row_over_a_limit() {
    let all = pb::RangeRequest { key: "0".into(), range_end: "1".into(), ..Default::default() };
    let request =
        encode(Kind::Etcd(InternalRaftRequest { range: Some(all), ..Default::default() }));
    let mut querier = kv().clone().in_environment(Environment::NEWEST).reader();
    let (fault, read) = failed_query((0, BYTES), |tables| {
        querier.query_for_module(tables, &request, 20 * BYTES as u64, usize::MAX).err()
    });
    assert!(fault.is_out_of_fuel() && read < 22 * BYTES, "{fault} after {read} bytes");
    let (fault, read) = failed_query((0, BYTES), |tables| {
        querier.query_for_module(tables, &request, u64::MAX, 5 * BYTES).err()
    });
    assert!(fault.is_answer_too_long() && read < 7 * BYTES, "{fault} after {read} bytes");
}

#[test]
fn listing_of_a_lease_stops_at_its_budget() {
    let request =
        encode(Kind::LeaseTimeToLive(pb::LeaseTimeToLiveRequest { id: LEASE, keys: true }));
    let mut querier = kv().clone().in_environment(Environment::NEWEST).reader();
    let mut fail = |fuel, memory_bytes| {
        let budget = Budget { fuel, memory_bytes };
        failed_query((BYTES, 0), |tables| querier.query_alone(tables, &request, budget).err())
    };
    let (fault, read) = fail(2_000_000, usize::MAX);
    assert!(fault.is_out_of_fuel() && read < KEYS * BYTES / 2, "{fault} after {read} bytes");
    let (fault, read) = fail(u64::MAX, 4 << 20);
    assert!(fault.is_out_of_memory() && read < KEYS * BYTES / 2, "{fault} after {read} bytes");
}
