//! Modules: their life cycle, their part in applying entries, and their queries.
//!
//! ```text
//! batch > procedures > hooks > admit, react > changes > entry > draft
//! batch, query, validation > active, permissions, timers > reader, commands, removal > kv_access, settings
//! ```

pub(crate) mod active;
mod admit;
pub(crate) mod batch;
mod changes;
pub(crate) mod commands;
mod draft;
mod entry;
mod hooks;
pub(crate) mod kv_access;
mod permissions;
mod procedures;
pub(crate) mod query;
mod react;
pub(crate) mod reader;
pub(crate) mod removal;
pub(crate) mod settings;
pub(crate) mod timers;
pub(crate) mod validation;
