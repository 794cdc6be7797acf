//! Mirrors the old cluster's leases on the new cluster. A lease exists on the new cluster for as
//! long as it exists on the old one, and never expires there first.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use futures_util::{TryStreamExt, stream};
use proto::etcdserverpb as pb;
use tokio::sync::Mutex;

use super::fence::Fence;
use super::records::{self, client_leases};
use super::renewal::{FALLBACK_TTL_S, Lease, Renewer};
use crate::client::Client;
use crate::commands::rpc;
use crate::commands::support::revisions;
use crate::failure::Failure;

/// The grants or revocations in flight.
const IN_FLIGHT: usize = 256;

pub struct LeaseMirror<'a> {
    old: &'a Client,
    new: &'a Client,
    fence: &'a Fence<'a>,
    /// The leases that exist on the new cluster, and are renewed.
    leases: &'a RefCell<BTreeMap<i64, Lease>>,
    /// Orders the grant of an ID after its revocation.
    changing: Mutex<()>,
    /// Whether the new cluster is known to be the copy. While both are at the same revision, the
    /// operator may have swapped the endpoints, and a revocation would then hit the live cluster.
    is_direction_known: Cell<bool>,
}

impl<'a> LeaseMirror<'a> {
    /// Starts from the leases that the new cluster already has.
    pub async fn load(
        old: &'a Client,
        new: &'a Client,
        fence: &'a Fence<'a>,
        renewer: &'a Renewer,
    ) -> Result<Self, Failure> {
        renewer.renew_only(client_leases(new).await?);
        Ok(Self {
            old,
            new,
            fence,
            leases: &renewer.leases,
            changing: Mutex::default(),
            is_direction_known: Cell::new(false),
        })
    }

    /// Call it once the endpoints cannot be swapped: this run created the new cluster, or the old cluster is ahead.
    pub fn confirm_direction(&self) {
        self.is_direction_known.set(true);
    }

    /// Grants and revokes leases to match the old cluster. This needs polling, because a lease without keys appears
    /// in no revision. `replayed` waits until the new cluster has reached the given revision.
    pub async fn sync(&self, replayed: impl AsyncFn(i64)) -> Result<(), Failure> {
        // Copy the set before the request, so that a lease missing from the response must have been
        // deleted.
        let known = BTreeSet::from_iter(self.leases.borrow().keys().copied());
        let old = client_leases(self.old).await?;
        let revision = revisions::current(self.old).await?;
        self.grant(&old - &known, revision).await?;
        // Revoke only afterwards: revisions up to this one may attach keys to a lease that has since expired.
        replayed(revision).await;
        let reused = self.reused(old.iter().copied(), i64::MAX);
        self.revoke_all(&(&known - &old) | &reused, revision).await?;
        self.grant(reused, revision).await
    }

    /// The IDs whose lease was gone from the old cluster before `revision`, and was copied with the
    /// fallback TTL. At `revision`, such an ID may belong to a new lease with another TTL.
    pub fn reused(&self, ids: impl Iterator<Item = i64>, revision: i64) -> BTreeSet<i64> {
        let leases = self.leases.borrow();
        let gone_after = |id: &i64| leases.get(id)?.gone_after;
        ids.filter(|id| gone_after(id).is_some_and(|it| it < revision)).collect()
    }

    /// Revokes the leases on the new cluster, except those that have keys or that a revision after `revision` uses.
    pub async fn revoke_all(&self, ids: BTreeSet<i64>, revision: i64) -> Result<(), Failure> {
        let _changing = self.changing.lock().await;
        let ids = stream::iter(ids.into_iter().map(Ok));
        ids.try_for_each_concurrent(IN_FLIGHT, |id| self.revoke(id, revision)).await
    }

    /// Records which revision uses which lease, and returns those that the new cluster lacks.
    pub fn note_uses(&self, uses: impl Iterator<Item = (i64, i64)>) -> BTreeSet<i64> {
        let (mut leases, mut missing) = (self.leases.borrow_mut(), BTreeSet::new());
        for (id, revision) in uses {
            if let Some(lease) = leases.get_mut(&id) {
                lease.last_use = lease.last_use.max(revision);
            } else {
                missing.insert(id);
            }
        }
        missing
    }

    /// Grants the leases on the new cluster, unless they exist. The old cluster has reached `revision`.
    pub async fn grant(&self, ids: BTreeSet<i64>, revision: i64) -> Result<(), Failure> {
        let _changing = self.changing.lock().await;
        stream::iter(ids.into_iter().map(Ok))
            .try_for_each_concurrent(IN_FLIGHT, |id| self.grant_one(id, revision))
            .await
    }

    async fn grant_one(&self, id: i64, revision: i64) -> Result<(), Failure> {
        if self.leases.borrow().contains_key(&id) {
            return Ok(());
        }
        let ttl = records::granted_ttl(self.old, id).await?;
        self.fence.write(records::grant(self.new, id, ttl.unwrap_or(FALLBACK_TTL_S))).await?;
        self.leases.borrow_mut().entry(id).or_default().gone_after =
            ttl.is_none().then_some(revision);
        Ok(())
    }

    async fn revoke(&self, id: i64, revision: i64) -> Result<(), Failure> {
        let request = pb::LeaseTimeToLiveRequest { id, keys: true };
        let left = rpc!(self.new, Read, lease.lease_time_to_live(request))?;
        if !left.keys.is_empty()
            || self.leases.borrow().get(&id).is_some_and(|it| it.last_use > revision)
        {
            return Ok(());
        }
        let removed = self.leases.borrow_mut().remove(&id);
        let has_fallback_ttl = removed.is_some_and(|it| it.gone_after.is_some());
        if !self.is_direction_known.get() && !has_fallback_ttl {
            // The lease is no longer renewed here, so it expires. It has no keys, so that creates no revision.
            return Ok(());
        }
        self.fence.write(records::revoke(self.new, id)).await
    }
}
