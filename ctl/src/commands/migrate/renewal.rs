//! Renews the new cluster's leases. An expiry there would delete keys in a revision that the old cluster lacks.
//!
//! `keeper` chooses the leases until the copy is proved, and `leases` afterwards.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::{Duration, Instant};

use proto::etcdserverpb as pb;
use tokio::time::{sleep, timeout};

use super::retry::warn;
use crate::client::Client;
use crate::commands::lease::renewal::{duration, renew_all};
use crate::failure::Failure;
use crate::settings::Settings;

/// etcd's minimum TTL is two seconds.
const RENEW_INTERVAL: Duration = Duration::from_millis(250);
/// Renewing this often leaves nine tenths of a TTL in which to restart `migrate` after a crash.
const RENEWALS_PER_TTL: u32 = 10;
const RENEWAL_BATCH: usize = 1_000;
/// After this long, renewals move to another member. A frozen member's connection can stay open longer than a TTL.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The TTL for a lease that the old cluster has already deleted. Its keys will be deleted soon. The number is
/// unusual, so that a later run recognises it.
pub const FALLBACK_TTL_S: i64 = 607;

#[derive(Default)]
pub struct Renewer {
    /// The leases that exist on the new cluster.
    pub leases: RefCell<BTreeMap<i64, Lease>>,
    is_active: Cell<bool>,
    /// The last time at which every lease that was due had been renewed.
    pub completed: Cell<Option<Instant>>,
}

#[derive(Default)]
pub struct Lease {
    /// Its last renewal, and its TTL.
    renewed: Option<(Instant, Duration)>,
    /// The last revision that attaches a key to it.
    pub last_use: i64,
    /// Set if the lease was granted with the fallback TTL: a revision by which the old cluster had
    /// deleted it. After that revision, the old cluster may use the ID for a new lease.
    pub gone_after: Option<i64>,
}

impl Renewer {
    /// Renews these leases from now on, and no others.
    pub fn renew_only(&self, ids: BTreeSet<i64>) {
        let mut leases = self.leases.borrow_mut();
        leases.retain(|id, _| ids.contains(id));
        for id in ids {
            leases.entry(id).or_default();
        }
        self.is_active.set(true);
    }

    pub fn pause(&self) {
        self.leases.borrow_mut().clear();
        self.is_active.set(false);
    }

    /// Renews all leases independently of the old cluster, which may be unavailable for longer than
    /// a TTL, and on a connection of its own.
    pub async fn run(&self, settings: &Settings) -> Infallible {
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
                if self.is_active.get() {
                    self.completed.set(Some(began));
                }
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
}
