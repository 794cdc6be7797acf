//! Reads and changes the quota and the retention of the whole cluster.

use proto::instar::log::host_command::Kind;
use proto::instar::v1 as pb;

use super::Admin;
use super::shared::Shared;
use super::support::{FAILED_PRECONDITION, INVALID_ARGUMENT, propose, reject};
use crate::error::RequestError;

/// A smaller quota is a number whose unit was forgotten.
const MIN_QUOTA_BYTES: i64 = 1 << 20;

pub fn get(shared: &Shared) -> pb::LimitsResponse {
    shared.node.reload_limits();
    shared.node.limits.describe()
}

pub async fn set(
    Admin { shared, handle }: Admin<'_>,
    request: pb::SetLimitsRequest,
) -> Result<pb::LimitsResponse, RequestError> {
    if !shared.is_upgrade_finalised()? {
        let message = "until the upgrade is finalised, only the members' flags set these limits";
        return Err(reject(FAILED_PRECONDITION, message));
    }
    let pb::ClusterLimits { quota_bytes, retention } = request.changes.unwrap_or_default();
    if retention.is_some_and(|it| it.revisions < 0 || it.revisions > 0 && it.period_ns > 0) {
        return Err(reject(
            INVALID_ARGUMENT,
            "a retention is either a duration or a number of revisions",
        ));
    }
    if quota_bytes.is_some_and(|bytes| (0..MIN_QUOTA_BYTES).contains(&bytes)) {
        return Err(reject(INVALID_ARGUMENT, "the quota must be at least 1 MiB"));
    }
    let own = get(shared);
    let from_flags = own.flags.and_then(|it| it.quota_bytes).filter(|_| request.resets_quota);
    let in_use_bytes = shared.views.latest().size().in_use_bytes();
    if let Some(Ok(bytes)) = quota_bytes.or(from_flags).map(u64::try_from)
        && bytes <= in_use_bytes
    {
        let message = format!(
            "a quota of {bytes} bytes would stop all writes, because {in_use_bytes} bytes are in use: \
             choose a larger one, or compact first"
        );
        return Err(reject(FAILED_PRECONDITION, message));
    }
    propose(handle, Kind::SetLimits(request)).await?;
    Ok(get(shared))
}
