//! Runs state machines: components that follow the contract in `wit/`.
//!
//! The only module that names wasmtime. It owns the engine, the compiled machines and the warm instances that answer
//! queries; it owns no state of a cluster. What a machine returns is checked here, before anything is stored.
//!
//! - A failure of the machine ([`Fault`]) is the same on every replica and becomes an answer, a rejection.
//! - A failure of this member ([`LocalFailure`]) never becomes an answer.
//! - What an entry gives does not depend on the batch that it is applied in, nor on how old an instance is.
//!
//! It must not commit, propose, or know what a machine's bytes mean.

#![cfg_attr(feature = "native-guest", allow(dead_code, reason = "the component is not run"))]

mod engine;
mod error;
mod machine;
mod module;
mod registry;
#[cfg(test)]
mod tests;
mod types;

pub use engine::fuel::{Budget, Budgets};
pub use error::{
    ApplyError, CallError, Fault, LocalFailure, OUT_OF_FUEL, QueryError, RuntimeError, StepError,
};
pub use machine::apply::ReusableInstance;
#[cfg(feature = "native-guest")]
pub use machine::native::{Machine, Querier, Runtime};
#[cfg(not(feature = "native-guest"))]
pub use machine::query::Querier;
pub use machine::steps::{Commit, DryRun, Migrated};
#[cfg(not(feature = "native-guest"))]
pub use machine::{Machine, Runtime};
pub use module::{
    Access, Export, Hooks, KeyValue, Keys, Line, Module, ModuleDescription, Moment, Operation,
    Page, Telemetry, TouchedKey, Usage, Written,
};
pub use registry::{ActiveQuerier, ComponentRegistry};
pub use types::{
    Admission, Applied, Cost, Description, Entry, Outcome, QueryResponse, Rejection, Route, RowRef,
};

/// The KV machine, as built with this host.
pub const BUILT_IN: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/machine.wasm"));
