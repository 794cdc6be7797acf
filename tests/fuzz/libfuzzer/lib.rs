//! Empty: `cargo xtask fuzz` builds this crate for the `libfuzzer.a` of its dependency.
