//! Builds the state machines in `machine/` and `kv/` the same way as the server's built-in one.

use instar_build::component;

fn main() {
    let sources = |own| [own, "guest-kv/src", "guest-kv/Cargo.toml"];
    component::build("hostile-machine", &sources("tests/hostile/machine"));
    component::build_into("hostile-kv", &sources("tests/hostile/kv"), "kv");
}
