//! Encoded requests for the KV state machine.

use prost::Message;
use proto::etcdserverpb::{InternalRaftRequest, PutRequest};
use proto::instar::kv::Request;
use proto::instar::kv::request::Kind;

const KEYS: u64 = 1_000;

pub(super) fn encoded(request: InternalRaftRequest) -> Vec<u8> {
    Request { kind: Some(Kind::Etcd(request)) }.encode_to_vec()
}

/// A put of a 32-byte key and a 256-byte value.
pub(super) fn put(number: u64) -> Vec<u8> {
    put_of(&format!("/registry/some/keys/{:012}", number % KEYS), 256)
}

pub(super) fn put_of(key: &str, value_bytes: usize) -> Vec<u8> {
    let (key, value) = (key.to_owned().into(), vec![b'v'; value_bytes].into());
    let put = PutRequest { key, value, ..Default::default() };
    encoded(InternalRaftRequest { put: Some(put), ..Default::default() })
}
