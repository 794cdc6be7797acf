//! SDK for Instar modules: your own code, run on every member inside the store's transactions.
//!
//! A module implements [`Module`] for a type, names that type in [`export!`], and is built as a
//! `cdylib` for `wasm32-unknown-unknown`. It implements only the hooks that it needs:
//!
//! - [`Module::call`]: procedures that clients call. A call's writes are atomic, in one revision.
//! - [`Module::admit`]: inspects client writes under the module's prefixes, and may reject them.
//! - [`Module::react`]: receives the changes under those prefixes, and may add writes to the same
//!   revision.
//!
//! A module must be deterministic, because every member runs it independently: it may depend only
//! on its arguments and on what it reads through [`kv`] and [`store`]. There is no clock (see
//! [`Moment::time_ms`]) and no randomness, and only writes outlive a call.
//!
//! On native targets the same functions run against an in-memory host ([`testing::Host`]), so a
//! module is tested with `cargo test`. `instarctl module test` also runs each call on the real
//! engine.

// The generated glue refers to this crate by name, also from inside it.
#[cfg(target_arch = "wasm32")]
extern crate self as instar_sdk;

#[cfg(target_arch = "wasm32")]
#[doc(hidden)]
pub mod component;
mod error;
pub mod kv;
pub mod log;
mod module;
pub mod store;
#[cfg(not(target_arch = "wasm32"))]
pub mod testing;

pub use error::{Code, Rejection};
pub use module::{Event, Module, Moment, Operation, Served, json};
