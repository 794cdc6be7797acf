//! Pseudo-random commands for a few keys under a prefix, and queries about what they write.

use bytes::Bytes;
use proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use proto::etcdserverpb::request_op::Request::{RequestDeleteRange, RequestPut, RequestRange};
use proto::etcdserverpb::{self as pb, DeleteRangeRequest, PutRequest, RangeRequest};
use proto::instar::kv::request::Kind;
use rand::RngExt;
use rand::rngs::StdRng;

use super::requests::{IntoKind, Keys, compact, grant, stream, time_to_live, txn};
use crate::internal_request::internal_request;

/// Few names and leases, so that commands often meet what earlier ones wrote.
const NAMES: [&str; 6] = ["a", "b", "c", "d/1", "d/2", "d/e/1"];
const LEASES: i64 = 3;

/// `revision` is about that of the store.
pub fn command(random: &mut StdRng, keys: Keys<'_>, revision: i64) -> Kind {
    let [name, other] = [(); 2].map(|()| NAMES[random.random_range(0..NAMES.len())]);
    let lease = random.random_range(1..=LEASES);
    let prev_kv = random.random();
    let put = PutRequest { prev_kv, ..keys.put(name, &"v".repeat(random.random_range(0..40))) };
    let delete = DeleteRangeRequest { prev_kv, ..keys.delete(other) };
    match random.random_range(0..20) {
        0..=6 => put.into_kind(),
        7..=9 => PutRequest { lease, ..put }.into_kind(),
        10 | 11 => delete.into_kind(),
        12 => DeleteRangeRequest { range_end: keys.end(), ..delete }.into_kind(),
        13..=15 => {
            let exists = keys.compare(other, CompareResult::Greater, TargetUnion::Version(0));
            let success = vec![RequestDeleteRange(delete), RequestRange(keys.all())];
            txn(vec![exists], success, vec![RequestPut(put)]).into_kind()
        }
        16 | 17 => grant(lease).into_kind(),
        18 => pb::LeaseRevokeRequest { id: lease }.into_kind(),
        _ => compact(revision - random.random_range(0..10)).into_kind(),
    }
}

/// None of them reads other keys.
pub fn queries(prefixes: &[Keys<'_>]) -> Vec<Bytes> {
    let mut queries = vec![pb::AuthUserListRequest {}.into_kind()];
    queries.extend((1..=LEASES).map(time_to_live));
    for keys in prefixes {
        queries.extend(NAMES.map(|name| keys.get(name).into_kind()));
        queries.push(keys.all().into_kind());
        queries.push(RangeRequest { count_only: true, ..keys.all() }.into_kind());
        queries.push(txn(Vec::new(), vec![RequestRange(keys.all())], Vec::new()).into_kind());
        queries.push(stream(keys.all()));
    }
    queries.into_iter().map(internal_request).collect()
}
