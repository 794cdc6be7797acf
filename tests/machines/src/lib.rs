//! Compiled state machines for upgrade and rollback tests.

use std::path::Path;
use std::{fs, io};

/// The server's built-in state machine.
pub const KV_1_0: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/kv-1.0.wasm"));
/// The version that it reports.
pub const KV_1_0_VERSION: &str = "1.0.8";

/// The KV state machine with schema 2, which counts keys per directory.
pub const KV_1_1: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/kv-1.1.wasm"));
pub const KV_1_1_VERSION: &str = "1.1.8";

/// A checked-in build of the KV state machine for version 1 of the interface.
pub const KV_WIT_V1: &[u8] = include_bytes!("../kv-contract-1.wasm");

/// A checked-in build of the KV state machine from when `apply` in version 2 took one entry
/// and returned its outcome. Existing data directories contain such machines.
pub const ONE_ENTRY_A_CALL: &[u8] = include_bytes!("../kv-one-a-call.wasm");

/// Writes this tree's state machines to a directory, as `kv-VERSION.wasm`.
pub fn write_current(directory: &Path) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    fs::write(directory.join(format!("kv-{KV_1_0_VERSION}.wasm")), KV_1_0)?;
    fs::write(directory.join(format!("kv-{KV_1_1_VERSION}.wasm")), KV_1_1)
}
