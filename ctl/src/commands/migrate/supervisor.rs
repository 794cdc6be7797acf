//! Reports a migration's lag, compares the clusters periodically, and makes the final check before
//! the operator switches the clients over. It never switches clients itself.

use std::cell::Cell;
use std::convert::Infallible;
use std::time::{Duration, Instant};

use tokio::sync::Mutex;

use super::comparison::{self, Compaction};
use super::expiries::only_expiries_after;
use super::fence::{Fence, check_not_after};
use super::leases::LeaseMirror;
use super::left_behind::LeftBehind;
use super::records::{Ending, Records};
use super::replay::Replayer;
use super::retry::{self, poll, retried, warn};
use super::status::Status;
use super::users::{Users, have_changed};
use crate::client::Client;
use crate::commands::cluster::alarm;
use crate::commands::support::interrupts::{Interrupt, Interrupts};
use crate::commands::support::revisions;
use crate::failure::{self, Cause, Failure};
use crate::go;
use crate::output::line;

/// The new cluster counts as caught up if it lags by no more than this.
const LAG_MAX: Duration = Duration::from_secs(1);
/// The interval between progress reports.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// The old cluster's clients count as stopped after this long without a write.
const QUIET_PERIOD: Duration = Duration::from_millis(200);

/// The result of the last step: the clients can be switched over.
pub struct Finished {
    promotion: Promotion,
    users_differ: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Promotion {
    Now,
    /// Promotion is left to `instarctl promote`, because `migrate` may be run again: by a script,
    /// by a process supervisor after SIGTERM, or to copy the users.
    ByOperator,
}

impl Finished {
    /// Call it once the replay has stopped.
    pub async fn conclude(self, new: &Client) -> Result<(), Failure> {
        if self.promotion == Promotion::Now {
            let promoted = retried(async || Records::read(new).await?.promote(new).await).await;
            promoted.map_err(|failure| {
                let failure = failure.map(|why| format!("cannot promote the new cluster: {why}"));
                failure.with_hint("run this again right away, without --data-dir")
            })?;
            line("The new cluster is promoted: `migrate` will never write to it again.")?;
        } else {
            let record = async || Records::read(new).await?.set_ending(new, Ending::Complete).await;
            retried(record).await?;
            err_line!(
                "Note: when you switch, run `instarctl promote` with the new cluster's endpoints."
            );
        }
        let when = if self.users_differ { "as soon as the users match" } else { "now" };
        line(format!(
            "Switch the clients over {when}: from here on they must renew their own leases."
        ))
    }
}

pub struct Migration<'a> {
    pub old: &'a Client,
    pub new: &'a Client,
    pub leases: &'a LeaseMirror<'a>,
    pub replayer: &'a Replayer<'a>,
    pub fence: &'a Fence<'a>,
    pub status: &'a Status<'a>,
    pub users: Users<'a>,
    pub left_behind: LeftBehind<'a>,
    /// Set once an interrupt begins the switch.
    pub may_switch: &'a Cell<bool>,
    pub verify_every: Duration,
    /// The last compaction that was repeated on the new cluster, or 1. A comparison holds this
    /// lock, because a compaction would change the hashes.
    pub compacted: Mutex<i64>,
    pub warned_of_rest: Cell<Option<Instant>>,
}

