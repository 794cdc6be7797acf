//! A watch event: one change of one key, encoded once for all watchers.
//!
//! While any watcher exists, the apply thread creates an event for every write, and tens of
//! thousands are retained. A row is therefore copied once without being decoded, and an event keeps
//! no other buffer alive, so `bytes` approximates its memory use.

use std::ops::Range;
use std::sync::Weak;

use bytes::Bytes;
use instar_runtime::Claim;
use parking_lot::Mutex;
use prost::Message;
use prost::encoding::{
    DecodeContext, WireType, decode_key, decode_varint, encode_varint, encoded_len_varint,
    skip_field,
};
use proto::mvccpb::KeyValue;

use crate::fields::Fields;

/// The length of a revision key. A tombstone's key is one byte longer.
pub const REVISION_KEY_BYTES: usize = 17;
/// The first bytes of an `mvccpb.Event`: its type (omitted for a put) and the tag of `kv`.
const PUT: &[u8] = &[0x12];
const DELETE: &[u8] = &[0x08, 1, 0x12];
/// Field numbers in `mvccpb.KeyValue`.
const KEY: u32 = 1;
const CREATE_REVISION: u32 = 2;
const MOD_REVISION: u32 = 3;
const VERSION: u32 = 4;
const VALUE: u32 = 5;
const LEASE: u32 = 6;

#[derive(Debug)]
pub struct WatchEvent {
    pub revision: i64,
    /// The position of the key in `encoded`.
    key: Range<u32>,
    pub is_delete: bool,
    /// Whether this event created the key.
    pub is_create: bool,
    /// An `mvccpb.Event` without the previous value.
    pub encoded: Box<[u8]>,
    /// The previous `mvccpb.KeyValue`. Set on first use, and valid while a cache keeps it.
    pub previous: Mutex<Weak<Option<Bytes>>>,
    /// The memory that is charged for `encoded` while unsent responses refer to it. They share one claim.
    pub claim: Mutex<Weak<Claim>>,
}

impl WatchEvent {
    /// Builds an event from a row of the `key` table. Returns `None` for a malformed row, which the
    /// built-in machine never writes.
    pub fn from_row(row_key: &[u8], row: &[u8]) -> Option<WatchEvent> {
        let revision = i64::from_be_bytes(*row_key.first_chunk()?);
        if row_key.len() <= REVISION_KEY_BYTES {
            return WatchEvent::new(revision, false, row);
        }
        let kv = KeyValue { mod_revision: revision, ..KeyValue::decode(row).ok()? };
        WatchEvent::new(revision, true, &kv.encode_to_vec())
    }

    /// The event with which a live query delivers a result.
    pub(crate) fn of_result(key: Bytes, value: Bytes, revision: i64) -> Option<WatchEvent> {
        let kv = KeyValue { key, value, mod_revision: revision, ..KeyValue::default() };
        WatchEvent::new(revision, false, &kv.encode_to_vec())
    }

    fn new(revision: i64, is_delete: bool, mut kv: &[u8]) -> Option<WatchEvent> {
        let encoded = encode(if is_delete { DELETE } else { PUT }, kv);
        let position = |rest: &[u8]| u32::try_from(encoded.len() - rest.len()).ok();
        let mut key = 0..0;
        let mut create_revision = 0;
        let mut mod_revision = 0;
        while !kv.is_empty() {
            match decode_key(&mut kv).ok()? {
                (KEY, WireType::LengthDelimited) => {
                    let bytes = usize::try_from(decode_varint(&mut kv).ok()?).ok()?;
                    let rest = kv.get(bytes..)?;
                    key = position(kv)?..position(rest)?;
                    kv = rest;
                }
                (CREATE_REVISION, WireType::Varint) => {
                    create_revision = decode_varint(&mut kv).ok()?
                }
                (MOD_REVISION, WireType::Varint) => mod_revision = decode_varint(&mut kv).ok()?,
                (field, wire_type) if may_be_skipped(field, wire_type) => {
                    skip_field(wire_type, field, &mut kv, DecodeContext::default()).ok()?;
                }
                _ => return None,
            }
        }
        let is_create = !is_delete && create_revision == mod_revision;
        let (previous, claim) = Default::default();
        Some(WatchEvent { revision, key, is_delete, is_create, encoded, previous, claim })
    }

