//! The KV state machine with the `counters` feature. `guest-kv` provides the exports. The crate is
//! empty on native targets.

#[cfg(target_arch = "wasm32")]
extern crate guest_kv;
