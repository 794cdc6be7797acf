//! Key ranges as etcd's API expresses them.

use bytes::Bytes;

/// The first key that no longer begins with the prefix; a zero byte, that is none, if there is no such key.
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
