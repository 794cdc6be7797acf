//! Requests that the host makes of the KV machine on its own account: no user has to be permitted to.
//!
//! Whatever has no such mark, and no identity either, counts as asked by somebody unknown. So nothing that a client has sent
//! goes through here.

use bytes::Bytes;
use prost::Message;
use proto::instar::kv::request::Kind;
use proto::instar::kv::{Asker, Request};

/// A request of the host's own, encoded.
pub fn internal_request(kind: Kind) -> Bytes {
    let mut request = Request { kind: Some(kind) }.encode_to_vec();
    request.extend(mark());
    request.into()
}

/// What stands behind such a request.
pub fn mark() -> Vec<u8> {
    Asker { identity: None, by_host: true }.encode_to_vec()
}
