//! What state machines and modules share: instances, per-call limits, and fuel accounting.

pub(crate) mod abi;
mod call_state;
mod imports;
mod instance;

pub(crate) use call_state::{Abort, CallState, StoreData};
pub(crate) use imports::{Metered, charge, or_abort, spend};
pub(crate) use instance::{Instance, classify_trap};
