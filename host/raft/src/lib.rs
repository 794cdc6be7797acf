//! Consensus: an acknowledged entry is on disk on a majority of members, and all members apply
//! entries in the same order.
//!
//! ```text
//! RaftHandle (client runtime) -> Proposer -> openraft -> LogStore -> LogWriter (fsync)
//!                             -> ReadIndex     |  ^
//!                                              v  |  Network / PeerService
//! RaftHandle <- apply thread <- StateMachine <-+  +--------------------------- peers
//! ```
//!
//! openraft and its supporting tasks run on a dedicated runtime. The log writer and the apply loop
//! each have a thread. [`ConsensusBuilder`] starts a member, [`Consensus`] controls it, and the
//! state machine is reached only through [`Apply`] and [`PeerHandler`].
//!
//! Only this crate uses openraft. The safety settings in [`config`] must not be changed.
//! The header of `config.rs` lists what Instar relies on in the pinned version.

pub mod awaited;
pub(crate) mod background;
pub mod builder;
pub mod clock;
pub(crate) mod config;
pub(crate) mod consensus;
pub(crate) mod disk_health;
mod disk_watchdog;
pub(crate) mod election;
pub mod error;
mod eviction;
pub mod handle;
pub mod history;
pub mod joining;
mod limits;
pub mod log;
pub mod membership;
mod operator_choice;
pub mod parsers;
pub mod peer_service;
mod placement;
pub(crate) mod proposal;
mod publish;
pub(crate) mod quorum_clock;
pub mod quorum_watch;
pub mod read;
pub mod reconfigure;
pub(crate) mod repair;
pub(crate) mod retention;
pub mod state_machine;
pub mod status;
mod status_updater;
pub mod temporary_file;
pub mod transport;
pub mod types;
pub(crate) mod waiters;

pub use builder::ConsensusBuilder;
pub use config::RaftOptions;
pub use consensus::Consensus;
pub use error::{ExitReason, MoveLeaderError, ProposeError, StartError};
pub use membership::{
    ChangePolicy, ChangeRejected, MemberRecord, MembershipChange, recorded_history,
    recorded_members, removed_members,
};
/// For tests that drive openraft directly.
#[cfg(feature = "testing")]
pub use openraft;
pub use peer_service::PeerListener;
pub use peer_service::{HandlerError, PeerHandler};
pub use reconfigure::changer::ChangeError;
pub use repair::{RepairError, StartRepair};
pub use state_machine::Apply;
pub use status::{
    ExitStatus, LeaderStatus, Leadership, LogIndices, MemberStatus, MembershipStatus, OutOfService,
    ServiceStatus,
};
pub use transport::client::LocalIdentity;
pub use transport::connector::PeerConnector;
