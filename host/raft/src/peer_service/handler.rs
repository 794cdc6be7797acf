//! The trait through which consensus passes on peer requests for the state machine.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use proto::etcdserverpb::StatusResponse;
use proto::instar::peer as pb;

use crate::read::leadership_check::ReadState;

/// Why a handler could not respond. The peer receives it as `Unavailable`.
pub type HandlerError = Box<dyn std::error::Error + Send + Sync>;

/// Serves peer requests. Every caller has passed the identity check, except in `join_requirements`.
pub trait PeerHandler: Send + Sync + 'static {
    /// The state digests at those of `indices` that this member still has.
    fn digests(&self, indices: &[u64]) -> Vec<pb::Digest>;

    /// Runs a short query on the latest state. The read index has been applied.
    fn query(&self, query: &[u8]) -> Result<Bytes, HandlerError>;

    /// Runs a query that may read the whole state, once `applied_index` is applied.
    fn local_query(&self, query: Bytes, applied_index: u64) -> BoxFuture<'_, Option<Bytes>>;

    /// Renews or reads leases. Returns `None` if this member no longer leads in that term.
    fn lease_times(
        &self,
        requests: Vec<pb::LeaseAsk>,
        confirmed: ReadState,
    ) -> BoxFuture<'_, Option<pb::LeaseTimesResponse>>;

    /// What this binary supports.
    fn describe(&self) -> pb::DescribeResponse;

    /// The response to Maintenance.Status. `None` if this member is stopping.
    fn status(&self) -> BoxFuture<'_, Option<StatusResponse>>;

    /// This member's part of a response of the Load service. `None` if it is stopping.
    fn load(&self, request: pb::LoadRequest) -> BoxFuture<'_, Option<pb::LoadResponse>>;

    /// According to the latest state.
    fn is_authentication_on(&self) -> Result<bool, HandlerError>;

    /// What a new member must be able to run. Consensus adds the cluster ID and the members.
    fn join_requirements(&self) -> Result<pb::MembersResponse, HandlerError>;
}
