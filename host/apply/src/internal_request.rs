//! Requests that the host itself sends to the KV machine. They bypass permission checks.
//!
//! A request with neither a user identity nor the internal flag is unauthenticated. Client input
//! must never pass through here.

use bytes::Bytes;
use prost::Message;
use proto::instar::kv::request::Kind;
use proto::instar::kv::{Asker, Request};

/// Encodes an internal request.
pub fn internal_request(kind: Kind) -> Bytes {
    let mut request = Request { kind: Some(kind) }.encode_to_vec();
    request.extend(internal_identity());
    request.into()
}

/// The suffix that marks an encoded request as internal.
pub fn internal_identity() -> Vec<u8> {
    Asker { identity: None, by_host: true }.encode_to_vec()
}
