//! The services whose data is in the state machine: KV, Browse, Lease and Auth.

use bytes::Bytes;
use instar_node::scheduler::{Slot, Unsent, Work};
use instar_runtime::Admission;
use proto::instar::log::SignOut;

use super::identity::IdentityBackend;
use crate::error::RequestError;

/// Passes requests, which are `instar.kv.Request` messages, to the state machine.
pub trait KvBackend: IdentityBackend {
    /// Decides how to route a request, or rejects it. Must not block.
    fn admit(&self, request: &[u8]) -> Result<Admission, RequestError>;

    /// Replicates a request through the Raft log and applies it. A client's request has a `slot`,
    /// whose queue time counts towards the timeout. If the request also reads much, those reads
    /// then wait for their turn among that client's large reads.
    fn propose(
        &self,
        request: Bytes,
        slot: Option<Slot>,
    ) -> impl Future<Output = Result<WriteResponse, RequestError>> + Send;

    /// Serves a read of few rows from this member's state. For a linearizable read, the caller has
    /// already awaited `read_index`. It should complete on the first poll.
    fn query(
        &self,
        request: Bytes,
    ) -> impl Future<Output = Result<ReadResponse, RequestError>> + Send;

    /// Like `query`, for a read that may touch many rows. It runs where it blocks no other call.
    /// It is deferred if it outgrows its slot, and the scheduler has no room for a larger read.
    fn query_range(
        &self,
        request: Bytes,
        slot: Slot,
    ) -> impl Future<Output = Result<RangeOutcome, RequestError>> + Send;

    /// Waits while compacted rows, or history that `--early-compaction` drops, leave no room in the quota for
    /// `bytes` more. It waits at most for a request's timeout. Returns whether there was room.
    fn wait_for_removals(
        &self,
        bytes: u64,
    ) -> impl Future<Output = Result<bool, RequestError>> + Send;

    /// Waits until the compaction up to `revision` is physically complete on this member.
    fn compacted(&self, revision: i64) -> impl Future<Output = Result<(), RequestError>> + Send;
}

/// For the Browse service.
pub trait BrowseBackend: IdentityBackend {
    /// Runs `work` on a query thread. All queries that it makes read one view of this member's
    /// state.
    fn query_many<T: Send + 'static>(
        &self,
        priority: Priority,
        slot: Slot,
        work: impl FnOnce(&mut Query<'_>) -> Result<T, RequestError> + Send + 'static,
    ) -> impl Future<Output = Result<T, RequestError>> + Send;
}

/// For the Lease service.
pub trait LeaseBackend: KvBackend {
    /// Renews a lease on the leader. Returns its new TTL in seconds, or `None` if the lease does
    /// not exist.
    fn renew_lease(
        &self,
        id: i64,
    ) -> impl Future<Output = Result<Option<i64>, RequestError>> + Send;

    /// Returns a lease's remaining TTL in seconds according to the leader, or `None` if the lease
    /// does not exist. Also catches this member up with the leader's state.
    fn lease_remaining(
        &self,
        id: i64,
    ) -> impl Future<Output = Result<Option<i64>, RequestError>> + Send;
}

/// For the Auth service.
pub trait AuthBackend: KvBackend {
    /// Proposes a `token_key` and waits until one exists. Another member's proposal may win.
    fn make_token_key(&self) -> impl Future<Output = Result<(), RequestError>> + Send;

    /// Ends a token on all members.
    fn sign_out(&self, command: SignOut) -> impl Future<Output = Result<(), RequestError>> + Send;

    /// Rejects a request to enable authentication if an automatic rollback could disable it again.
    fn check_auth_survives_rollback(&self) -> Result<(), RequestError>;
}

/// The response to an applied proposal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteResponse {
    pub revision: u64,
    /// The response message without its header.
    pub body: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadResponse {
    pub revision: u64,
    /// The response message without its header.
    pub body: Bytes,
    /// The query for the next message of a stream.
    pub next: Option<Bytes>,
}

/// How a read of many rows has ended.
pub enum RangeOutcome {
    Served(ReadResponse, Unsent),
    /// It must be repeated with a slot for this work.
    Deferred(Work),
}

/// Serves an `instar.kv.Request` that only reads.
pub type Query<'a> = dyn FnMut(&[u8]) -> Result<ReadResponse, RequestError> + 'a;

/// The threads that `BrowseBackend::query_many` uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    /// Those of range reads.
    Normal,
    /// Separate threads, which get little CPU time while other threads need it.
    Low,
}
