//! Hand-written protobuf encoding for messages that pass through undecoded. It wraps requests and
//! adds response headers by writing tags and lengths around the original bytes.

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use prost::encoding::{
    WireType, decode_key, decode_varint, encode_key, encode_varint, encoded_len_varint, key_len,
};

/// The size of gRPC's message prefix: a compression flag and the length.
pub(crate) const FRAME_PREFIX_BYTES: usize = 5;

/// etcd's request kinds, by their field numbers in InternalRaftRequest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EtcdRequest {
    Range = 3,
    Put = 4,
    DeleteRange = 5,
    Txn = 6,
    Compaction = 7,
    LeaseGrant = 8,
    LeaseRevoke = 9,
    Alarm = 10,
    AuthEnable = 1000,
    AuthDisable = 1011,
    AuthStatus = 1013,
    AuthUserAdd = 1100,
    AuthUserDelete = 1101,
    AuthUserGet = 1102,
    AuthUserChangePassword = 1103,
    AuthUserGrantRole = 1104,
    AuthUserRevokeRole = 1105,
    AuthUserList = 1106,
    AuthRoleList = 1107,
    AuthRoleAdd = 1200,
    AuthRoleDelete = 1201,
    AuthRoleGet = 1202,
    AuthRoleGrantPermission = 1203,
    AuthRoleRevokePermission = 1204,
}

/// The other request kinds, by their field numbers in `instar.kv.Request`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InternalRequest {
    HashKv = 4,
    Hash = 5,
    LeaseTimeToLive = 7,
    LeaseLeases = 8,
    ChangeTenant = 12,
    ListTenants = 13,
    EstimateWrite = 14,
}

const REQUEST_ETCD: u32 = 1;
const REQUEST_RANGE_STREAM_STEP: u32 = 3;
const STEP_RANGE: u32 = 1;
const STEP_TARGET_BYTES: u32 = 5;
const RANGE_STREAM_RESPONSE: u32 = 1;
const RESPONSE_HEADER: u32 = 1;

/// `instar.kv.Request{etcd: InternalRaftRequest{<kind>: message}}`.
pub(crate) fn etcd_request(kind: EtcdRequest, message: &[u8]) -> Bytes {
    let inner = field_bytes(kind as u32, message.len());
    let mut out = BytesMut::with_capacity(field_bytes(REQUEST_ETCD, inner));
    put_prefix(&mut out, REQUEST_ETCD, inner);
    put_prefix(&mut out, kind as u32, message.len());
    out.put_slice(message);
    out.freeze()
}

/// Whether a PutRequest has a key and, at most, a value and a lease. Nearly all do.
pub fn is_plain_put(mut message: &[u8]) -> bool {
    const KEY: u32 = 1;
    const VALUE: u32 = 2;
    const LEASE: u32 = 3;
    let mut has_key = false;
    while !message.is_empty() {
        let Ok((field, wire_type)) = decode_key(&mut message) else { return false };
        let Ok(number) = decode_varint(&mut message) else { return false };
        match (field, wire_type) {
            (KEY | VALUE, WireType::LengthDelimited) => {
                let bytes = usize::try_from(number).unwrap_or(usize::MAX);
                let Some((content, rest)) = message.split_at_checked(bytes) else { return false };
                if field == KEY {
                    has_key = !content.is_empty();
                }
                message = rest;
            }
            (LEASE, WireType::Varint) => {}
            _ => return false,
        }
    }
    has_key
}

/// `instar.kv.Request{<kind>: message}`.
pub(crate) fn internal_request(kind: InternalRequest, message: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(field_bytes(kind as u32, message.len()));
    put_prefix(&mut out, kind as u32, message.len());
    out.put_slice(message);
    out.freeze()
}

