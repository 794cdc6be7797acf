//! Tests of modules of interface version 2. Most run scripts in the probe module, whose format
//! `tests/modules/probe/src/lib.rs` describes.

mod calls;
mod fixture;
mod hooks;
mod leases;
mod pinned;
mod probes;
mod random;
mod timers;
mod traffic;
