//! Mirrors leases. A lease exists on the new cluster for as long as on the old one, and does not
//! expire there before.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::{Duration, Instant};

use futures_util::{TryStreamExt, stream};
use proto::etcdserverpb as pb;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::retry::warn;
use crate::client::Client;
use crate::commands::lease::renewal::{duration, renew_all};
use crate::commands::rpc;
use crate::commands::support::revisions;
use crate::failure::{Cause, Failure};
use crate::settings::Settings;

/// etcd's minimum TTL is two seconds.
const RENEW_INTERVAL: Duration = Duration::from_millis(250);
/// After a crash, nine tenths of a TTL are therefore left to start again.
const RENEWALS_PER_TTL: u32 = 10;
const RENEWAL_BATCH: usize = 1_000;
/// After this long, renewals move to another member. A frozen one keeps its connection for longer than a TTL.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The grants or revocations in flight.
const IN_FLIGHT: usize = 256;
/// The TTL for a lease that the old cluster has already deleted. Its keys will be deleted soon. The number is
/// unusual, so that a later run recognises it.
const FALLBACK_TTL_S: i64 = 607;

pub struct LeaseMirror<'a> {
    old: &'a Client,
    new: &'a Client,
    /// The leases that exist on the new cluster.
    leases: RefCell<BTreeMap<i64, Lease>>,
    /// Orders the grant of an ID after its revocation.
    changing: Mutex<()>,
    /// Whether the new cluster is known to be the copy. At an equal revision, the endpoints may be swapped.
    is_direction_known: Cell<bool>,
}

#[derive(Default)]
struct Lease {
    /// Its last renewal, and its TTL.
    renewed: Option<(Instant, Duration)>,
    /// The last revision that attaches a key to it.
    last_use: i64,
    /// If it has the fallback TTL: a revision after which the old cluster lacked it. Its ID may be granted again.
    gone_after: Option<i64>,
}

impl<'a> LeaseMirror<'a> {
    /// Starts from the leases that the new cluster already has.
    pub async fn load(old: &'a Client, new: &'a Client) -> Result<Self, Failure> {
        let leases = list(new).await?.into_iter().map(|id| (id, Lease::default())).collect();
        Ok(Self {
            old,
            new,
            leases: RefCell::new(leases),
            changing: Mutex::default(),
            is_direction_known: Cell::new(false),
        })
    }

    /// Call it if this run has created the new cluster, or the old one is ahead of it.
    pub fn confirm_direction(&self) {
        self.is_direction_known.set(true);
    }

    /// Renews all leases independently of the old cluster, which may be unavailable for longer than
    /// a TTL, and on a connection of its own.
    pub async fn renew(&self, settings: &Settings) -> Infallible {
        let (mut warned, mut limit) = (None, RENEWAL_TIMEOUT);
        loop {
            let Err(failure) = self.renew_through_one_member(settings, &mut limit).await;
            warn("cannot renew the new cluster's leases", &failure, &mut warned);
            // The cluster may only be far away.
            limit += RENEWAL_TIMEOUT;
            sleep(RENEW_INTERVAL).await;
        }
    }

    async fn renew_through_one_member(
        &self,
        settings: &Settings,
        limit: &mut Duration,
    ) -> Result<Infallible, Failure> {
        let client = Client::connect(settings, None).await?;
        loop {
            let (began, ids) = (Instant::now(), self.due());
            if !ids.is_empty() {
                let renewed = timeout(*limit, renew_all(&client, &ids)).await;
                let renewed = renewed.map_err(|_| Failure::deadline())??;
                let mut leases = self.leases.borrow_mut();
                for pb::LeaseKeepAliveResponse { id, ttl, .. } in renewed {
                    if ttl <= 0 {
                        leases.remove(&id);
                    } else if let Some(lease) = leases.get_mut(&id) {
                        lease.renewed = Some((began, duration(ttl)));
                        if ttl == FALLBACK_TTL_S {
                            lease.gone_after.get_or_insert(0);
                        }
                    }
                }
                *limit = RENEWAL_TIMEOUT + began.elapsed() * 2;
            }
            if ids.len() < RENEWAL_BATCH {
                sleep(RENEW_INTERVAL).await;
            }
        }
    }

