//! For build scripts: compiles state machines and modules to WebAssembly.

pub mod component;
pub mod wasm;
