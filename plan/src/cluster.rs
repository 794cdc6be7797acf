//! The library's only way to a cluster.

use prost::Message;
use proto::instar::v1::{PlanLimits, PlanLimitsRequest};

/// One user's access to a cluster of Instar or etcd.
pub trait Cluster {
    /// Makes a call such as `/etcdserverpb.KV/Range`. It may repeat the call, because no call of this library has an
    /// effect twice.
    fn call<Request: Message + Clone + 'static, Response: Message + Default + 'static>(
        &self,
        method: &'static str,
        request: Request,
    ) -> impl Future<Output = Result<Response, CallError>>;
}

/// The errors of a call that this library tells apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    Unimplemented,
    PermissionDenied,
    TooManyOperations,
    /// The request or its response.
    TooLarge,
    /// A quota or a disk has no room.
    NoRoom,
    /// The server only checks puts under a mount in this way if it lacks the Plans service.
    UnderMount,
    Other,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct CallError {
    /// `None` if the server has not judged the request. A write may then have taken effect.
    pub refusal: Option<Refusal>,
    /// The gRPC code, if it is known.
    pub code: Option<u32>,
    pub message: String,
    /// What the user can do, or nothing.
    pub advice: String,
}

impl CallError {
    pub fn is(&self, refusal: Refusal) -> bool {
        self.refusal == Some(refusal)
    }
}

pub(crate) const RANGE: &str = "/etcdserverpb.KV/Range";
pub(crate) const TXN: &str = "/etcdserverpb.KV/Txn";
pub(crate) const TIME_TO_LIVE: &str = "/etcdserverpb.Lease/LeaseTimeToLive";
pub(crate) const STATUS: &str = "/etcdserverpb.Maintenance/Status";
pub(crate) const PREVIEW: &str = "/instar.v1.Module/Preview";
pub(crate) const LIMITS: &str = "/instar.v1.Plans/Limits";
pub(crate) const CHECK: &str = "/instar.v1.Plans/Check";
pub(crate) const APPLY: &str = "/instar.v1.Plans/Apply";

/// Returns `None` if the server lacks the method.
pub(crate) fn if_served<T>(result: Result<T, CallError>) -> Result<Option<T>, CallError> {
    match result {
        Err(error) if error.is(Refusal::Unimplemented) => Ok(None),
        result => result.map(Some),
    }
}

/// Returns `None` if the server has only etcd's transactions.
pub async fn limits(cluster: &impl Cluster) -> Result<Option<PlanLimits>, CallError> {
    if_served(cluster.call(LIMITS, PlanLimitsRequest {}).await)
}
