//! Consensus: what is acknowledged is in the log of a majority, on disk, and applied in the same order everywhere.
//!
//! ```text
//! Shard (client runtime) -> Proposer -> openraft -> LogStore -> log thread (fsync)
//!                        -> ReadIndex     |  ^
//!                                         v  |  Network / PeerService
//! Shard <- apply thread <- StateMachine <-+  +--------------------------- peers
//! ```
//!
//! openraft and everything around it run on a runtime of their own (`Node`); the log and the applying have a thread
//! each. Only this module names openraft, and of its settings those in `node` that keep data safe are not to be
//! changed by anyone.

mod acknowledgements;
mod apply;
mod arrivals;
mod attention;
mod authentication;
mod by_host;
mod change_messages;
mod clock;
mod confirmer;
mod defragmentation;
mod dialling;
mod dialogues;
mod digests;
mod disk_health;
mod echoes;
mod election_timer;
mod elections;
mod environment;
mod execution;
mod feed;
mod flushes;
mod force_new_cluster;
mod gathering;
mod heartbeats;
mod integrity;
mod join;
mod leader;
mod lease_rounds;
mod local_queries;
mod log_pace;
mod log_sizes;
mod log_store;
mod log_thread;
mod machine_commands;
mod machine_keeper;
#[cfg(test)]
mod machine_tests;
mod membership;
mod membership_keeper;
mod migration;
mod module_commands;
mod module_execution;
mod module_keeper;
mod module_removal;
mod module_requests;
mod network;
mod node;
mod observer;
mod operations;
mod parked;
mod peer_service;
mod peer_state;
mod probation;
mod progress;
mod proposer;
mod quorum_clock;
mod read_index;
mod repair;
mod replay;
mod restored;
mod retention;
mod running;
mod schema;
mod shadow;
mod shadow_comparison;
mod shard;
mod snapshot_stream;
mod stalled;
mod standby;
mod state_machine;
mod superseded;
#[cfg(test)]
mod tests;
mod thrift;
mod transfer_report;
mod types;
mod upgrade;
mod upkeep;
mod waiters;
mod watch_event;
mod wiring;

pub use attention::Attention;
pub use authentication::{
    TOKEN_KEY as TOKEN_KEY_ROW, TokenKey, is_enabled as is_authentication_enabled,
    is_known_everywhere as is_authentication_known, is_known_to as knows_authentication, token_key,
};
pub use by_host::{by_host, mark as host_mark};
pub use dialling::Dialler;
pub use digests::Verdict;
pub use environment::{command as settle_command, of as environment_of};
pub use feed::{EventBatch, EventFeed};
pub use join::{JoinError, Joined, join, was_started_before};
pub use lease_rounds::{LeaseAnswer, LeaseAsk, LeaseRound, LeaseTime, LeaseTimes, PeerLeaseRound};
pub use local_queries::LocalQueries;
pub use machine_commands::{
    MachineDigest, SLOTS as SLOTS_ROW, TABLE as HOST_TABLE, blobs, component,
    name_of as machine_name, readiness, slots, with_host_tables,
};
pub use membership::{
    ChangePolicy, ChangeRefused, MemberRecord, MembershipChange, recorded_members, removed_members,
};
pub use membership_keeper::ChangeError;
pub use module_commands::{is_disabled_by_failures, module_slots, row_prefix};
pub use module_requests::MachineKeys;
pub use network::OwnIdentity;
pub use node::{Ended, MoveLeaderError, Node, NodeOptions, StartError};
pub use observer::Observer;
pub use operations::answered as count_answered;
pub use peer_service::PeerListener;
pub use progress::{Leadership, OutOfService, Progress};
pub use repair::{RepairError, StartRepair};
pub use restored::{Restored, begin_restored};
pub use running::{Replica, as_activated};
pub use schema::{check_rehearsed, check_successor};
pub use shadow::{Rehearsal, ShadowRefused};
pub use shard::Shard;
pub use standby::Standby;
pub use upgrade::{label as member_label, upload_disagreement};
pub use watch_event::WatchEvent;

/// Why a request got no answer of the machine.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// Nothing was proposed; to be tried again later.
    #[error("too many requests are under way")]
    TooManyRequests,
    /// No log took the command in as long as somebody waited for it. It was not applied, and never will be.
    #[error("the request could not be proposed in time")]
    NotProposed,
    /// No answer in time. A command may still be applied.
    #[error("the request timed out")]
    TimedOut,
    /// The leader was lost after it took the command in. It may or may not be applied.
    #[error("the leader was lost with the request under way")]
    LeaderLost,
    /// The connection to the leader broke with the command under way. It may or may not be applied.
    #[error("the connection to the leader was lost with the request under way")]
    ConnectionLost,
    /// The command was meant for one term, and that is over, or its leader could not take the command in when it came.
    /// It was not applied, and never will be.
    #[error("the term of the command is over")]
    TermOver,
    /// This member applies nothing. A command may still be applied by the others.
    #[error(transparent)]
    OutOfService(#[from] OutOfService),
    /// Nothing was proposed; another member may serve the request.
    #[error("{0}")]
    DiskStalled(std::sync::Arc<String>),
    /// This member is stopping.
    #[error("this member is stopping")]
    Stopped,
}
