//! Tests of modules of interface version 2. Most run scripts in the probe module, whose format
//! `tests/modules/probe/src/lib.rs` describes.

mod calls;
mod environments;
pub(super) mod fixture;
mod holders;
mod hooks;
mod large_reads;
mod leases;
mod mounts;
mod pages;
mod pinned;
mod probes;
mod random;
mod request_ids;
mod scenarios;
mod timers;
mod traffic;
