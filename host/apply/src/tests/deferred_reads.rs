//! A response with deferred reads, once completed, equals the one that the state machine builds in
//! an environment without them.

use std::sync::Arc;

use bytes::Bytes;
use instar_config::Environment::{self, V6, V8};
use instar_runtime::{Budgets, ComponentRegistry, Machine, Outcome};
use instar_storage::View;
use parking_lot::Mutex;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, InternalRaftRequest, PutRequest, RangeRequest,
    RequestOp, TxnRequest,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::fake_log::Log;
use super::{Replica, machines_with};
use crate::{Observer, complete_response, deferred_reads};

/// More than a command reads itself, both in number and in size.
const KEYS: usize = 1_200;
const VALUE_BYTES: usize = 400;

/// Completes each response as its proposer would. Keeps it, and whether it had deferred reads.
struct Proposer(Machine, Mutex<Vec<(Option<Bytes>, bool)>>);

impl Observer for Proposer {
    fn applied(&self, view: &Arc<View>, outcomes: &[Outcome]) {
        let mut reader = self.0.reader();
        for outcome in outcomes {
            let is_deferred = deferred_reads::has_any(outcome);
            let body = outcome.response.clone().ok().map(|body| {
                if is_deferred {
                    let claim = instar_runtime::ResponseMemory::new(1 << 30).claim();
                    complete_response(&body, &claim, &mut |query| {
                        Ok(reader.query(view, query)?.body)
                    })
                    .expect("the reads succeed")
                } else {
                    body
                }
            });
            self.1.lock().push((body, is_deferred));
        }
    }
}

fn key(number: usize) -> String {
    format!("/{number:04}")
}

fn range(random: &mut StdRng, revision: i64) -> RangeRequest {
    let mut sometimes =
        |most: i64| if random.random_bool(0.25) { random.random_range(0..=most) } else { 0 };
    RangeRequest {
        key: key(sometimes(KEYS as i64) as usize).into(),
        range_end: ["\0", "", "/0900", "/0010"][sometimes(3) as usize].into(),
        limit: sometimes(1_500),
        revision: revision * sometimes(1),
        sort_order: sometimes(2) as i32,
        sort_target: sometimes(4) as i32,
        keys_only: sometimes(1) == 1,
        count_only: sometimes(1) == 1,
        min_mod_revision: sometimes(revision),
        ..RangeRequest::default()
    }
}

/// Reads between writes to the keys that they read. `next` keeps the writes from overlapping.
fn txn(random: &mut StdRng, revision: i64, next: &mut usize, depth: u32) -> TxnRequest {
    let mut success = Vec::new();
    for _ in 0..random.random_range(2..6) {
        let first = key(*next).into();
        *next += random.random_range(1..30);
        let request = match random.random_range(0..7) {
            0 | 1 => {
                let value = vec![random.random(); VALUE_BYTES].into();
                Request::RequestPut(PutRequest { key: first, value, ..PutRequest::default() })
            }
            2 => Request::RequestDeleteRange(DeleteRangeRequest {
                key: first,
                range_end: key(*next).into(),
                prev_kv: true,
            }),
            3 if depth > 0 => Request::RequestTxn(txn(random, revision, next, depth - 1)),
            _ => Request::RequestRange(range(random, revision)),
        };
        success.push(RequestOp { request: Some(request) });
    }
    TxnRequest { success, ..TxnRequest::default() }
}

/// Applies the same random history in one batch, which ends with a compaction of all of it.
fn responses(
    shared: &Arc<ComponentRegistry>,
    environment: Environment,
    seed: u64,
) -> Vec<(Option<Bytes>, bool)> {
    let (mut replica, mut log) = (Replica::new(1, shared.clone()), Log::new());
    let proposer = Arc::new(Proposer(shared.active(), Mutex::default()));
    replica.applier().observe(proposer.clone());
    log.settle(None, environment);
    let (mut random, keys) = (StdRng::seed_from_u64(seed), (0..KEYS).map(key).collect::<Vec<_>>());
    // Each round adds at least two revisions.
    for round in 1..=20 {
        log.put_all(&keys, &format!("{round:VALUE_BYTES$}"), 0);
        let txn = Some(txn(&mut random, 2 * round, &mut 0, 2));
        log.etcd(InternalRaftRequest { txn, ..InternalRaftRequest::default() });
        let key = key(random.random_range(0..KEYS / 2)).into();
        let delete_range = Some(DeleteRangeRequest { key, range_end: "0".into(), prev_kv: true });
        log.etcd(InternalRaftRequest { delete_range, ..InternalRaftRequest::default() });
    }
    let compaction = Some(CompactionRequest { revision: 41, physical: false });
    log.etcd(InternalRaftRequest { compaction, ..InternalRaftRequest::default() });
    replica.apply_to(&log, log.last_index());
    std::mem::take(&mut *proposer.1.lock())
}

#[test]
fn completed_responses_equal_those_without_deferred_reads() {
    let seed = std::env::var("INSTAR_SEED").ok().and_then(|seed| seed.parse().ok());
    let seed = seed.unwrap_or_else(rand::random);
    println!("INSTAR_SEED={seed}");
    let shared = machines_with(Budgets::PINNED);
    let [direct, deferred] = [V6, V8].map(|environment| responses(&shared, environment, seed));
    assert_eq!(direct.len(), deferred.len());
    for (at, (direct, deferred)) in direct.iter().zip(&deferred).enumerate().skip(1) {
        assert!(direct.0.is_some() && !direct.1, "command {at} was rejected or deferred");
        assert!(direct.0 == deferred.0, "the responses to command {at} differ");
    }
    assert!(deferred.iter().filter(|(_, is_deferred)| *is_deferred).count() >= 20);
}
