//! The markers that `migrate` stores in the new cluster. The *promotion record* says that the cluster is
//! promoted. The *rest record* says that the replay is idle, and at which revision. The *ending record* says
//! whether a promotion must skip revisions. The *incomplete record* says that modules or tenants would stay behind.
//! The *copy record* says that `migrate` has written to the cluster, which is not promoted yet.
//!
//! Each record is a lease without keys, because etcd also stores those durably, and they change no key, no revision
//! and no HashKV. A record's lease ID ends with part of its cluster's ID, so a record that a snapshot carries into
//! another cluster is ignored there.
//!
//! Invariants:
//! - A cluster's own promotion is never revoked.
//! - While a rest record exists, `migrate` writes no revision. A client therefore wrote any later revision.
//!
//! The low 24 bits of a record's lease ID are those of the cluster's ID. A record with other low bits is revoked. Each
//! item gives the high 40 bits of the ID and the granted TTL in seconds, and then the meaning.
//!
//! - `0x70726f6d6f`, with the TTL 3,153,600,000: the cluster is promoted.
//! - `0x70726f6d6e`, with the TTL 3,153,600,000 plus the revision modulo 2^30: `migrate` has copied everything up to
//!   that revision, and has no write in flight. `migrate` revokes this lease before it writes the next revision.
//! - `0x70726f6d6d`, with the TTL 3,600: the migration is complete, so a promotion skips no revisions.
//! - `0x70726f6d6d`, with the TTL 3,153,600,000: a promotion has not skipped revisions yet.
//! - `0x70726f6d6c`, with the TTL 3,153,600,000: the old cluster has modules or tenants' limits that this cluster
//!   lacks, so a promotion needs `--allow-mounts`.
//! - `0x70726f6d6b`, with the TTL 3,153,600,000: `migrate` has run against this cluster, which is not promoted yet.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb as pb;

use crate::client::Client;
use crate::commands::rpc;
use crate::commands::support::revisions;
use crate::failure::{self, Cause, Failure};

/// `migrate` writes only if it has checked within this time that the cluster is not promoted.
pub const CHECK_VALIDITY: Duration = Duration::from_secs(2);

/// "promo", "promn", "promm", "proml" and "promk" in ASCII.
const PROMOTION: i64 = 0x70_726f_6d6f;
const REST: i64 = 0x70_726f_6d6e;
const ENDING: i64 = 0x70_726f_6d6d;
const INCOMPLETE: i64 = 0x70_726f_6d6c;
const COPY: i64 = 0x70_726f_6d6b;
const KINDS: [i64; 5] = [PROMOTION, REST, ENDING, INCOMPLETE, COPY];
/// How long the key that blocks late transactions exists: far longer than TCP keeps resending a request.
const BLOCK_TTL_S: i64 = 86_400;
/// For how long a migration counts as complete. Later, the old cluster has probably been written to again.
const COMPLETE_TTL_S: i64 = 3_600;
const CLUSTER_BITS: u32 = 24;
/// 100 years. etcd 3.4 cannot represent an expiry after the year 2262.
const TTL_S: i64 = 3_153_600_000;
/// A rest record stores its revision in its TTL, which is `TTL_S + revision % REVISIONS`.
const REVISIONS: i64 = 1 << 30;

/// A cluster's revision and its records.
pub struct Records {
    pub revision: i64,
    cluster_id: u64,
    is_promoted: bool,
    rest_ttl_s: Option<i64>,
}

/// Whether a rest record exists, and whether it names the cluster's current revision.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Rest {
    Unrecorded,
    AtThisRevision,
    AtAnotherRevision,
}

/// What the ending record says.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    Unrecorded,
    /// A final comparison has found both clusters equal, and their clients stopped.
    Complete,
    /// A promotion has begun, and has not skipped revisions yet.
    MustSkip,
}

