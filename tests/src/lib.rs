//! The end-to-end test harness. The product does not depend on this crate.
//!
//! - `case`: runs the cases in `tests/e2e`, each in its own scratch directory.
//! - `skip`: skips a case that cannot run here.
//! - `cluster`: starts real server processes: Instar, or etcd as built by `etcd`.
//! - `client`, `watching`, `ctl`: talk to those servers.
//! - `certificates`: generates what they need for TLS.
//! - `wait`: polls for a condition.
//! - `differential`: sends the same requests to both servers and compares the responses.
//! - `load`, `check`: record the operations of concurrent clients and check them.
//! - `guests`, `guests_ts`: build the test modules that are written in Go and TypeScript.
//! - `tidy`: checks the source tree.

pub mod cargo;
pub mod case;
pub mod certificates;
pub mod check;
pub mod client;
pub mod cluster;
pub mod condition;
pub mod ctl;
pub mod differential;
pub mod etcd;
pub mod load;
pub mod skip;
#[cfg(test)]
mod tidy;
pub mod volume;
pub mod wait;
pub mod watching;

pub use modules::{guests, guests_ts};
