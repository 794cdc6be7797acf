//! The part of `host/src/runtime` that decodes and validates a state machine's output.

#[path = "../../../../host/src/runtime/machine/codec.rs"]
pub mod codec;
#[path = "../../../../host/src/runtime/error.rs"]
mod error;
#[path = "../../../../host/src/runtime/machine/outcome.rs"]
pub mod outcome;
#[path = "../../../../host/src/runtime/types.rs"]
mod types;

pub use error::{Fault, Rejection};
pub use types::{Description, Entry, Outcome, RowRef};
