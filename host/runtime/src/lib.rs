//! The WebAssembly runtime: runs state machines and modules, the components that implement the
//! interfaces in `wit/`.
//!
//! This is the only crate that uses wasmtime. It owns the engines, the compiled components and the
//! warm instances, but no cluster state. Everything that a guest returns is validated here before
//! it is stored.
//!
//! - A guest failure ([`Fault`]) is the same on every replica and becomes a rejection.
//! - A failure of this member ([`LocalFailure`]) never becomes a response.
//! - An entry's outcome depends neither on its batch nor on the age of the instance.
//!
//! The runtime never commits or proposes, and treats requests and rows as opaque bytes.
//!
//! ```text
//! registry > loader > machine | module > sandbox > engine > types > error
//! ```

mod engine;
mod error;
mod events;
mod limits;
mod loader;
mod machine;
mod module;
pub mod parsers;
mod registry;
mod response_memory;
mod sandbox;
#[cfg(test)]
mod tests;
mod types;

pub use engine::built_in::{BuiltInCode, PrecompileError};
pub use engine::fuel::{Budget, Budgets, PER_KEY_READ, PER_ROW_READ};
pub use engine::host_check::{HostError, check_host};
pub use error::{
    ApplyError, CallError, Fault, LocalFailure, OUT_OF_FUEL, QueryError, Rejection, RuntimeError,
    StepError,
};
pub use events::{Events, RowRef};
pub use limits::EVENTS_CLAIM_FREE_BYTES;
pub use loader::Runtime;
pub use machine::Machine;
pub use machine::apply::{Applied, ReusableInstance};
pub use machine::query::Querier;
pub use machine::steps::{AfterStep, Migrated, MigrationStep};
pub use module::{
    Access, Actor, Configured, Export, Finished, Hook, Hooks, KeyValue, Line, Module,
    ModuleDescription, Moment, Operation, Page, Read, Reply, StateReader, Telemetry, Timer,
    TouchedKey, Usage, WAIT_MARK, Written, split_path,
};
pub use registry::{ActiveQuerier, ComponentRegistry};
pub use response_memory::{Claim, ResponseMemory, Shortage};
pub use types::{Admission, Cost, Description, Entry, Outcome, PinnedView, QueryResponse, Route};

/// The built-in KV state machine.
pub const BUILT_IN: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/machine.wasm"));
/// The version that [`BUILT_IN`] reports, known without compiling it. A test compares the two.
pub const BUILT_IN_VERSION: &str = instar_config::machine_library::NEWEST;
