//! The reasons for which a member refuses to start although its disk works. The messages of
//! [`JoinError`] begin with etcd's wording.

use instar_config::release::TooOld;
use instar_config::{Unresolved, Unsupported};
use thiserror::Error;

/// Why a member cannot join a running cluster.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum JoinError {
    #[error(
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from \
         the given URLs ({urls}: {reason}); --initial-cluster must list running members"
    )]
    Unreachable { urls: String, reason: String },
    #[error(
        "error validating peerURLs {running}: member count is unequal; --initial-cluster must \
         list all members of the cluster, including this one; add it first (etcdctl member add)"
    )]
    Count { running: String },
    #[error(
        "error validating peerURLs {running}: PeerURLs: no match found for existing member \
         ({id:x}, {urls}); --initial-cluster must list all members of the cluster with their \
         peer URLs"
    )]
    NoMatch { running: String, id: u64, urls: String },
    #[error(
        "too many learner members in cluster: it has {learners}, but --max-learners is {max}; \
         use the same value as the other members"
    )]
    TooManyLearners { learners: usize, max: u32 },
    #[error(
        "member {0:x} has already been bootstrapped, and its data is not in this data directory; remove it from the \
         cluster and add it as a new member"
    )]
    Bootstrapped(u64),
    #[error("error validating peerURLs: {0}; check the host names in --initial-cluster")]
    Unresolved(#[from] Unresolved),
    #[error(transparent)]
    Unsupported(#[from] Unsupported),
}

impl JoinError {
    /// Whether a peer that lags could be the cause. It may still list a removed member that had this
    /// member's URL.
    pub fn may_pass(&self) -> bool {
        matches!(self, Self::Count { .. } | Self::NoMatch { .. } | Self::Bootstrapped(_))
    }
}

/// Why a member may not use, replace or create its files.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Refused {
    #[error(
        "the member has been permanently removed from the cluster, and its data is unchanged. Stop \
         it for good; or, to add it again, move its data directory away"
    )]
    Removed,
    #[error(
        "a member has begun a new cluster by --force-new-cluster, and has permanently removed this \
         one. This member's data is unchanged, and may have writes that the new cluster lacks. To \
         keep the new cluster, move this member's data directory away and add it again. To keep \
         the old one, stop the forced member, move its data directory away, and start this member \
         again"
    )]
    RemovedByForce,
    #[error(
        "member {0:x} has this member's name and still answers; stop one of them, or change --name"
    )]
    StillAnswers(u64),
    #[error(
        "the data directory has member.set-aside, so this member has belonged to a cluster; start it \
         with --initial-cluster-state=existing or --auto-join. To found a new cluster, move those \
         files away"
    )]
    SetAside,
    #[error(
        "--force-new-cluster would begin a second cluster at the addresses of a running cluster; \
         remove the flag, or first stop the other members. If this member runs on a copy of a data \
         directory, give it its own --initial-advertise-peer-urls"
    )]
    ClusterRuns,
    #[error("{0}. Nothing was changed")]
    TooOld(#[from] TooOld),
}
