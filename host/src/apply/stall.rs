//! A member that cannot run what the cluster runs: the active machine, or a module.
//!
//! It goes on acknowledging the log; it applies and serves nothing, and tries again by itself. What it has passed over it
//! then takes from its own log, which still has it, because nothing is purged that the state on disk does not cover: so
//! no other member is needed, and one that is alone gets well, too.
//!
//! It never guesses: an entry that cannot be run here has no answer here.

use std::io;
use std::time::{Duration, Instant};

use instar_storage::StorageError;

use super::Applier;
use crate::raft::status::{CATCHING_UP, OutOfService};
use crate::raft::types::Entry;
use crate::runtime::{ApplyError, CallError, LocalFailure, StepError};

/// When something that failed for this member's own reasons is tried again: after a second, then after twice as long each
/// time, up to a minute.
#[derive(Debug, Clone, Copy)]
pub struct Retry {
    delay: Duration,
    at: Instant,
}

impl Retry {
    const FIRST_DELAY: Duration = Duration::from_secs(1);
    const LONGEST_DELAY: Duration = Duration::from_secs(60);

    pub fn after(before: Option<Retry>) -> Self {
        let delay = before.map_or(Self::FIRST_DELAY, |before| before.delay * 2);
        let delay = delay.min(Self::LONGEST_DELAY);
        Self { delay, at: Instant::now() + delay }
    }

    pub fn remaining(&self) -> Duration {
        self.at.saturating_duration_since(Instant::now())
    }
}

/// Why an entry is not applied here. It is no answer: other members may well have one.
#[derive(Debug, thiserror::Error)]
pub enum Hindrance {
    /// Now; later it may be possible.
    #[error("{0}")]
    CannotRun(String),
    /// This member has to end.
    #[error(transparent)]
    Fatal(#[from] io::Error),
}

impl From<StorageError> for Hindrance {
    fn from(error: StorageError) -> Self {
        Hindrance::Fatal(io::Error::other(error))
    }
}

impl From<LocalFailure> for Hindrance {
    fn from(failure: LocalFailure) -> Self {
        match failure {
            LocalFailure::Resources(_) => Hindrance::CannotRun(failure.to_string()),
            failure => Hindrance::Fatal(io::Error::other(failure)),
        }
    }
}

impl From<ApplyError> for Hindrance {
    fn from(error: ApplyError) -> Self {
        error.failure.into()
    }
}

impl From<StepError> for Hindrance {
    fn from(error: StepError) -> Self {
        match error {
            StepError::Failed(CallError::Local(failure)) => failure.into(),
            // The machine's own failure: another build of it may be put in its place.
            error => Hindrance::CannotRun(error.to_string()),
        }
    }
}

/// Gives entries of this member's own log: those of an index, and of the following ones up to another; at least one if
/// there are any, and not all if they are many.
pub type Backlog = Box<dyn Fn(u64, u64) -> io::Result<Vec<Entry>> + Send>;

/// How a member stands that cannot run what it should.
#[derive(Debug)]
pub struct Stall {
    /// Whether the derived tables are not those of the state.
    must_rebuild: bool,
    retry: Retry,
    /// It can run it again, and only has to apply what it has passed over.
    catches_up: bool,
}

impl Stall {
    /// `before` is how it stood until then.
    pub fn new(must_rebuild: bool, before: Option<Stall>) -> Self {
        Self {
            must_rebuild: must_rebuild || before.as_ref().is_some_and(|stall| stall.must_rebuild),
            retry: Retry::after(before.map(|stall| stall.retry)),
            catches_up: false,
        }
    }
}

impl Applier {
    /// Takes this member out of service, until it can run what it should.
    pub(crate) fn stall(&mut self, reason: &str, must_rebuild: bool) {
        let stall = Stall::new(must_rebuild, self.stall.take());
        tracing::error!(
            again_in_s = stall.retry.delay.as_secs(),
            "this member keeps the log, but applies and serves nothing until it can: {reason}"
        );
        self.stall = Some(stall);
        self.progress.set_stalled(Some(reason.into()));
    }

    /// Has this member apply what it has passed over, and serve nothing until that is done.
    pub(crate) fn catch_up(&mut self) {
        let retry = Retry::after(None);
        self.stall = Some(Stall { must_rebuild: false, retry, catches_up: true });
        self.progress.set_stalled(Some(CATCHING_UP.into()));
    }

    pub(crate) fn end_stall(&mut self) {
        if self.stall.take().is_some() {
            tracing::info!("this member can run what the cluster runs, and serves again");
        }
        self.progress.set_stalled(None);
    }

    /// How long there is nothing to be done about a stall; none while there is none. A state that is to be replaced by
    /// a peer's is not gone on with.
    pub(crate) fn until_resumption(&self) -> Option<Duration> {
        let stall = self.stall.as_ref()?;
        match self.progress.out_of_service() {
            Some(OutOfService::Corrupt | OutOfService::Damaged(_)) => None,
            _ if stall.catches_up => Some(Duration::ZERO),
            _ => Some(stall.retry.remaining()),
        }
    }

    /// Tries whether it can go on, and applies a portion of what it has passed over: not all at once, for raft waits with
    /// what it hands out meanwhile.
    pub(crate) fn resume(&mut self) {
        match self.try_to_resume() {
            Ok(()) => {}
            Err(_) if self.damage().is_some() => {}
            Err(Hindrance::CannotRun(reason)) => self.stall(&reason, false),
            Err(Hindrance::Fatal(error)) => self.progress.fail(error.to_string()),
        }
    }

    fn try_to_resume(&mut self) -> Result<(), Hindrance> {
        let Some(stall) = &self.stall else { return Ok(()) };
        if !stall.catches_up {
            self.take_up_state(stall.must_rebuild)?;
            if let Some(stall) = &mut self.stall {
                (stall.must_rebuild, stall.catches_up) = (false, true);
            }
        }
        let applied_index = self.applied_index();
        if applied_index < self.passed_over_index {
            let mut entries = (self.backlog)(applied_index + 1, self.passed_over_index)?;
            if entries.is_empty() {
                let message = format!("entry {} is not in the log any more", applied_index + 1);
                return Err(io::Error::other(message).into());
            }
            self.apply_all(&mut entries)?;
        }
        if self.applied_index() >= self.passed_over_index {
            self.end_stall();
        }
        Ok(())
    }

    pub(crate) fn applied_index(&self) -> u64 {
        self.state.view().mark().applied_index()
    }
}
