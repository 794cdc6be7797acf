//! The hostile module for version 1 of the interface, which the SDK no longer builds and the server
//! must still run.

#![cfg(target_arch = "wasm32")]

mod component;
mod imports;
