//! Key ranges in etcd's API.

use bytes::Bytes;

/// Returns the smallest key greater than all keys with this prefix. It is empty if there is none.
pub fn after_prefix(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            break;
        }
    }
    end
}

/// [`after_prefix`] as a request's range end, in which a zero byte means an unbounded range.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let end = after_prefix(prefix);
    if end.is_empty() { Bytes::from_static(&[0]) } else { end.into() }
}
