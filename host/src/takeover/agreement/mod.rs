//! Agreement on the state with which a cluster continues after etcd.
//!
//! Members that run Instar on etcd's data exchange their status (`exchange`). Each derives its next
//! step from the statuses that it sees (`election`), and copies the winner's state (`transfer`).
//! Raft starts only afterwards, from the same state on every member.

mod election;
mod exchange;
pub(super) mod transfer;

pub use self::election::{Step, next_step};
pub use self::exchange::{Exchange, RunningPeer};
pub use self::transfer::TransferError;
