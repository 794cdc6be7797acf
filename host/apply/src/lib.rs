//! Applies committed log entries to the replicated state, on one thread.
//!
//! ```text
//! thread -> applier -> dispatch -> machine/        the state machine, probation, migration
//!              |                -> module/         extension modules
//!              |                -> host_commands   uploads, activation, rollback, removal
//!              +-> commit -> events/, digests, observers, waiting clients
//! ```
//!
//! Executing an entry only reads the state and returns an `Execution`. The `Applier` alone commits
//! it. The result of an entry depends only on the log, so it is the same on every member.

pub mod active;
mod applier;
pub mod auth_state;
mod change_log;
mod cluster_limits;
pub mod command;
mod compile;
pub mod component_gc;
mod deferred_reads;
pub mod digests;
mod dispatch;
pub mod entries;
pub(crate) mod events;
mod execution;
pub mod failure;
mod fields;
pub mod handles;
pub mod host_commands;
pub mod host_table;
pub mod internal_request;
mod limits;
pub mod machine;
mod membership;
pub mod module;
mod observer;
mod operation_metrics;
mod replay;
pub mod revision_times;
mod sign_outs;
mod skip_revisions;
pub mod stall;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod thread;
mod uploads;

pub use active::RecoveredState;
pub use applier::{Applier, ApplyOutputs, RaftLinks};
pub use auth_state::{
    TokenKey, is_enabled as is_authentication_enabled,
    is_known_everywhere as is_authentication_known, is_known_to as knows_authentication, token_key,
};
pub use cluster_limits::cluster_limits;
pub use deferred_reads::complete_response;
pub use digests::DigestComparison;
pub use events::event::{REVISION_KEY_BYTES, WatchEvent};
pub use events::feed::{EventBatch, EventFeed, KEYS as KEY_TABLE};
pub use events::intervals::{End, Intervals};
pub use events::prefix_filter::PrefixFilter;
pub use events::previous::previous_value;
pub use fields::Fields;
pub use handles::Handle;
pub use host_table::{MachineDigest, blobs, component, readiness, slots};
pub use internal_request::{internal_identity, internal_request};
pub use machine::environment::{command as settle_command, of as environment_of};
pub use machine::load::as_activated;
pub use machine::schema::{check_dry_runs, check_successor};
pub use machine::shadow::{ShadowRejected, ShadowRun};
pub use machine::standby::Standby;
pub use module::activation::{HookState, hook_state};
pub use module::commands::{is_disabled_by_failures, module_slots, row_prefix};
pub use module::contents::measure_module;
pub use module::dry_run::try_writes;
pub use module::live_query::{Evaluation, LiveQuery, LiveResult, evaluate_live_query};
pub use module::mounted::call_result;
pub use module::mounts::{Mount, Mounts, Via};
pub use module::preview::preview_reactions;
pub use module::query::{ModuleQuery, query_module, would_wait};
pub use module::read_set::ReadSet;
pub use module::reader::{MachineReader, Origin, ReadMode, SharedQuerier};
pub use module::request_ids::{Fingerprint, fingerprint};
pub use module::rows::module_rows;
pub use module::target::{ID_MARK, Target};
pub use module::tenant_rows::{TENANT_ROWS_FULL, tenant_bytes};
pub use module::validation::{Checked, NewSettings, check_module_settings};
pub use module::versions::{check_settings_version, settings_version};
pub use module::wait::Wait;
pub use module::waiters::{Subscription, SubscriptionState, Waiters};
pub use observer::Observer;
pub use operation_metrics::count_query;
pub use replay::Replay;
pub use sign_outs::{ended_tokens, sign_out_count};
pub use thread::ApplyThread;
