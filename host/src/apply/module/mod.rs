//! Modules: their life cycle, their part in applying entries, and their queries.
//!
//! ```text
//! batch > procedures > hooks > entry > draft
//! batch, query > active, permissions, timers > reader, commands, removal > kv_access, settings
//! ```

pub(crate) mod active;
pub(crate) mod batch;
pub(crate) mod commands;
mod draft;
mod entry;
mod hooks;
pub(crate) mod kv_access;
mod permissions;
mod procedures;
pub(crate) mod query;
pub(crate) mod reader;
pub(crate) mod removal;
pub(crate) mod settings;
pub(crate) mod timers;
