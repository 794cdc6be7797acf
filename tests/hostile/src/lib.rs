//! The compiled components of `machine/` and `kv/`.

use sha2::{Digest, Sha256};

/// A state machine that violates the WIT interface in the way that a command selects.
pub const HOSTILE: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/machine.wasm"));

const KV: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/kv.wasm"));

const MODE: &[u8] = b"hostile-kv-mode=none            ";

/// `i32.const 0x12345678`, `memory.grow`. This sequence occurs once in `KV`.
const MEMORY_GROWS: [u8; 8] = [0x41, 0xf8, 0xac, 0xd1, 0x91, 0x01, 0x40, 0x00];
/// `ref.null func`, `i32.const 8191`, `table.grow`.
const TABLE_GROWS: [u8; 8] = [0xd0, 0x70, 0x41, 0xff, 0x3f, 0xfc, 0x0f, 0x00];

/// Returns the KV state machine with one fault (see the modes in `kv/src/lib.rs`), triggered by a
/// command that contains `provoke`.
pub fn kv(mode: &str) -> Vec<u8> {
    let component = replaced(KV, MODE, format!("hostile-kv-mode={mode:<16}").as_bytes());
    match mode {
        "table" => replaced(&component, &MEMORY_GROWS, &TABLE_GROWS),
        _ => component,
    }
}

/// Returns `bytes` with every occurrence of `from` replaced by `to`, which must have the same
/// length.
pub fn replaced(bytes: &[u8], from: &[u8], to: &[u8]) -> Vec<u8> {
    assert_eq!(from.len(), to.len(), "the replacement must have the same length");
    let mut bytes = bytes.to_vec();
    let offsets: Vec<usize> =
        (0..=bytes.len() - from.len()).filter(|&at| bytes[at..].starts_with(from)).collect();
    assert!(!offsets.is_empty(), "the pattern was not found");
    for at in offsets {
        bytes[at..at + to.len()].copy_from_slice(to);
    }
    bytes
}

/// The SHA-256 digest that identifies a component.
pub fn digest(component: &[u8]) -> [u8; 32] {
    Sha256::digest(component).into()
}
