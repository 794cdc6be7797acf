//! Builds the KV state machine into `OUT_DIR/machine.wasm`, which the server embeds.

use instar_build::component;

fn main() {
    // The engine's settings depend on the server's target platform.
    let target = std::env::var("TARGET").unwrap_or_default();
    println!("cargo::rustc-env=INSTAR_TARGET={target}");
    component::build(
        "guest-kv",
        &["guest-kv/src", "guest-kv/Cargo.toml", "proto/src", "proto/protos", "proto/build.rs"],
    );
}
