//! Builds the state machines in `machine/` and `kv/` the same way as the server's built-in one.

#[path = "../../host/build/component.rs"]
mod component;

fn main() {
    let sources = |own| [own, "guest-kv/src", "guest-kv/Cargo.toml"];
    component::build("hostile-machine", &sources("tests/hostile/machine"));
    component::build_into("hostile-kv", &sources("tests/hostile/kv"), "kv");
}
