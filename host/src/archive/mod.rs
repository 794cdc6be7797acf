//! The server's side of the continuous archive. `instar-archive` has the format and the store.
//!
//! `upload/` runs in a member, and `replay/` in a process of its own, for `instarctl archive`.

mod replay;
mod upload;

pub use replay::{ReplayError, replay_archive, run_archive_job};
pub use upload::SettingsError;
pub(crate) use upload::{Archive, Progress, Source};
