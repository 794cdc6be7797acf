//! Decides whether to renew the new cluster's leases while this process does not replay: in
//! `migrate` until it has verified the copy, and in `migrate --renew-only`.
//!
//! Renewal must stop once clients use the new cluster, or a dead client's lease would never expire.
//! Leases are therefore renewed only with evidence that the replay wrote the new cluster's latest
//! revision: a rest record for that revision (see `records`), or the same changes in the old
//! cluster. If the old cluster is down and no rest record exists, the replay was killed while it
//! was writing. The new cluster's revision at that moment is then assumed to be the replay's.
//!
//! Invariant: a process trusts at most one revision without evidence, so the next write by a client
//! stops the renewals.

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
    /// No other process writes revisions, so this process may write a rest record.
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
                // Persist the assumption, or each restart would trust whatever clients have written since.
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
