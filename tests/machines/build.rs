//! Builds the test state machine the same way as the server's built-in one.

use instar_build::component;

fn main() {
    let sources = ["tests/machines/kv", "guest-kv/src", "guest-kv/Cargo.toml"];
    component::build_into("counting-kv", &sources, "kv-1.1");
}
