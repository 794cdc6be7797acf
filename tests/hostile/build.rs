//! Builds the machines next to it, as the server's build script builds the real one.

#[path = "../../host/build/component.rs"]
mod component;

fn main() {
    let sources = |own| [own, "guest-kv/src", "guest-kv/Cargo.toml"];
    component::build("hostile-machine", &sources("tests/hostile/machine"));
    component::build_into("hostile-kv", &sources("tests/hostile/kv"), "kv");
}
