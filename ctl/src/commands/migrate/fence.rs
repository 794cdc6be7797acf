//! Guards the writes of `migrate` to the new cluster. It stops them once that cluster is promoted,
//! and removes the rest record (see `records`) before the replay writes another revision.

use std::cell::Cell;
use std::pin::pin;
use std::time::Instant;

use tokio::sync::Mutex;
use tokio::time::sleep_until;

use super::records::{CHECK_VALIDITY, Records, Rest};
use super::retry::retried;
use crate::client::Client;
use crate::failure::Failure;

/// The hint for a copy that can no longer equal the original.
pub const START_OVER: &str = "start over with new data directories";
pub const OWN_WRITES: &str = "another client wrote to the new cluster, or its leases expired";

/// The hint for a new cluster that has a revision which this process has not written.
pub fn hint_for_unknown_write() -> String {
    format!(
        "something else has changed the new cluster. If a second `migrate` is running, stop one of \
         them. If not, {OWN_WRITES}: {START_OVER}"
    )
}

/// Fails if the new cluster has a revision after the last that the replay can have written.
pub fn check_not_after(records: &Records, last: i64) -> Result<(), Failure> {
    if records.revision <= last {
        return Ok(());
    }
    let found = records.revision;
    let message = format!(
        "the new cluster is at revision {found}, but `migrate` has only written up to revision \
         {last}"
    );
    Err(Failure::error(message).with_hint(hint_for_unknown_write()))
}

pub struct Fence<'a> {
    new: &'a Client,
    /// The start time of the last check that found the new cluster not promoted.
    checked: Cell<Option<Instant>>,
    /// Whether a rest record may exist. The lock keeps the writing and the removal of that record in order.
    may_rest: Mutex<bool>,
}

impl<'a> Fence<'a> {
    pub fn new(new: &'a Client) -> Self {
        Self { new, checked: Cell::default(), may_rest: Mutex::new(true) }
    }

    /// Fails if the new cluster is promoted.
    pub async fn check(&self) -> Result<Records, Failure> {
        let began = Instant::now();
        let records = retried(async || Records::read(self.new).await).await?;
        records.check_not_promoted()?;
        self.checked.set(Some(began));
        Ok(records)
    }

    /// Call it before a write that makes no revision.
    pub async fn before_write(&self) -> Result<(), Failure> {
        if self.checked.get().is_none_or(|it| it.elapsed() >= CHECK_VALIDITY) {
            self.check().await?;
        }
        Ok(())
    }

    /// Runs a write only while a recent check has found no promotion. A write retries for as long as the new
    /// cluster is unreachable, and the operator may promote that cluster meanwhile.
    pub async fn write<T>(
        &self,
        write: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let mut write = pin!(write);
        loop {
            self.before_write().await?;
            let valid_until = self.checked.get().unwrap_or_else(Instant::now) + CHECK_VALIDITY;
            tokio::select! {
                biased;
                () = sleep_until(valid_until.into()) => {}
                written = &mut write => return written,
            }
        }
    }

    /// Call it before a write that creates a revision. `replayed` is the last revision that the new
    /// cluster confirmed.
    pub async fn before_revision(&self, replayed: i64) -> Result<(), Failure> {
        let mut may_rest = self.may_rest.lock().await;
        if *may_rest {
            let records = self.check().await?;
            // No write is in flight while the replay is idle, so a later revision is another client's.
            check_not_after(&records, replayed)?;
            if records.rest() != Rest::Unrecorded {
                retried(async || records.end_rest(self.new).await).await?;
            }
            *may_rest = false;
        }
        self.before_write().await
    }

    /// Writes a rest record for the revision of `records`, if `is_resting` still holds under the
    /// lock that keeps the replay from starting a revision.
    pub async fn rest(
        &self,
        records: &Records,
        is_resting: impl Fn() -> bool,
    ) -> Result<(), Failure> {
        let mut may_rest = self.may_rest.lock().await;
        if records.rest() == Rest::AtThisRevision || !is_resting() {
            return Ok(());
        }
        *may_rest = true;
        records.record_rest(self.new).await
    }
}