    /// The next leases to renew: those that would expire first.
    fn due(&self) -> Vec<i64> {
        let (now, mut due) = (Instant::now(), Vec::new());
        for (id, lease) in self.leases.borrow().iter() {
            match lease.renewed {
                Some((at, ttl)) if now < at + ttl / RENEWALS_PER_TTL => {}
                Some((at, ttl)) => due.push((at + ttl, *id)),
                None => due.push((now + RENEWAL_TIMEOUT, *id)),
            }
        }
        due.sort_unstable();
        due.into_iter().take(RENEWAL_BATCH).map(|(_, id)| id).collect()
    }

    /// Grants and revokes leases to match the old cluster: those without keys appear in no revision.
    /// `replayed` waits until the new cluster has a revision.
    pub async fn sync(&self, replayed: impl AsyncFn(i64)) -> Result<(), Failure> {
        // Copy the set before the request, so that a lease missing from the response must have been
        // deleted.
        let known = BTreeSet::from_iter(self.leases.borrow().keys().copied());
        let old = list(self.old).await?;
        let revision = revisions::current(self.old).await?;
        self.grant(&old - &known, revision).await?;
        // The revisions until then may attach keys to a lease that has since expired.
        replayed(revision).await;
        let reused = self.reused(old.iter().copied(), i64::MAX);
        self.revoke_all(&(&known - &old) | &reused, revision).await?;
        self.grant(reused, revision).await
    }

    /// Those of the IDs that have the fallback TTL, and may belong to another lease at `revision`.
    pub fn reused(&self, ids: impl Iterator<Item = i64>, revision: i64) -> BTreeSet<i64> {
        let leases = self.leases.borrow();
        let gone_after = |id: &i64| leases.get(id)?.gone_after;
        ids.filter(|id| gone_after(id).is_some_and(|it| it < revision)).collect()
    }

    /// Leaves out those that have keys, or that a revision after `revision` uses.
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
        let request = pb::LeaseTimeToLiveRequest { id, keys: false };
        let known = rpc!(self.old, Read, lease.lease_time_to_live(request))?;
        let ttl = if known.granted_ttl > 0 { known.granted_ttl } else { FALLBACK_TTL_S };
        let request = pb::LeaseGrantRequest { id, ttl };
        match rpc!(self.new, Idempotent, lease.lease_grant(request)) {
            Err(failure) if failure.cause != Cause::LeaseExists => Err(failure),
            _ => {
                self.leases.borrow_mut().entry(id).or_default().gone_after =
                    (known.granted_ttl <= 0).then_some(revision);
                Ok(())
            }
        }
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
            // It expires unless a client renews it. Without keys, that makes no revision.
            return Ok(());
        }
        match rpc!(self.new, Idempotent, lease.lease_revoke(pb::LeaseRevokeRequest { id })) {
            Err(failure) if failure.cause != Cause::LeaseNotFound => Err(failure),
            _ => Ok(()),
        }
    }
}

pub async fn renew_once(settings: &Settings, timeout: Duration) -> Result<(), Failure> {
    let client = Client::connect(settings, Some(timeout)).await?;
    for batch in Vec::from_iter(list(&client).await?).chunks(RENEWAL_BATCH) {
        renew_all(&client, batch).await?;
    }
    Ok(())
}

async fn list(client: &Client) -> Result<BTreeSet<i64>, Failure> {
    // etcd lists the leases of the member, which may lag.
    revisions::current(client).await?;
    let listed = rpc!(client, Read, lease.lease_leases(pb::LeaseLeasesRequest {}))?;
    Ok(listed.leases.iter().map(|lease| lease.id).collect())
}
