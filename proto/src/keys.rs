//! Key ranges in etcd's API.

use bytes::Bytes;

/// Returns the range end for `prefix`: the smallest key greater than all keys with that prefix. If
/// there is none, returns a zero byte, which means an unbounded range.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            return end.into();
        }
    }
    Bytes::from_static(&[0])
}
