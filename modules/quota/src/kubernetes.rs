//! Kubernetes' layout of keys, and the updates without which it cannot delete an object.

use common::kubernetes::{Object, declared_bytes};

/// What an update may add to a value that cannot be read. It covers the start of a deletion, and
/// the condition that an eviction adds to a Pod.
const UNREADABLE_GROWTH_BYTES: usize = 1 << 10;

/// The namespace in a key after the API server's prefix, or `None` for a cluster-scoped object.
///
/// ```text
/// RESOURCE/[NAMESPACE/]NAME                most built-in kinds
/// GROUP/RESOURCE/[NAMESPACE/]NAME          custom resources; a group always has a dot
/// services/{specs,endpoints}/NAMESPACE/NAME
/// ```
///
/// No name has a slash. The value is not needed, so this works if it is encrypted.
pub fn namespace(key: &[u8]) -> Option<&[u8]> {
    let mut segments = key.split(|byte| *byte == b'/');
    let first = segments.next()?;
    if first == b"services" || first.contains(&b'.') {
        segments.next();
    }
    let namespace = segments.next();
    segments.next().and(namespace)
}

/// Whether an update must pass even over the limit.
///
/// Kubernetes deletes an object through updates, until its finalizers are gone. A deletion may also
/// wait for status updates of other objects: an eviction first updates the Pod and its disruption
/// budget, and a Job counts a Pod before it removes the Pod's finalizer.
pub fn is_exempt(stored: &[u8], new: &[u8]) -> bool {
    match Object::read(new) {
        Ok(object) if object.is_terminating() => true,
        Ok(_) => match (declared_bytes(stored), declared_bytes(new)) {
            (Some(stored), Some(new)) => new <= stored,
            _ => false,
        },
        Err(_) => new.len() <= stored.len() + UNREADABLE_GROWTH_BYTES,
    }
}
