//! What an operator monitors of a standby: whether each cluster responds, the lag, the last comparison and the
//! last renewal.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::renewal::Renewer;
use crate::go;

/// How many samples of the old cluster's revision are kept to measure the lag: an hour's worth. A
/// longer lag is still exact until the new cluster has passed all samples.
const SAMPLES_MAX: usize = 3_600;
/// The limits of a healthy standby. Kubernetes' shortest TTL is 15 s.
const LAG_MAX: Duration = Duration::from_secs(60);
const RENEWAL_AGE_MAX: Duration = Duration::from_secs(5);
const COMPARISON_DELAY_MAX: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Side {
    Old,
    New,
}

impl Side {
    pub const BOTH: [Self; 2] = [Self::Old, Self::New];

    pub fn name(self) -> &'static str {
        match self {
            Self::Old => "old",
            Self::New => "new",
        }
    }
}

pub struct Status<'a> {
    renewer: &'a Renewer,
    /// `None` if this process does not compare the clusters.
    verify_every: Option<Duration>,
    started: Instant,
    /// Each cluster's revision, if it has answered the last request.
    revisions: [Cell<Option<i64>>; 2],
    /// The old cluster's revisions that the new one lacks, and when each was first seen.
    missing: RefCell<VecDeque<(i64, Instant)>>,
    compared: Cell<Option<Instant>>,
}

impl<'a> Status<'a> {
    pub fn new(renewer: &'a Renewer, verify_every: Option<Duration>) -> Self {
        let (revisions, missing, compared) = Default::default();
        Self { renewer, verify_every, started: Instant::now(), revisions, missing, compared }
    }

    /// `None` if the cluster has not responded.
    pub fn note_revision(&self, side: Side, revision: Option<i64>) {
        let before = self.revisions[side as usize].replace(revision);
        let mut missing = self.missing.borrow_mut();
        if let (Side::Old, Some(old)) = (side, revision)
            && before != revision
            && missing.len() < SAMPLES_MAX
        {
            missing.push_back((old, Instant::now()));
        }
        if let Some(new) = self.revision(Side::New) {
            missing.retain(|(old, _)| *old > new);
        }
    }

    pub fn note_comparison(&self) {
        self.compared.set(Some(Instant::now()));
    }

    pub fn revision(&self, side: Side) -> Option<i64> {
        self.revisions[side as usize].get()
    }

    pub fn lag(&self) -> Duration {
        self.missing.borrow().front().map(|(_, seen)| seen.elapsed()).unwrap_or_default()
    }

    /// `None` if this process does not compare the clusters.
    pub fn comparison_age(&self) -> Option<Duration> {
        self.verify_every.map(|_| self.compared.get().unwrap_or(self.started).elapsed())
    }

    pub fn renewal_age(&self) -> Duration {
        self.renewer.completed.get().unwrap_or(self.started).elapsed()
    }

    /// Why the standby is unhealthy.
    pub fn problem(&self) -> Option<String> {
        let seconds = |time: Duration| go::duration(Duration::from_secs(time.as_secs()));
        if let Some(side) = Side::BOTH.into_iter().find(|it| self.revision(*it).is_none()) {
            return Some(format!("the {} cluster does not respond", side.name()));
        }
        if self.renewer.completed.get().is_none() || self.renewal_age() > RENEWAL_AGE_MAX {
            let age = seconds(self.renewal_age());
            return Some(format!("the new cluster's leases have not been renewed for {age}"));
        }
        if self.lag() > LAG_MAX {
            return Some(format!("the new cluster lags by {}", seconds(self.lag())));
        }
        let allowed = self.verify_every?.saturating_add(COMPARISON_DELAY_MAX);
        match self.compared.get().map(|it| it.elapsed()) {
            None => Some("the clusters have not been compared yet".to_owned()),
            Some(age) if age > allowed => {
                Some(format!("the clusters have not been compared for {}", seconds(age)))
            }
            Some(_) => None,
        }
    }
}
