//! Modules: their life cycle, their part in applying entries, and their queries.
//!
//! A module's *slot* is its row in the host table, with its version, settings, failure count and *grants*: the key
//! prefixes that it may access. A *mount* is a prefix under which puts and gets call the module. The *machine* is
//! the state machine. In the diagram, `a > b` means that `a` may use `b`, but not the reverse.
//!
//! ```text
//! batch > mounted > procedures > alarms, hooks > admit, react > changes, leases > entry > draft
//! dry_run, preview > batch, contents, live_query, rows, validation > activation, query, waiters
//!     > active, former_mounts, permissions > conventions, missed, request_ids > timers
//!     > reader, commands, removal > kv_access, settings > mounts, read_set, target, versions, wait
//! ```
//!
//! Modules of interface version 1:
//!
//! - They are components, and have the limits of one.
//! - All version 1 modules share 40 million units of fuel per entry, and a range read also pays for the keys beyond its
//!   limit.
//! - Running out of that fuel is not a module's failure if earlier modules had used more than half. The request is
//!   still rejected, or under the policy `ignore` proceeds without that module. At the expiry of a lease, the remaining
//!   modules miss the expiry too.
//! - While a version 1 module has `react`, leases that expire together reach every module in one call, and pages have
//!   100 keys.
//! - While a version 1 module is enabled, each entry that involves any module is applied alone instead of in a batch.

pub(crate) mod activation;
pub(crate) mod active;
mod admit;
mod alarms;
pub(crate) mod batch;
mod changes;
pub mod commands;
pub(crate) mod contents;
mod conventions;
mod draft;
pub(crate) mod dry_run;
mod entry;
pub(crate) mod former_mounts;
mod hooks;
pub(crate) mod kv_access;
mod leases;
pub(crate) mod live_query;
pub(crate) mod missed;
pub(crate) mod mounted;
pub(crate) mod mounts;
mod permissions;
pub(crate) mod preview;
mod procedures;
pub(crate) mod query;
mod react;
pub(crate) mod read_set;
pub(crate) mod reader;
pub mod removal;
pub(crate) mod request_ids;
pub(crate) mod rows;
pub(crate) mod settings;
pub(crate) mod target;
pub(crate) mod tenant_rows;
pub mod timers;
mod touched;
pub(crate) mod validation;
pub(crate) mod versions;
pub(crate) mod wait;
pub(crate) mod waiters;
