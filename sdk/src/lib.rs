//! SDK for Instar modules: your own code, run on every member inside the store's transactions.
//!
//! A module implements [`Module`] for a type, names that type in [`export!`], and is built as a
//! `cdylib` for `wasm32-unknown-unknown`. It implements only the hooks that it needs:
//!
//! - [`Module::init`]: validates the operator's configuration, and stores what it computes from it
//!   in a [`Config`].
//! - [`Module::call`]: procedures that clients call. A call's writes are atomic, in one revision.
//!   It can make its client [`Wait`].
//! - [`Module::query`]: read-only procedures, which run on one member and return [`Page`]s.
//! - [`Module::admit`]: inspects client writes under the module's prefixes, and may reject them or
//!   [`warn`] about them.
//! - [`Module::react`]: receives the changes under those prefixes, and may add writes to the same
//!   revision.
//! - [`Module::on_timer`]: handles the timers that the module has set with [`timer`].
//! - [`Module::ON_ACTIVATE`]: migrates the module's rows when a new version is activated.
//!
//! A module must be deterministic, because every member runs it independently: it may depend only
//! on its arguments and on what it reads through [`kv`], [`store`] and [`context`]. Every call
//! starts from the memory that `init` left, and only its writes outlive it.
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
mod config;
pub mod context;
mod error;
pub mod kv;
pub mod lease;
pub mod log;
mod module;
mod paging;
mod reserved;
pub mod store;
#[cfg(not(target_arch = "wasm32"))]
pub mod testing;
pub mod timer;
mod wait;
mod warnings;

#[cfg(target_arch = "wasm32")]
use component::imports as host;
pub use config::{Config, ConfigError};
pub use error::{Code, Rejection};
pub use module::{
    ActivationStep, Event, Module, Moment, Operation, Page, Procedure, Served, json, parse_json,
    split_path,
};
#[cfg(not(target_arch = "wasm32"))]
use testing::imports as host;
pub use wait::Wait;
pub use warnings::warn;
