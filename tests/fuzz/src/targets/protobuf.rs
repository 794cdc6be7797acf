//! The functions that read a few fields of a message without decoding it. Each must agree with
//! prost.

use instar_api::parsers::is_plain_put;
use instar_apply::{Fields, REVISION_KEY_BYTES, WatchEvent};
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use proto::etcdserverpb::PutRequest;
use proto::mvccpb::KeyValue;

use super::Target;
use crate::input::field;

pub const TARGET: Target = Target { name: "protobuf", max_bytes: 512, seeds, check };

fn seeds() -> Vec<Vec<u8>> {
    let put = PutRequest { key: "k".into(), value: "v".into(), lease: -1, ..Default::default() };
    let (key, value) = ("key".into(), vec![7; 130].into());
    let row = KeyValue { key, create_revision: 9, mod_revision: 9, version: 1, value, lease: 300 };
    vec![put.encode_to_vec(), row.encode_to_vec()]
}

fn check(message: &[u8]) -> bool {
    assert_eq!(Fields(message).collect::<Vec<_>>(), leading_fields(message));
    check_put(message) | check_row(message)
}

/// The fields up to the first that is malformed, or neither a varint nor length-delimited.
fn leading_fields(mut message: &[u8]) -> Vec<(u32, &[u8])> {
    let next = || {
        let (number, wire_type) = decode_key(&mut message).ok()?;
        let mut content = message;
        skip_field(wire_type, number, &mut message, DecodeContext::default()).ok()?;
        matches!(wire_type, WireType::Varint | WireType::LengthDelimited).then_some(())?;
        decode_varint(&mut content).ok()?;
        Some((number, &content[..content.len() - message.len()]))
    };
    std::iter::from_fn(next).collect()
}

fn check_put(message: &[u8]) -> bool {
    let put = PutRequest::decode(message).ok();
    let plain =
        put.filter(|it| !(it.key.is_empty() || it.prev_kv || it.ignore_value || it.ignore_lease));
    // An unusual encoding of a plain put may be missed, which costs only time.
    match &plain {
        Some(put) => assert!(is_plain_put(&put.encode_to_vec())),
        None => assert!(!is_plain_put(message)),
    }
    plain.is_some()
}

fn check_row(row: &[u8]) -> bool {
    let put = WatchEvent::from_row(&[0; REVISION_KEY_BYTES], row);
    let delete = WatchEvent::from_row(&[0; REVISION_KEY_BYTES + 1], row);
    let in_guest = guest_kv::KeyValue::parse(row);
    let Ok(kv) = KeyValue::decode(row) else {
        assert!(put.is_none() && delete.is_none() && in_guest.is_none());
        return false;
    };
    let (put, delete) = (put.expect("a put"), delete.expect("a delete"));
    assert_eq!([put.key(), delete.key()], [&kv.key; 2]);
    assert_eq!(put.is_create, kv.create_revision == kv.mod_revision);
    assert_eq!(*put.encoded, field(2, row));
    // Unlike prost, the state machine rejects unknown fields in a row.
    let canonical = kv.encode_to_vec();
    let in_guest = in_guest.or_else(|| guest_kv::KeyValue::parse(&canonical));
    assert_eq!(in_guest.expect("a row").encode(), canonical);
    true
}
