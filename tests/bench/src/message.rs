//! The requests that several workloads send, and the keys and value of those on small values.

use anyhow::{Result, ensure};
use bytes::Bytes;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{self as pb, compare, request_op, response_op};
use proto::mvccpb::KeyValue;

use crate::grpc::{self, Api, Stream};

pub const KEY_PREFIX: &str = "bench/";
/// An incompressible value, the same in every run.
pub static VALUE: [u8; 256] = {
    let (mut value, mut state, mut at) = ([0; 256], 0x9e37_79b9_u32, 0);
    while at < value.len() {
        state ^= state << 13;
        state ^= state >> 17;
        state ^= state << 5;
        value[at] = state as u8;
        at += 1;
    }
    value
};

/// Keys have a fixed length, so they sort numerically.
pub fn key(number: u64) -> Bytes {
    format!("{KEY_PREFIX}{number:010}").into()
}

pub fn put(key: Bytes, value: impl Into<Bytes>) -> pb::PutRequest {
    pb::PutRequest { key, value: value.into(), ..Default::default() }
}

pub fn get(key: Bytes) -> pb::RangeRequest {
    pb::RangeRequest { key, ..Default::default() }
}

/// A request for all keys under a prefix.
pub fn prefix_range(prefix: &'static str) -> pb::RangeRequest {
    pb::RangeRequest { range_end: proto::prefix_end(prefix.as_bytes()), ..get(prefix.into()) }
}

pub fn operation(request: request_op::Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

/// Puts the key if its mod revision matches (0 for a create), and otherwise gets it.
pub fn guarded(put: pb::PutRequest, mod_revision: i64) -> pb::TxnRequest {
    let guard = pb::Compare {
        result: compare::CompareResult::Equal.into(),
        target: compare::CompareTarget::Mod.into(),
        key: put.key.clone(),
        target_union: Some(compare::TargetUnion::ModRevision(mod_revision)),
        ..Default::default()
    };
    pb::TxnRequest {
        compare: vec![guard],
        failure: vec![operation(request_op::Request::RequestRange(get(put.key.clone())))],
        success: vec![operation(request_op::Request::RequestPut(put))],
    }
}

/// The key that a `guarded` transaction read because its comparison failed.
pub fn conflict(mut response: pb::TxnResponse) -> Option<KeyValue> {
    match response.responses.pop()?.response? {
        response_op::Response::ResponseRange(mut range) => range.kvs.pop(),
        _ => None,
    }
}

/// Opens a stream, and waits until its watch has been created.
pub async fn open_watch(api: &Api, create: pb::WatchCreateRequest) -> Result<Stream> {
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut stream = api.open(grpc::WATCH, &request).await?;
    let first: pb::WatchResponse = stream.next().await?;
    ensure!(first.created && !first.canceled, "a watch was not created: {first:?}");
    Ok(stream)
}
