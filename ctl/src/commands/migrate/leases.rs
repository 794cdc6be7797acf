//! Mirrors leases. A lease exists on the new cluster for as long as on the old one, and never
//! expires there.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use proto::etcdserverpb as pb;

use crate::client::Client;
use crate::commands::lease::renewal::renew_all;
use crate::commands::rpc;
use crate::failure::Failure;

/// etcd's minimum TTL is two seconds.
const RENEW_INTERVAL: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The TTL for a lease that the old cluster has already deleted. Its keys will be deleted soon.
const FALLBACK_TTL_S: i64 = 60;

pub struct LeaseMirror<'a> {
    old: &'a Client,
    new: &'a Client,
    /// The leases that exist on the new cluster.
    leases: RefCell<BTreeSet<i64>>,
}

impl<'a> LeaseMirror<'a> {
    /// Starts from the leases that the new cluster already has.
    pub async fn load(old: &'a Client, new: &'a Client) -> Result<Self, Failure> {
        let listed = rpc!(new, Read, lease.lease_leases(pb::LeaseLeasesRequest {}))?;
        let leases = listed.leases.iter().map(|lease| lease.id).collect();
        Ok(Self { old, new, leases: RefCell::new(leases) })
    }

    /// Renews all leases independently of the old cluster, which may be unavailable for longer than
    /// a TTL.
    pub async fn renew(&self) -> Result<(), Failure> {
        loop {
            let ids: Vec<i64> = self.leases.borrow().iter().copied().collect();
            if !ids.is_empty() {
                for gone in renew_all(self.new, &ids).await?.iter().filter(|it| it.ttl <= 0) {
                    self.leases.borrow_mut().remove(&gone.id);
                }
            }
            tokio::time::sleep(RENEW_INTERVAL).await;
        }
    }

    /// Polls the lease list, because leases without keys do not appear in any revision.
    pub async fn follow(&self, replayed: &impl Fn() -> i64) -> Result<(), Failure> {
        loop {
            self.sync(replayed).await?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Grants and revokes leases to match the old cluster. `replayed` returns the new cluster's
    /// current revision.
    pub async fn sync(&self, replayed: &impl Fn() -> i64) -> Result<(), Failure> {
        // Copy the set before the request, so that a lease missing from the response must have been
        // deleted.
        let known = self.leases.borrow().clone();
        let listed = rpc!(self.old, Read, lease.lease_leases(pb::LeaseLeasesRequest {}))?;
        let old: BTreeSet<i64> = listed.leases.iter().map(|lease| lease.id).collect();
        for id in old.difference(&known) {
            self.grant(*id).await?;
        }
        // Revisions not yet replayed may attach keys to a lease that has since expired.
        if replayed() >= listed.header.map_or(i64::MAX, |header| header.revision) {
            for id in known.difference(&old) {
                self.revoke(*id).await?;
            }
        }
        Ok(())
    }

    /// Grants the lease on the new cluster, unless it exists.
    pub async fn grant(&self, id: i64) -> Result<(), Failure> {
        if self.leases.borrow().contains(&id) {
            return Ok(());
        }
        let request = pb::LeaseTimeToLiveRequest { id, keys: false };
        let known = rpc!(self.old, Read, lease.lease_time_to_live(request))?;
        let ttl = if known.granted_ttl > 0 { known.granted_ttl } else { FALLBACK_TTL_S };
        let request = pb::LeaseGrantRequest { id, ttl };
        match rpc!(self.new, Idempotent, lease.lease_grant(request)) {
            Err(failure) if !failure.message.ends_with("lease already exists") => Err(failure),
            _ => {
                self.leases.borrow_mut().insert(id);
                Ok(())
            }
        }
    }

    /// Revokes a lease that the old cluster no longer has.
    async fn revoke(&self, id: i64) -> Result<(), Failure> {
        let request = pb::LeaseTimeToLiveRequest { id, keys: true };
        let left = rpc!(self.new, Read, lease.lease_time_to_live(request))?;
        // The revision that deletes its keys has not been replayed yet.
        if !left.keys.is_empty() {
            return Ok(());
        }
        self.leases.borrow_mut().remove(&id);
        match rpc!(self.new, Idempotent, lease.lease_revoke(pb::LeaseRevokeRequest { id })) {
            Err(failure) if !failure.message.ends_with("lease not found") => Err(failure),
            _ => Ok(()),
        }
    }
}