    /// The key of the event that a row of the `key` table would make.
    pub fn key_of(row: &[u8]) -> &[u8] {
        Fields(row).filter(|(number, _)| *number == KEY).last().map_or(&[], |(_, key)| key)
    }

    pub fn key(&self) -> &[u8] {
        &self.encoded[self.key.start as usize..self.key.end as usize]
    }

    pub fn has_cached_previous(&self) -> bool {
        self.previous.try_lock().is_some_and(|previous| previous.strong_count() > 0)
    }

    pub fn bytes(&self) -> usize {
        self.key.len() + self.encoded.len()
    }
}

/// Encodes an `mvccpb.Event` from its first bytes and its `kv`.
fn encode(head: &[u8], kv: &[u8]) -> Box<[u8]> {
    let mut encoded =
        Vec::with_capacity(head.len() + encoded_len_varint(kv.len() as u64) + kv.len());
    encoded.extend_from_slice(head);
    encode_varint(kv.len() as u64, &mut encoded);
    encoded.extend_from_slice(kv);
    encoded.into()
}

/// Whether a field is not needed here and is valid for clients to decode.
fn may_be_skipped(field: u32, wire_type: WireType) -> bool {
    match field {
        VERSION | LEASE => wire_type == WireType::Varint,
        VALUE => wire_type == WireType::LengthDelimited,
        unknown => unknown > LEASE,
    }
}

#[cfg(test)]
mod tests {
    use proto::mvccpb::Event;
    use proto::mvccpb::event::EventType;

    use super::*;

    #[test]
    fn encoding_matches_prost() {
        let mut row_key = [0; 18];
        row_key[7] = 9;
        row_key[8] = b'_';
        row_key[17] = b't';
        let kv = KeyValue {
            key: "k".into(),
            create_revision: 9,
            mod_revision: 9,
            version: 1,
            value: vec![7; 200].into(),
            lease: 3,
        };
        let put = WatchEvent::from_row(&row_key[..17], &kv.encode_to_vec()).unwrap();
        assert_eq!((put.revision, put.is_create, put.is_delete), (9, true, false));
        assert!(
            put.encoded.as_ptr_range().contains(&put.key().as_ptr()),
            "the key was copied twice"
        );
        let event = Event { kv: Some(kv), ..Default::default() };
        assert_eq!(*put.encoded, event.encode_to_vec());

        let kv = KeyValue { key: "k".into(), ..Default::default() };
        let delete = WatchEvent::from_row(&row_key, &kv.encode_to_vec()).unwrap();
        assert_eq!((delete.revision, delete.is_create, delete.is_delete), (9, false, true));
        let kv = KeyValue { mod_revision: 9, ..kv };
        let event = Event { r#type: EventType::Delete.into(), kv: Some(kv), prev_kv: None };
        assert_eq!(*delete.encoded, event.encode_to_vec());
        assert_eq!([put.key(), delete.key()], [b"k"; 2]);
        assert!(WatchEvent::from_row(b"short", &[]).is_none());
    }

    #[test]
    fn damaged_rows_are_parsed_like_prost() {
        let (key, value) = ("key".into(), "value".into());
        let kv =
            KeyValue { key, create_revision: 9, mod_revision: 9, version: 1, value, lease: 300 };
        let whole = kv.encode_to_vec();
        for (at, byte) in (0..whole.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
            let mut damaged = whole.clone();
            damaged[at] = byte;
            for row in (at..=whole.len()).map(|end| &damaged[..end]) {
                let event = WatchEvent::from_row(&[0; REVISION_KEY_BYTES], row);
                let kv = KeyValue::decode(row).ok();
                assert_eq!(
                    event.as_ref().map(|event| (event.key(), event.is_create)),
                    kv.as_ref().map(|kv| (&kv.key[..], kv.create_revision == kv.mod_revision)),
                    "{row:?}"
                );
            }
        }
    }
}