impl Records {
    pub async fn read(client: &Client) -> Result<Self, Failure> {
        let key = Bytes::from_static(b"\0");
        let request = pb::RangeRequest { key, count_only: true, ..Default::default() };
        let pb::ResponseHeader { revision, cluster_id, .. } =
            rpc!(client, Read, kv.range(request))?.header.unwrap_or_default();
        let (promotion, rest_ttl_s) = tokio::try_join!(
            granted_ttl(client, id(PROMOTION, cluster_id)),
            granted_ttl(client, id(REST, cluster_id))
        )?;
        Ok(Self { revision, cluster_id, is_promoted: promotion.is_some(), rest_ttl_s })
    }

    pub fn check_not_promoted(&self) -> Result<(), Failure> {
        if !self.is_promoted {
            return Ok(());
        }
        let message =
            "the new cluster is promoted, so `migrate` no longer writes to it or renews its leases";
        Err(Failure::new(failure::PROMOTED, message).with_hint(
            "stop any supervisor, such as systemd, from restarting this command. A new standby \
             needs new data directories; if that standby reuses the peer URLs of a promoted \
             cluster, restore it with another --initial-cluster-token",
        ))
    }

    pub fn rest(&self) -> Rest {
        match self.rest_ttl_s {
            None => Rest::Unrecorded,
            Some(ttl) if ttl == rest_ttl_s(self.revision) => Rest::AtThisRevision,
            Some(_) => Rest::AtAnotherRevision,
        }
    }

    /// Records that the replay is idle at `self.revision`.
    pub async fn record_rest(&self, client: &Client) -> Result<(), Failure> {
        if self.rest_ttl_s.is_some() {
            self.end_rest(client).await?;
        }
        grant(client, id(REST, self.cluster_id), rest_ttl_s(self.revision)).await
    }

    pub async fn end_rest(&self, client: &Client) -> Result<(), Failure> {
        revoke(client, id(REST, self.cluster_id)).await
    }

    pub async fn ending(&self, client: &Client) -> Result<Ending, Failure> {
        Ok(match granted_ttl(client, id(ENDING, self.cluster_id)).await? {
            None => Ending::Unrecorded,
            Some(COMPLETE_TTL_S) => Ending::Complete,
            Some(_) => Ending::MustSkip,
        })
    }

    /// Changes an existing record only to `Unrecorded`.
    pub async fn set_ending(&self, client: &Client, ending: Ending) -> Result<(), Failure> {
        let id = id(ENDING, self.cluster_id);
        match ending {
            Ending::Unrecorded if self.ending(client).await? == ending => Ok(()),
            Ending::Unrecorded => revoke(client, id).await,
            Ending::Complete => grant(client, id, COMPLETE_TTL_S).await,
            Ending::MustSkip => grant(client, id, TTL_S).await,
        }
    }

    pub async fn is_incomplete(&self, client: &Client) -> Result<bool, Failure> {
        Ok(granted_ttl(client, id(INCOMPLETE, self.cluster_id)).await?.is_some())
    }

    pub async fn set_incomplete(&self, client: &Client, wanted: bool) -> Result<(), Failure> {
        let id = id(INCOMPLETE, self.cluster_id);
        match (self.is_incomplete(client).await?, wanted) {
            (false, true) => grant(client, id, TTL_S).await,
            (true, false) => revoke(client, id).await,
            _ => Ok(()),
        }
    }

    pub async fn is_copy(&self, client: &Client) -> Result<bool, Failure> {
        Ok(granted_ttl(client, id(COPY, self.cluster_id)).await?.is_some())
    }

    pub async fn record_copy(&self, client: &Client) -> Result<(), Failure> {
        match grant(client, id(COPY, self.cluster_id), TTL_S).await {
            // `migrate` reports the alarm, and must go on renewing leases.
            Err(failure) if failure.cause == Cause::NoSpace => Ok(()),
            granted => granted,
        }
    }

