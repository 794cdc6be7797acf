//! Compiled state machines for upgrade and rollback tests.

/// The server's built-in state machine.
pub const KV_1_0: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/kv-1.0.wasm"));
/// The version that it reports.
pub const KV_1_0_VERSION: &str = "1.0.6";

/// The KV state machine with schema 2, which counts keys per directory.
pub const KV_1_1: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/kv-1.1.wasm"));

/// A checked-in build of the KV state machine against `wit/1/machine.wit`.
pub const KV_WIT_V1: &[u8] = include_bytes!("../kv-contract-1.wasm");

/// A checked-in build of the KV state machine from when `apply` in `wit/machine.wit` took one entry
/// and returned its outcome. Existing data directories contain such machines.
pub const ONE_ENTRY_A_CALL: &[u8] = include_bytes!("../kv-one-a-call.wasm");
