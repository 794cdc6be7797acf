//! The components of `machine/` and `kv/`, as bytes.

use sha2::{Digest, Sha256};

/// A machine that breaks the contract in whatever way a command asks for.
pub const HOSTILE: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/machine.wasm"));

const KV: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/kv.wasm"));

const MODE: &[u8] = b"hostile-kv-mode=none            ";

/// `i32.const 0x12345678`, `memory.grow`: there is one in `KV`.
const MEMORY_GROWS: [u8; 8] = [0x41, 0xf8, 0xac, 0xd1, 0x91, 0x01, 0x40, 0x00];
/// `ref.null func`, `i32.const 8191`, `table.grow`.
const TABLE_GROWS: [u8; 8] = [0xd0, 0x70, 0x41, 0xff, 0x3f, 0xfc, 0x0f, 0x00];

/// The KV machine, which breaks the contract in one way (`kv/src/lib.rs` lists them) once a command has `provoke` in it.
pub fn kv(mode: &str) -> Vec<u8> {
    let component = replaced(KV, MODE, format!("hostile-kv-mode={mode:<16}").as_bytes());
    match mode {
        "table" => replaced(&component, &MEMORY_GROWS, &TABLE_GROWS),
        _ => component,
    }
}

/// Bytes with every occurrence of some replaced by as many others.
pub fn replaced(bytes: &[u8], from: &[u8], to: &[u8]) -> Vec<u8> {
    assert_eq!(from.len(), to.len(), "the size of nothing may change");
    let mut bytes = bytes.to_vec();
    let places: Vec<usize> =
        (0..=bytes.len() - from.len()).filter(|&at| bytes[at..].starts_with(from)).collect();
    assert!(!places.is_empty(), "there is nothing to replace");
    for at in places {
        bytes[at..at + to.len()].copy_from_slice(to);
    }
    bytes
}

/// How operators name a component.
pub fn digest(component: &[u8]) -> [u8; 32] {
    Sha256::digest(component).into()
}