    /// Each transaction of the replay requires that this key does not exist. etcd's API has no condition
    /// on a lease or on the store's revision.
    pub fn blocking_key(&self) -> Bytes {
        format!("/instar/promoted/{:x}", self.cluster_id).into()
    }

    /// Takes the effect from transactions of the replay that are still on their way.
    pub async fn block_late_transactions(&self, client: &Client) -> Result<(), Failure> {
        let request = pb::RangeRequest { key: self.blocking_key(), ..Default::default() };
        if rpc!(client, Read, kv.range(request))?.count > 0 {
            return Ok(());
        }
        let request = pb::LeaseGrantRequest { id: 0, ttl: BLOCK_TTL_S };
        let lease = rpc!(client, Idempotent, lease.lease_grant(request))?.id;
        let request = pb::PutRequest { key: self.blocking_key(), lease, ..Default::default() };
        rpc!(client, Idempotent, kv.put(request)).map(drop)
    }

    /// Can be repeated.
    pub async fn promote(&self, client: &Client) -> Result<(), Failure> {
        grant(client, id(PROMOTION, self.cluster_id), TTL_S).await?;
        self.end_rest(client).await?;
        self.set_incomplete(client, false).await?;
        revoke(client, id(COPY, self.cluster_id)).await?;
        self.remove_inherited(client).await
    }

    /// Revokes the records that a snapshot brought from other clusters. A later copy that is restored with such a
    /// cluster's peer URLs gets the same cluster ID, and would take those records for its own.
    pub async fn remove_inherited(&self, client: &Client) -> Result<(), Failure> {
        let own = KINDS.map(|kind| id(kind, self.cluster_id));
        for id in all_leases(client).await? {
            if is_record(id) && !own.contains(&id) {
                revoke(client, id).await?;
            }
        }
        Ok(())
    }
}

/// A cluster's leases, without the records.
pub async fn client_leases(client: &Client) -> Result<BTreeSet<i64>, Failure> {
    Ok(all_leases(client).await?.filter(|id| !is_record(*id)).collect())
}

async fn all_leases(client: &Client) -> Result<impl Iterator<Item = i64>, Failure> {
    // etcd lists leases from the member's local state, which may lag, so make a linearizable read first.
    revisions::current(client).await?;
    let listed = rpc!(client, Read, lease.lease_leases(pb::LeaseLeasesRequest {}))?;
    Ok(listed.leases.into_iter().map(|lease| lease.id))
}

fn id(kind: i64, cluster_id: u64) -> i64 {
    (kind << CLUSTER_BITS) | (cluster_id % (1 << CLUSTER_BITS)).cast_signed()
}

fn is_record(id: i64) -> bool {
    KINDS.contains(&(id >> CLUSTER_BITS))
}

fn rest_ttl_s(revision: i64) -> i64 {
    TTL_S + revision % REVISIONS
}

/// `None` if the lease does not exist.
pub async fn granted_ttl(client: &Client, id: i64) -> Result<Option<i64>, Failure> {
    let request = pb::LeaseTimeToLiveRequest { id, keys: false };
    let ttl = rpc!(client, Read, lease.lease_time_to_live(request))?.granted_ttl;
    Ok(Some(ttl).filter(|ttl| *ttl > 0))
}

/// Does nothing if the lease exists.
pub async fn grant(client: &Client, id: i64, ttl: i64) -> Result<(), Failure> {
    match rpc!(client, Idempotent, lease.lease_grant(pb::LeaseGrantRequest { id, ttl })) {
        Err(failure) if failure.cause != Cause::LeaseExists => Err(failure),
        _ => Ok(()),
    }
}

/// Does nothing unless the lease exists.
pub async fn revoke(client: &Client, id: i64) -> Result<(), Failure> {
    match rpc!(client, Idempotent, lease.lease_revoke(pb::LeaseRevokeRequest { id })) {
        Err(failure) if failure.cause != Cause::LeaseNotFound => Err(failure),
        _ => Ok(()),
    }
}
