//! The server side of the web console, under `/ui/` on the client ports. The pages in `web/` are
//! static files, and get their data from these endpoints:
//!
//! | Path under `/ui/` | Method | Module |
//! |---|---|---|
//! | any file of `web/`, `library/<name>.wasm` | GET | `files` |
//! | `api/<package.Service>/<Method>` | POST | `methods` |
//! | `api/session`, `api/library` | POST | `console` |
//! | `api/metrics` | GET | `console` |
//! | `api/findings` | POST | `findings` |
//! | `api/backup` | POST | `backup` |
//! | `api/plan`, `api/export` | POST | `plans` |
//! | `api/format`, `api/diff` | POST | `format` and `diff`, which `tools` runs |
//!
//! - The console has no privileges and stores nothing. It reaches the cluster only through
//!   [`Member`], with the caller's credentials.
//! - Every request passes `guard` first, and every response gets its headers.

mod backup;
mod console;
mod diff;
mod error;
mod files;
mod findings;
mod format;
mod guard;
mod limits;
mod member;
mod message;
mod methods;
mod plans;
mod remote;
#[cfg(test)]
mod tests;
mod tools;

pub use console::{Connection, Console, Settings, is_same_origin, not_served};
pub use files::File;
pub use guard::{authority, is_own_origin, unknown_host};
pub use member::{CallError, Member, Messages};
pub use message::Body;
