//! etcd's leases. Clients can keep alive, inspect and revoke those that a module grants.

use crate::error::{Code, Rejection};
use crate::host;

/// The reason why the host denied a grant or a revocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// The lease has a key outside the granted prefixes.
    NotGranted,
    /// The call has reached its limit on leases.
    TooMuch,
    /// `admit` and `query` cannot change leases, and `react` cannot revoke one.
    ReadOnly,
    NotFound,
}

impl From<Refusal> for Rejection {
    fn from(refusal: Refusal) -> Self {
        let (code, message) = match refusal {
            Refusal::NotGranted => (
                Code::PermissionDenied,
                "a key of the lease was not granted to the module: see `module activate --grant`",
            ),
            Refusal::TooMuch => {
                (Code::ResourceExhausted, "one call cannot grant or revoke so many leases")
            }
            Refusal::ReadOnly => (
                Code::Internal,
                "`admit` and `query` cannot change leases, and `react` cannot revoke one",
            ),
            Refusal::NotFound => (Code::NotFound, "etcdserver: requested lease not found"),
        };
        Rejection::new(code, message)
    }
}

/// Grants a lease and returns its ID, for [`kv::put_with_lease`](crate::kv::put_with_lease). The
/// lease lasts at least as long as the cluster's minimum TTL.
pub fn grant(ttl_seconds: u32) -> Result<i64, Refusal> {
    host::grant_lease(ttl_seconds)
}

/// Revokes a lease after the call's other writes. Its keys are deleted in a revision of their own.
pub fn revoke(id: i64) -> Result<(), Refusal> {
    host::revoke_lease(id)
}
