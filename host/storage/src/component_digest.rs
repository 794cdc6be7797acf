//! The digest that identifies a Wasm component.

use aws_lc_rs::digest::{SHA256, digest};

/// The SHA-256 of a component.
pub fn component_digest(component: &[u8]) -> [u8; 32] {
    let mut sum = [0; 32];
    sum.copy_from_slice(digest(&SHA256, component).as_ref());
    sum
}
