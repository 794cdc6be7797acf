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

pub(crate) mod builder;
pub(crate) mod clock;
pub(crate) mod config;
pub(crate) mod consensus;
pub(crate) mod disk_health;
pub(crate) mod election;
pub(crate) mod error;
pub(crate) mod handle;
pub(crate) mod join;
pub(crate) mod log;
pub(crate) mod membership;
pub(crate) mod peer_service;
pub(crate) mod proposal;
pub(crate) mod quorum_clock;
pub(crate) mod read;
pub(crate) mod reconfigure;
pub(crate) mod repair;
pub(crate) mod retention;
pub(crate) mod state_machine;
pub(crate) mod status;
pub(crate) mod temporary_file;
pub(crate) mod transport;
pub(crate) mod types;
pub(crate) mod waiters;

pub use builder::ConsensusBuilder;
pub use config::RaftOptions;
pub use consensus::Consensus;
pub use error::{ExitReason, MoveLeaderError, ProposeError, StartError};
pub use join::{JoinError, Joined, join, was_started_before};
pub use membership::{
    ChangePolicy, ChangeRefused, MemberRecord, MembershipChange, recorded_members, removed_members,
};
pub use peer_service::PeerListener;
pub use peer_service::{HandlerError, PeerHandler};
pub use reconfigure::changer::ChangeError;
pub use repair::{RepairError, StartRepair};
pub use state_machine::Apply;
pub use status::{Leadership, MemberStatus, OutOfService};
pub use transport::client::LocalIdentity;
pub use transport::connector::PeerConnector;
