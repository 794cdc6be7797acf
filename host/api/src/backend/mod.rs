//! Everything that the API needs from the rest of the server, as one trait per service.
//!
//! A service is generic over the trait that it uses. Only the code that routes a call to any
//! service takes the whole [`Backend`].
//!
//! - Each client runtime (a single thread) has its own backend, and calls it only on that runtime.
//! - A cancelled call drops its future. That must be safe at any point, and leaves the outcome of a
//!   proposal unknown.
//! - The backend enforces timeouts: no future of a request may stay pending forever.

mod cluster;
mod components;
mod identity;
mod kv;
mod load;
mod member;
mod watch;

use std::sync::Arc;

pub use cluster::{BackupStream, ClusterBackend, MaintenanceBackend, PeerStatus};
pub use components::{AdminBackend, ProcedureBackend};
pub use identity::IdentityBackend;
pub use kv::{
    AuthBackend, BrowseBackend, KvBackend, LeaseBackend, Priority, Query, RangeOutcome,
    ReadResponse, WriteResponse,
};
pub use load::LoadBackend;
pub use member::{
    MemberBackend, MemberRecord, MetricsBackend, NodeStatus, RaftStatus, StatusBackend,
};
pub use watch::WatchBackend;

pub use crate::error::RequestError;

/// Serves all services.
pub trait Backend:
    AdminBackend
    + AuthBackend
    + BrowseBackend
    + ClusterBackend
    + LeaseBackend
    + LoadBackend
    + MaintenanceBackend
    + MetricsBackend
    + ProcedureBackend
    + WatchBackend
{
    /// Runs on this backend's runtime for as long as it serves clients. Delivers batches of
    /// responses from other threads to the waiting calls.
    fn run(self: Arc<Self>) -> impl Future<Output = ()> + Send;
}