/// `instar.kv.Request{range_stream_step: {range: message, target_bytes}}`: the first step.
pub(crate) fn range_stream_request(message: &[u8], target_bytes: u64) -> Bytes {
    let inner =
        field_bytes(STEP_RANGE, message.len()) + number_bytes(STEP_TARGET_BYTES, target_bytes);
    let mut out = BytesMut::with_capacity(field_bytes(REQUEST_RANGE_STREAM_STEP, inner));
    put_prefix(&mut out, REQUEST_RANGE_STREAM_STEP, inner);
    put_prefix(&mut out, STEP_RANGE, message.len());
    out.put_slice(message);
    put_number(&mut out, STEP_TARGET_BYTES, target_bytes);
    out.freeze()
}

/// The size of etcd's log entry for this request: `InternalRaftRequest{header: {ID}, <kind>:
/// message}`.
///
/// etcd's request IDs have the low 16 bits of the member ID at the top, and a non-zero timestamp
/// below.
pub(crate) fn raft_request_bytes(kind: EtcdRequest, message_bytes: usize, member_id: u64) -> usize {
    const HEADER: u32 = 100;
    const ID: u32 = 1;
    let request_id = member_id << 48 | 1 << 47;
    field_bytes(HEADER, number_bytes(ID, request_id)) + field_bytes(kind as u32, message_bytes)
}

/// A response header. Zero fields are omitted, as protobuf specifies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ResponseHeader {
    pub(crate) cluster_id: u64,
    pub(crate) member_id: u64,
    pub(crate) revision: u64,
    pub(crate) raft_term: u64,
}

impl ResponseHeader {
    fn numbers(&self) -> [u64; 4] {
        [self.cluster_id, self.member_id, self.revision, self.raft_term]
    }

    fn content_bytes(&self) -> usize {
        (1..).zip(self.numbers()).map(|(field, number)| number_bytes(field, number)).sum()
    }

    /// The encoded size, including the field's tag and length.
    pub(crate) fn bytes(&self) -> usize {
        field_bytes(RESPONSE_HEADER, self.content_bytes())
    }

    fn put(&self, out: &mut BytesMut) {
        put_prefix(out, RESPONSE_HEADER, self.content_bytes());
        for (field, number) in (1..).zip(self.numbers()) {
            put_number(out, field, number);
        }
    }
}

/// A gRPC message in at most two parts, prefix included.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(crate) head: Bytes,
    /// Empty if `head` holds the whole message.
    pub(crate) body: Bytes,
    /// Whether the scheduler limits such responses, so that the connection's backlog does not.
    pub(crate) is_scheduled: bool,
}

/// Up to this size, a copy is cheaper than a second frame.
const COPY_BYTES: usize = 8 << 10;

impl Frame {
    pub(crate) fn bytes(&self) -> usize {
        self.head.len() + self.body.len()
    }

    /// The size without gRPC's prefix.
    pub(crate) fn message_bytes(&self) -> usize {
        self.bytes().saturating_sub(FRAME_PREFIX_BYTES)
    }

    /// A message made of `before_bytes` written by `write`, followed by `body`.
    fn new(before_bytes: usize, write: impl FnOnce(&mut BytesMut), body: &Bytes) -> Frame {
        let copied = if body.len() <= COPY_BYTES { body.len() } else { 0 };
        // Exact capacity: with spare capacity, `freeze` allocates a second time.
        let mut head = BytesMut::with_capacity(FRAME_PREFIX_BYTES + before_bytes + copied);
        head.put_u8(0);
        // The sender checks that the size fits.
        head.put_u32((before_bytes + body.len()) as u32);
        write(&mut head);
        debug_assert_eq!(head.len(), FRAME_PREFIX_BYTES + before_bytes);
        if body.len() > COPY_BYTES {
            return Frame { head: head.freeze(), body: body.clone(), is_scheduled: false };
        }
        head.put_slice(body);
        Frame::whole(head.freeze())
    }

    /// Bytes that are framed already.
    pub(crate) fn whole(head: Bytes) -> Frame {
        Frame { head, body: Bytes::new(), is_scheduled: false }
    }

    /// Marks a response that the scheduler limits.
    pub(crate) fn scheduled(self) -> Frame {
        Frame { is_scheduled: true, ..self }
    }

