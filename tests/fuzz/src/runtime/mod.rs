//! The parts of `host/src/runtime` that read what guests supply, compiled a second time as in
//! `host`. Their visibility requires this module to be at the crate's root.

#![allow(dead_code, unused_imports, reason = "the targets use only the parsers in these files")]

#[path = "../../../../host/src/runtime/machine/codec.rs"]
pub mod codec;
mod engine;
#[path = "../../../../host/src/runtime/error.rs"]
mod error;
pub mod module;
#[path = "../../../../host/src/runtime/machine/outcome.rs"]
pub mod outcome;
#[path = "../../../../host/src/runtime/sandbox/mod.rs"]
mod sandbox;
#[path = "../../../../host/src/runtime/types.rs"]
mod types;

use engine::fuel::Budget;
pub use error::{CallError, Fault, LocalFailure, QueryError, Rejection, RuntimeError};
pub use types::{Description, Entry, Outcome, RowRef};
