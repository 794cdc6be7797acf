//! Authentication of callers.

use bytes::Bytes;
use instar_apply::{Standby, TokenKey};
use instar_node::scheduler::Scheduler;
use instar_raft::clock::ClockReading;
use proto::instar::log::EndedToken;

use super::member::MemberBackend;
use crate::error::RequestError;

/// Identifies callers, checks their permissions, and decides when it is their turn.
pub trait IdentityBackend: MemberBackend {
    /// The member's scheduler, which all backends share.
    fn scheduler(&self) -> &Scheduler;

    /// Whether authentication is enabled in this member's state. Called for every watcher and
    /// keep-alive, so it must be cheap.
    fn is_authentication_on(&self) -> Result<bool, RequestError>;

    /// Runs a short query on this member's state synchronously, even if the member is out of
    /// service. Returns the response body.
    fn query_local(&self, request: &[u8]) -> Result<Bytes, RequestError>;

    /// Like [`Self::query_local`], but a fault is no reason to roll the state machine back.
    fn query_optional(&self, request: &[u8]) -> Result<Bytes, RequestError> {
        self.query_local(request)
    }

    /// The cluster's key for signing simple tokens. `None` until the first token is issued.
    fn token_key(&self) -> Result<Option<TokenKey>, RequestError>;

    /// The replicated time. Only differences are meaningful.
    fn clock(&self) -> ClockReading;

    /// The applied index of the latest view. Called for every message of a stream, so it must be cheap.
    fn latest_index(&self) -> u64;

    /// Changes whenever a user signs out.
    fn sign_out_count(&self) -> Result<u64, RequestError>;

    /// The tokens that a user has ended by signing out.
    fn ended_tokens(&self, user: &str) -> Result<Vec<EndedToken>, RequestError>;

    /// The state machine that a rollback would activate. `None` unless the active one is on
    /// probation.
    fn previous_machine(
        &self,
    ) -> impl Future<Output = Result<Option<Standby>, RequestError>> + Send;
}