    /// Frames an encoded message.
    pub(crate) fn plain(message: Bytes) -> Frame {
        Frame::new(0, |_| {}, &message)
    }

    /// Frames a message without adding a header.
    pub(crate) fn message(message: &impl Message) -> Frame {
        Frame::plain(message.encode_to_vec().into())
    }

    /// Frames a header followed by the rest of a response.
    pub(crate) fn response(header: &ResponseHeader, body: &Bytes) -> Frame {
        Frame::new(header.bytes(), |out| header.put(out), body)
    }

    /// Frames a header followed by `start`, which is copied, and by `rest`.
    pub(crate) fn in_parts(header: &ResponseHeader, start: &[u8], rest: &Bytes) -> Frame {
        let write = |out: &mut BytesMut| {
            header.put(out);
            out.put_slice(start);
        };
        Frame::new(header.bytes() + start.len(), write, rest)
    }

    /// Frames a header followed by `rest_bytes` written by `write_rest`.
    pub(crate) fn written(
        header: &ResponseHeader,
        rest_bytes: usize,
        write_rest: impl FnOnce(&mut BytesMut),
    ) -> Frame {
        let write = |out: &mut BytesMut| {
            header.put(out);
            write_rest(out);
        };
        Frame::new(header.bytes() + rest_bytes, write, &Bytes::new())
    }

    /// RangeStreamResponse{range_response: {header?, ...}}.
    pub(crate) fn range_stream(header: Option<&ResponseHeader>, body: Bytes) -> Frame {
        let response_bytes = header.map_or(0, ResponseHeader::bytes) + body.len();
        let before_bytes = field_bytes(RANGE_STREAM_RESPONSE, response_bytes) - body.len();
        let write = |out: &mut BytesMut| {
            put_prefix(out, RANGE_STREAM_RESPONSE, response_bytes);
            if let Some(header) = header {
                header.put(out);
            }
        };
        Frame::new(before_bytes, write, &body)
    }
}

/// Writes the tag and length of a length-delimited field.
pub(crate) fn put_prefix(out: &mut impl BufMut, field: u32, content_bytes: usize) {
    encode_key(field, WireType::LengthDelimited, out);
    encode_varint(content_bytes as u64, out);
}

pub(crate) fn put_number(out: &mut impl BufMut, field: u32, number: u64) {
    if number != 0 {
        encode_key(field, WireType::Varint, out);
        encode_varint(number, out);
    }
}

/// The number of bytes that `put_number` writes.
pub(crate) fn number_bytes(field: u32, number: u64) -> usize {
    if number == 0 { 0 } else { key_len(field) + encoded_len_varint(number) }
}