impl Migration<'_> {
    /// Fails once the new cluster is promoted, or has a revision that the old one has not sent. The replay would
    /// notice that only at its next write, and leases would be renewed until then.
    pub async fn guard(&self, records_rests: bool) -> Result<Infallible, Failure> {
        loop {
            let records = self.fence.check().await?;
            check_not_after(&records, self.replayer.last_received())?;
            if records_rests && self.replayer.since_last_write() >= retry::INTERVAL {
                self.rest(&records).await;
            }
            tokio::time::sleep(retry::INTERVAL).await;
        }
    }

    /// Writes a rest record if the replay is idle. A failure, such as a full quota, must not end the replay.
    async fn rest(&self, records: &Records) {
        let revisions = || [self.replayer.revision(), self.replayer.last_received()];
        let is_resting = || revisions() == [records.revision; 2];
        if let Err(failure) = self.fence.rest(records, is_resting).await {
            let mut warned = self.warned_of_rest.get();
            warn("cannot record the revision of the replay", &failure, &mut warned);
            self.warned_of_rest.set(warned);
        }
    }

    pub async fn sync_leases(&self) -> Result<(), Failure> {
        self.leases.sync(async |revision| self.replayer.wait_for(revision).await).await
    }

    pub async fn sync_compaction(&self) -> Result<(), Failure> {
        let mut compacted = self.compacted.lock().await;
        if let Some(revision) = comparison::compaction_after(self.old, *compacted).await? {
            let revision = revision.min(self.replayer.revision());
            self.fence.write(comparison::compact(self.new, revision)).await?;
            *compacted = revision;
        }
        Ok(())
    }

    /// Call it only after a comparison has shown that the new cluster is the copy.
    async fn sync_users(&self) -> Result<(), Failure> {
        match &self.users {
            Users::Followed(users) => {
                retried(async || users.sync(async || self.fence.before_write().await).await).await
            }
            Users::Dropped | Users::FromSnapshot => Ok(()),
        }
    }

    /// Like `sync_users`, but less often for etcd 3.4, where each check downloads a snapshot.
    async fn poll_users(&self) -> Result<(), Failure> {
        match &self.users {
            Users::Followed(users) if users.has_recent_snapshot(self.verify_every) => Ok(()),
            _ => self.sync_users().await,
        }
    }

    /// Reports progress, and returns when the clients can be switched over. Without
    /// `--until-level`, the operator decides when.
    pub async fn supervise(&self, until_synced: bool) -> Result<Finished, Failure> {
        let began = Instant::now();
        let first = self.replayer.revision();
        let synced = self.sync_and_verify().await?;
        let took = go::duration(began.elapsed());
        line(format!(
            "in sync at revision {synced}: {} revisions replayed in {took}",
            synced - first
        ))?;
        if until_synced {
            loop {
                if let Some(agreed) = self.final_revision().await? {
                    return self.finish(agreed, Promotion::ByOperator).await;
                }
            }
        }
        self.sync_users().await?;
        self.rest(&self.fence.check().await?).await;
        self.left_behind.check().await?;
        let interrupts = Interrupts::install()?;
        self.may_switch.set(true);
        line("HashKV matches. Still replaying writes and renewing the new cluster's leases.")?;
        line(
            "To switch over: stop the clients, press Ctrl-C, then start them on the new cluster.",
        )?;
        tokio::select! {
            result = self.until_switched(interrupts) => result,
            never = poll("users", async || self.poll_users().await) => match never {},
        }
    }

    /// Runs until the operator interrupts, then checks whether the clients can be switched over.
    async fn until_switched(&self, mut interrupts: Interrupts) -> Result<Finished, Failure> {
        let mut warned = false;
        loop {
            let promotion = tokio::select! {
                interrupt = interrupts.which() => match interrupt {
                    Interrupt::CtrlC => Promotion::Now,
                    Interrupt::Terminate => Promotion::ByOperator,
                },
                Err(failure) = self.report_progress() => return Err(failure),
            };
            err_line!("Checking both clusters; both must respond.");
            let checks = async {
                match self.left_behind.check().await? {
                    Some(refusal) => Ok(Err(refusal)),
                    None => self.final_revision().await.map(Ok),
                }
            };
            let agreed = tokio::select! {
                () = interrupts.next() => None,
                checked = checks => match checked? {
                    Ok(agreed) => agreed,
                    Err(refusal) if warned => return Err(refusal),
                    Err(refusal) => {
                        refusal.report();
                        line("Nothing is promoted, and the replay continues. Interrupt again to exit.")?;
                        warned = true;
                        continue;
                    }
                },
            };
            if let Some(agreed) = agreed {
                return self.finish(agreed, promotion).await;
            }
            // A second interrupt exits in any case.
            if warned {
                let message =
                    format!("the old cluster is ahead of revision {}", self.replayer.revision());
                let hint = "run this again right away, without --data-dir, before leases expire";
                return Err(Failure::new(failure::INTERRUPTED, message).with_hint(hint));
            }
            line(
                "The old cluster is still receiving writes. Stop its clients, then interrupt again.",
            )?;
            warned = true;
        }
    }

    async fn finish(&self, at: i64, promotion: Promotion) -> Result<Finished, Failure> {
        let pause = in_milliseconds(self.replayer.since_last_write());
        line(format!(
            "Both clusters are at revision {at} with the same HashKV. No write has arrived for \
             {pause}."
        ))?;
        if let Some(refusal) = self.left_behind.check().await? {
            return Err(refusal);
        }
        let users_differ = matches!(self.users, Users::FromSnapshot)
            && retried(async || have_changed(self.old, self.new).await).await?;
        if users_differ {
            line("Users or roles of the old cluster have changed since the snapshot:")?;
            line(
                "compare `user list` and `role list`, and make the same changes on the new cluster.",
            )?;
            line(
                "To overwrite the new cluster's users and roles instead, resume without \
                 --follow-auth=false.",
            )?;
        }
        if let Some(raised) = retried(async || alarm::all(self.new).await).await?.alarms.first() {
            let alarm = raised.alarm().as_str_name();
            let message = format!("the new cluster has the alarm {alarm}, and refuses writes");
            return Err(Failure::error(message).with_hint(
                "so that the new cluster's leases do not expire, run this again right away, \
                 without --data-dir and --until-level; then remove the cause, and run `alarm \
                 disarm` there",
            ));
        }
        let promotion = if users_differ { Promotion::ByOperator } else { promotion };
        Ok(Finished { promotion, users_differ })
    }

    /// Periodically prints the current revision, if it has changed.
    async fn report_progress(&self) -> Result<Infallible, Failure> {
        let (mut reported, mut verified) = (self.replayer.revision(), Instant::now());
        loop {
            tokio::time::sleep(self.verify_every.clamp(LAG_MAX, PROGRESS_INTERVAL)).await;
            let synced = self.catch_up().await?;
            if synced != reported {
                let lag = in_milliseconds(self.replayer.lag().unwrap_or_default());
                line(format!("in sync at revision {synced}, with a lag of {lag}"))?;
                reported = synced;
            }
            if verified.elapsed() >= self.verify_every {
                line(format!("HashKV matches at revision {}", self.sync_and_verify().await?))?;
                verified = Instant::now();
            }
        }
    }

    /// Waits until the new cluster has caught up, and returns the revision it reached.
    async fn catch_up(&self) -> Result<i64, Failure> {
        let mut reported: Option<Instant> = None;
        loop {
            let goal = revision(self.old).await?;
            let reached = self.replayer.wait_for(goal);
            if tokio::time::timeout(LAG_MAX, reached).await.is_ok() {
                return Ok(goal);
            }
            if reported.is_none_or(|reported| reported.elapsed() >= PROGRESS_INTERVAL) {
                let at = self.replayer.revision();
                let delay = delay_text(self.replayer.lag(), self.replayer.since_last_write());
                line(format!("at revision {at}, {} behind the old cluster, {delay}", goal - at))?;
                reported = Some(Instant::now());
            }
        }
    }

    /// Catches up and verifies that both clusters match. Returns the verified revision.
    async fn sync_and_verify(&self) -> Result<i64, Failure> {
        loop {
            let synced = self.catch_up().await?;
            let _compacted = self.compacted.lock().await;
            let compare =
                async || comparison::compare(self.old, self.new, synced, Compaction::Repeat).await;
            match self.fence.write(retried(compare)).await {
                // A client compacted past this revision. Retry at a later one.
                Err(failure) if failure.cause == Cause::Compacted => {}
                Err(failure) => return Err(failure),
                Ok(()) => {
                    self.status.note_comparison();
                    return comparison::revision_of_copy(self.old, self.new).await.map(|_| synced);
                }
            }
        }
    }

    /// The revision at which both clusters agree, if the old cluster's clients have stopped writing. Its leases
    /// may still expire, and so will their copies.
    async fn final_revision(&self) -> Result<Option<i64>, Failure> {
        let is_quiet_after =
            async |revision| retried(async || only_expiries_after(self.old, revision).await).await;
        // This comes first, because the replay may never catch up with clients that still write.
        let last = revision(self.old).await?;
        tokio::time::sleep(QUIET_PERIOD).await;
        if !is_quiet_after(last).await? {
            return Ok(None);
        }
        self.catch_up().await?;
        self.sync_users().await?;
        let agreed = self.sync_and_verify().await?;
        retried(async || self.sync_leases().await).await?;
        Ok(is_quiet_after(agreed).await?.then_some(agreed))
    }
}

async fn revision(client: &Client) -> Result<i64, Failure> {
    retried(async || revisions::current(client).await).await
}

/// Describes the lag. It is unknown while no revision is queued, so the time since the last one is given instead.
fn delay_text(lag: Option<Duration>, since_last_write: Duration) -> String {
    match lag {
        Some(lag) => format!("with a lag of {}", in_milliseconds(lag)),
        None => format!("which has sent nothing for {}", in_milliseconds(since_last_write)),
    }
}

fn in_milliseconds(time: Duration) -> String {
    go::duration(Duration::from_millis(time.as_millis() as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalled_watch_is_not_reported_as_no_lag() {
        assert_eq!(delay_text(None, Duration::from_secs(9)), "which has sent nothing for 9s");
        assert_eq!(delay_text(Some(Duration::from_secs(2)), Duration::ZERO), "with a lag of 2s");
    }
}
