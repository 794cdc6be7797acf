//! Builds the server's built-in state machine and its successor.

use instar_build::component;

fn main() {
    let sources = ["tests/machines/kv", "guest-kv/src", "guest-kv/Cargo.toml"];
    // The runtime's build script shares the result. Taking it from there would compile wasmtime.
    component::build_into("guest-kv", &sources, "kv-1.0");
    component::build_into("counting-kv", &sources, "kv-1.1");
}