/// The size of a length-delimited field, including its tag and length.
pub(crate) fn field_bytes(field: u32, content_bytes: usize) -> usize {
    key_len(field) + encoded_len_varint(content_bytes as u64) + content_bytes
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb as pb;
    use proto::instar::kv;

    use super::*;

    #[test]
    fn plain_puts_are_recognised() {
        let put = pb::PutRequest { key: "k".into(), lease: -1, ..Default::default() };
        let with_value = pb::PutRequest { value: vec![7; 300].into(), ..put.clone() };
        for plain in [&put, &with_value] {
            assert!(is_plain_put(&plain.encode_to_vec()));
        }
        let without_key = pb::PutRequest { key: Bytes::new(), ..with_value.clone() };
        let with_option = pb::PutRequest { prev_kv: true, ..with_value.clone() };
        for other in [without_key, with_option] {
            assert!(!is_plain_put(&other.encode_to_vec()));
        }
        let bytes = with_value.encode_to_vec();
        assert!(!is_plain_put(&bytes[..20]), "truncated");
        assert!(!is_plain_put(&[&bytes[..], &[0x0a, 0]].concat()), "the last key counts");
        assert!(!is_plain_put(b""));
    }

    #[test]
    fn request_encoding_matches_prost() {
        let put =
            pb::PutRequest { key: "k".into(), value: vec![7; 300].into(), ..Default::default() };
        let raw = put.encode_to_vec();
        let expected = kv::Request {
            kind: Some(kv::request::Kind::Etcd(pb::InternalRaftRequest {
                put: Some(put),
                ..Default::default()
            })),
        };
        assert_eq!(etcd_request(EtcdRequest::Put, &raw), expected.encode_to_vec());

        // A field number whose tag takes two bytes.
        let user = pb::AuthUserGetRequest { name: "alice".into() };
        let raw = user.encode_to_vec();
        let etcd = pb::InternalRaftRequest { auth_user_get: Some(user), ..Default::default() };
        let expected = kv::Request { kind: Some(kv::request::Kind::Etcd(etcd)) };
        assert_eq!(etcd_request(EtcdRequest::AuthUserGet, &raw), expected.encode_to_vec());

        let range = pb::RangeRequest { key: "k".into(), ..Default::default() };
        let raw = range.encode_to_vec();
        for target_bytes in [0, 1 << 20] {
            let step = kv::RangeStreamStep {
                range: Some(range.clone()),
                target_bytes,
                ..Default::default()
            };
            let expected = kv::Request { kind: Some(kv::request::Kind::RangeStreamStep(step)) };
            assert_eq!(range_stream_request(&raw, target_bytes), expected.encode_to_vec());
        }

        let hash = pb::HashKvRequest { revision: 9 };
        let expected = kv::Request { kind: Some(kv::request::Kind::HashKv(hash)) };
        assert_eq!(
            internal_request(InternalRequest::HashKv, &hash.encode_to_vec()),
            expected.encode_to_vec()
        );
        let expected = kv::Request { kind: Some(kv::request::Kind::Hash(pb::HashRequest {})) };
        assert_eq!(internal_request(InternalRequest::Hash, &[]), expected.encode_to_vec());
    }

    #[test]
    fn log_entry_size_matches_etcd() {
        for member_id in [0, 1, 0x7f, 0x8e9e_05c5_2164_694d, u64::MAX] {
            let put = pb::PutRequest { value: vec![1; 1000].into(), ..Default::default() };
            let request = pb::InternalRaftRequest {
                header: Some(pb::RequestHeader {
                    id: member_id << 48 | 1 << 47,
                    ..Default::default()
                }),
                put: Some(put.clone()),
                ..Default::default()
            };
            let bytes = raft_request_bytes(EtcdRequest::Put, put.encoded_len(), member_id);
            assert_eq!(bytes, request.encoded_len(), "{member_id:x}");
        }
    }

    #[test]
    fn response_encoding_matches_prost() {
        for (revision, count) in [(0, 0), (7, 1), (u64::MAX >> 1, 20_000)] {
            let header =
                ResponseHeader { cluster_id: u64::MAX, member_id: 3, revision, raft_term: 0 };
            let body = pb::RangeResponse {
                kvs: vec![Default::default(); count],
                more: true,
                ..Default::default()
            };
            let whole = pb::RangeResponse {
                header: Some(pb::ResponseHeader {
                    cluster_id: u64::MAX,
                    member_id: 3,
                    revision: revision as i64,
                    raft_term: 0,
                }),
                ..body.clone()
            };
            let encoded = Bytes::from(body.encode_to_vec());
            let frame = Frame::response(&header, &encoded);
            assert_eq!(unframed(&frame), whole.encode_to_vec());
            let stream = |response| pb::RangeStreamResponse { range_response: Some(response) };
            let frame = Frame::range_stream(Some(&header), encoded.clone());
            assert_eq!(unframed(&frame), stream(whole).encode_to_vec());
            assert_eq!(unframed(&Frame::range_stream(None, encoded)), stream(body).encode_to_vec());
        }
    }

    fn unframed(frame: &Frame) -> Vec<u8> {
        let bytes = [frame.head.as_ref(), frame.body.as_ref()].concat();
        assert_eq!(bytes.len(), frame.bytes());
        assert_eq!(bytes[0], 0);
        assert_eq!(u32::from_be_bytes(bytes[1..5].try_into().unwrap()) as usize, bytes.len() - 5);
        bytes[5..].to_vec()
    }
}
