//! Objects for the tests of the decoder's users.

use crate::MAGIC;
use crate::wire::LENGTH_DELIMITED;

/// A Pod that a real API server wrote: see `testdata`.
pub const POD: &[u8] = include_bytes!("../testdata/pod.pb");
/// The first bytes of a value that the API server encrypted.
pub const ENCRYPTED: &[u8] = b"k8s:enc:aescbc:v1:key1:\xa7\x03";

/// Encodes a length-delimited field.
pub fn field(number: u64, content: impl AsRef<[u8]>) -> Vec<u8> {
    let mut field = Vec::new();
    for mut varint in [number << 3 | LENGTH_DELIMITED, content.as_ref().len() as u64] {
        while varint >= 0x80 {
            field.push(varint as u8 | 0x80);
            varint >>= 7;
        }
        field.push(varint as u8);
    }
    [&field, content.as_ref()].concat()
}

/// An entry of `metadata.labels`.
pub fn label(name: &str, value: &str) -> Vec<u8> {
    field(11, [field(1, name), field(2, value)].concat())
}

/// `metadata.deletionTimestamp`, at 1970-01-01T00:01:01Z.
pub fn deletion_timestamp() -> Vec<u8> {
    field(9, [8, 61, 16, 0])
}

/// An object of the API version `v1`, with these encoded fields.
pub fn object(kind: &str, fields: &[u8]) -> Vec<u8> {
    let type_meta = [field(1, "v1"), field(2, kind)].concat();
    [MAGIC.to_vec(), field(1, type_meta), field(2, fields), field(3, "")].concat()
}
