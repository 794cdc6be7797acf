//! Authentication of callers.

use bytes::Bytes;
use instar_apply::{Standby, TokenKey};
use instar_node::scheduler::Scheduler;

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

    /// Approximate cluster time in milliseconds. Only differences are meaningful.
    fn time_ms(&self) -> u64;

    /// The state machine that a rollback would activate. `None` unless the active one is on
    /// probation.
    fn previous_machine(
        &self,
    ) -> impl Future<Output = Result<Option<Standby>, RequestError>> + Send;
}
