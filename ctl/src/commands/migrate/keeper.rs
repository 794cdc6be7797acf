//! Decides whether the new cluster's leases may be renewed, in a process that does not replay: `migrate` before it has
//! proved the copy, and `migrate --renew-only`.
//!
//! A client of the new cluster must be able to lose its lease. So each revision there needs evidence that it is the
//! replay's: the record of a rest at that revision, or the same changes in the old cluster. If the old cluster is
//! down and there is no record, the replay was killed while it wrote. The revision at that time is then trusted.
//!
//! Invariant: without the old cluster or a record, at most one revision is trusted.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::sleep;

use super::comparison;
use super::link::Link;
use super::records::{Records, Rest, client_leases};
use super::renewal::Renewer;
use super::retry::{self, warn};
use crate::client::Client;
use crate::failure::Failure;
use crate::settings::Settings;

/// A cluster that has just started needs its first renewals within the shortest TTL, which is 2 s.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// No other process writes revisions, so this one may record a rest.
    Replay,
    RenewOnly,
}

pub struct Keeper<'a> {
    old: Link<'a>,
    new: Link<'a>,
    renewer: &'a Renewer,
    role: Role,
    trust: Trust,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Trust {
    None,
    /// This process has just created the new cluster, so its first revision needs no evidence.
    Created,
    /// There is evidence for this revision.
    Verified(i64),
    /// This was the revision when the old cluster was found to be down.
    Assumed(i64),
    /// The old cluster has other changes at a revision.
    Contradicted,
}

impl<'a> Keeper<'a> {
    pub fn new(old: &'a Settings, new: &'a Settings, renewer: &'a Renewer, role: Role) -> Self {
        Self { old: Link::new(old), new: Link::new(new), renewer, role, trust: Trust::None }
    }

    pub fn note_created(&mut self) {
        self.trust = Trust::Created;
    }

    /// Fails once the new cluster is promoted.
    pub async fn run(mut self) -> Result<Infallible, Failure> {
        let mut warned = None;
        loop {
            // `monitor` reports a cluster that does not respond.
            let Ok(records) = self.new.call(Records::read).await else {
                sleep(RECONNECT_DELAY).await;
                continue;
            };
            records.check_not_promoted()?;
            if let Err(failure) = self.decide(&records).await {
                warn("cannot renew the new cluster's leases", &failure, &mut warned);
            }
            sleep(retry::INTERVAL).await;
        }
    }

    async fn decide(&mut self, records: &Records) -> Result<(), Failure> {
        let revision = records.revision;
        if records.rest() == Rest::AtThisRevision || self.trust == Trust::Created {
            self.trust = Trust::Verified(revision);
        } else if !self.trusts(revision) {
            self.ask_old_cluster(records).await?;
        }
        if !self.trusts(revision) {
            self.renewer.pause();
            return Err(Failure::error(format!(
                "its revision {revision} is not known to come from the old cluster, so no lease is renewed"
            )));
        }
        self.renewer.renew_only(self.new.call(client_leases).await?);
        Ok(())
    }

    fn trusts(&self, revision: i64) -> bool {
        self.trust == Trust::Verified(revision) || self.trust == Trust::Assumed(revision)
    }

    async fn ask_old_cluster(&mut self, records: &Records) -> Result<(), Failure> {
        let revision = records.revision;
        let compare = async |old: &Client| {
            self.new.call(async |new| comparison::has_same_revision(old, new, revision).await).await
        };
        match self.old.call(compare).await {
            Ok(true) => self.trust = Trust::Verified(revision),
            Ok(false) => self.trust = Trust::Contradicted,
            Err(_)
                if records.rest() == Rest::Unrecorded
                    && matches!(self.trust, Trust::None | Trust::Verified(_)) =>
            {
                // The replay may have written more during the timeout.
                let now = self.new.call(Records::read).await?;
                now.check_not_promoted()?;
                self.trust = Trust::Assumed(now.revision);
                // Otherwise each restart would trust the clients' latest revision.
                if self.role == Role::Replay {
                    self.new.call(async |new| now.record_rest(new).await).await?;
                }
            }
            // `monitor` reports the outage.
            Err(_) => {}
        }
        Ok(())
    }
}
