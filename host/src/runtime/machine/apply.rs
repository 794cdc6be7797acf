//! Applies committed entries, so that how they are divided into batches does not show.

use std::sync::Arc;
use std::time::Instant;

use instar_storage::{Overlay, Rebuild, View};

use super::apply_instance::Applying;
use super::batch::Work;
use super::host_state::{HostState, Source, Writable};
use super::outcome::{self, Claim};
use super::{Machine, abi};
use crate::runtime::{
    Applied, ApplyError, Budget, Budgets, CallError, Cost, Entry, Fault, LocalFailure, Rejection,
};

impl Machine {
    /// Applies committed entries in order.
    ///
    /// `overlay` is what the entries see and write to; `revision` is the state's revision before the first of them.
    /// An entry that the machine fails on is answered with a rejection (gRPC code 13) and leaves nothing behind.
    ///
    /// # Errors
    ///
    /// This member cannot apply; the overlay is lost with all that was in it. The entries are committed, so it must
    /// stop applying.
    pub fn apply(
        &self,
        overlay: Overlay,
        revision: u64,
        entries: &[Entry],
    ) -> Result<Applied, ApplyError> {
        self.apply_all(Batch::new(self, overlay, revision, entries))
    }

    /// As [`Self::apply`], for as many entries as are begun before `go_on` says no.
    ///
    /// # Errors
    ///
    /// As [`Self::apply`].
    pub fn apply_while(
        &self,
        overlay: Overlay,
        revision: u64,
        entries: &[Entry],
        go_on: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Result<Applied, ApplyError> {
        let mut batch = Batch::new(self, overlay, revision, entries);
        batch.work.go_on = Some(Arc::new(go_on));
        self.apply_all(batch)
    }

    fn apply_all(&self, mut batch: Batch<'_>) -> Result<Applied, ApplyError> {
        let shared = self.budgets().shared;
        while batch.work.is_to_begin() {
            match batch.run(shared) {
                Ok(()) => {}
                Err(CallError::Local(failure)) => return Err(batch.failed(failure)),
                Err(CallError::Fault(_)) => {
                    if let Err(failure) = batch.run_each_alone() {
                        return Err(batch.failed(failure));
                    }
                }
            }
        }
        batch.finish()
    }

    /// Applies entries as a machine on probation may: each in an instance of its own, with little fuel (`fuel` at least),
    /// and no further than it gets.
    ///
    /// Members divide entries differently. A machine that remembers some, as none may, would have members disagree: here
    /// there is nothing to remember. The price is an instance an entry.
    ///
    /// The failure of the first one counts. Another one that fails is left, with those behind it, to the next call, which
    /// begins with it: so there are outcomes for the first of the entries only, and only the first can be a failure.
    ///
    /// # Errors
    ///
    /// As [`Self::apply`].
    pub fn apply_on_probation(
        &self,
        overlay: Overlay,
        revision: u64,
        entries: &[Entry],
        fuel: u64,
    ) -> Result<Applied, ApplyError> {
        let Budgets { alone, probation, .. } = *self.budgets();
        let budget = Budget { fuel: fuel.clamp(probation.fuel, alone.fuel), ..probation };
        let mut batch = Batch::new(self, overlay, revision, entries);
        while batch.work.is_to_begin() {
            let fault = match batch.run_one(budget) {
                Ok(()) => continue,
                Err(CallError::Local(failure)) => return Err(batch.failed(failure)),
                Err(CallError::Fault(fault)) => fault,
            };
            let ended = match batch.work.outcomes.is_empty() {
                true => batch.give_up(&fault),
                false => batch.overlay().map(Overlay::discard_entry),
            };
            ended.map_err(|failure| batch.failed(failure))?;
            break;
        }
        batch.finish()
    }

    /// What it gets at first on probation, for an entry or a query.
    pub fn probation_fuel(&self) -> u64 {
        self.budgets().probation.fuel
    }

    /// What it may use on probation for what has cost the machine before `fuel`; none if that is no more than it had.
    pub fn more_on_probation(&self, fuel: u64) -> Option<u64> {
        let tolerated = fuel.saturating_mul(Budgets::PROBATION_FACTOR);
        Some(tolerated).filter(|it| *it > self.probation_fuel())
    }

    /// Has the instance that applied the last batch wait for the next one, if that begins with this state; or makes one
    /// ahead, for which a client that is alone would wait otherwise. To be called when there is nothing better to do.
    pub fn stand_by(&self, spent: ReusableInstance, state: &View) {
        let mut standing_by = self.standing_by();
        if let Some(mut applying) = spent.applying.filter(Applying::may_go_on) {
            applying.left_at = Some(state.mark().digest);
            *standing_by = Some(applying);
        } else if standing_by.is_none() {
            // What is in the way now is told by the batch that finds none.
            *standing_by = self.new_applying().ok();
        }
    }

    /// What goes on with this state: an instance that has left it so, or one that has applied nothing yet.
    pub(crate) fn applying(&self, overlay: &Overlay) -> Result<Applying, CallError> {
        let is_changed = overlay.rows_written() > 0;
        let digest = overlay.base().mark().digest;
        let fits = |applying: &mut Applying| {
            applying.is_new() || !is_changed && applying.left_at == Some(digest)
        };
        let standing_by = self.standing_by().take_if(fits);
        standing_by.map_or_else(|| self.new_applying(), Ok)
    }
}

/// The instance that a batch was applied in. To clear its memory takes as long as a small batch does, so it is kept until the
/// batch is answered, at least.
#[derive(Default)]
pub struct ReusableInstance {
    applying: Option<Applying>,
}

/// Entries being applied one after the other.
struct Batch<'a> {
    machine: &'a Machine,
    started: Instant,
    /// The overlay, while no instance has it. The work is there, too, as long as one runs.
    overlay: Option<Box<Overlay>>,
    work: Work,
    /// What its instances have used.
    fuel: u64,
    spent: ReusableInstance,
}

impl<'a> Batch<'a> {
    fn new(machine: &'a Machine, overlay: Overlay, revision: u64, entries: &[Entry]) -> Self {
        let outcomes = Vec::with_capacity(entries.len());
        let entries = entries.iter().cloned().collect();
        Batch {
            machine,
            started: Instant::now(),
            overlay: Some(Box::new(overlay)),
            work: Work { entries, outcomes, revision, ..Work::default() },
            fuel: 0,
            spent: ReusableInstance::default(),
        }
    }

    /// Applies entries in an instance that others may have been applied in.
    fn run(&mut self, budget: Budget) -> Result<(), CallError> {
        let applying = self.machine.applying(self.overlay()?)?;
        self.run_in(applying, budget)
    }

    /// Applies the next entry in an instance of its own.
    fn run_one(&mut self, budget: Budget) -> Result<(), CallError> {
        let applying = self.machine.new_applying()?;
        let behind = self.work.entries.split_off(1);
        let ended = self.run_in(applying, budget);
        self.work.entries.extend(behind);
        ended
    }

    fn run_in(&mut self, applying: Applying, budget: Budget) -> Result<(), CallError> {
        self.spent = ReusableInstance::default();
        let overlay = self.overlay.take().ok_or(LocalFailure::Broken)?;
        let mut state = self.machine.state(Source::Writable(Writable::All(overlay)), budget);
        state.work = std::mem::take(&mut self.work);
        let (state, ended) = applying.apply(state);
        let mut state = state.ok_or(LocalFailure::Broken)?;
        self.fuel += state.fuel_used;
        self.overlay = state.yield_overlay();
        self.work = std::mem::take(&mut state.work);
        match ended {
            Ok(applying) => self.spent.applying = Some(applying),
            // What it did behind the last entry is nobody's.
            Err(CallError::Fault(_)) if self.work.under_way.is_empty() => {
                self.overlay()?.discard_entry();
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Applies the entries under way, one of which has failed in a shared instance, each in one of its own. Only what they do
    /// here counts: see [`super::Budgets`].
    fn run_each_alone(&mut self) -> Result<(), LocalFailure> {
        self.overlay()?.discard_entry();
        for _ in 0..self.work.take_back() {
            if !self.work.is_to_begin() {
                break;
            }
            match self.run_one(self.machine.budgets().alone) {
                Ok(()) => {}
                Err(CallError::Local(failure)) => return Err(failure),
                Err(CallError::Fault(fault)) => self.give_up(&fault)?,
            }
        }
        Ok(())
    }

    /// Answers an entry that the machine has failed on, of which nothing is left.
    fn give_up(&mut self, fault: &Fault) -> Result<(), LocalFailure> {
        let (revision, environment) = (self.work.revision, self.machine.environment());
        let overlay = self.overlay()?;
        overlay.discard_entry();
        let outcome = outcome::failed(fault, overlay, revision, environment);
        self.work.end(outcome);
        Ok(())
    }

    fn overlay(&mut self) -> Result<&mut Overlay, LocalFailure> {
        self.overlay.as_deref_mut().ok_or(LocalFailure::Broken)
    }

    fn failed(&self, failure: LocalFailure) -> ApplyError {
        let index = self.work.under_way.front().map_or(0, |entry| entry.index);
        ApplyError { index, failure }
    }

    fn finish(self) -> Result<Applied, ApplyError> {
        let cost = Cost { fuel: self.fuel, time: self.started.elapsed() };
        let Some(overlay) = self.overlay else { return Err(self.failed(LocalFailure::Broken)) };
        Ok(Applied { overlay: *overlay, outcomes: self.work.outcomes, spent: self.spent, cost })
    }
}

impl From<abi::Outcome> for Claim {
    fn from(outcome: abi::Outcome) -> Self {
        let events = outcome.events.into_iter();
        Claim {
            response: outcome.response.map_err(Rejection::from),
            revision: outcome.revision,
            events: events.map(|row| (row.table, row.key)).collect(),
            task_pending: outcome.task_pending,
        }
    }
}

impl From<abi::Rejection> for Rejection {
    fn from(rejection: abi::Rejection) -> Self {
        Rejection { code: rejection.code, message: rejection.message }
    }
}

impl HostState {
    /// Gives the overlay up; what runs afterwards has no tables.
    fn yield_overlay(&mut self) -> Option<Box<Overlay>> {
        match std::mem::replace(&mut self.source, Source::Nothing) {
            Source::Writable(Writable::All(overlay) | Writable::Rehearsed(overlay)) => {
                Some(overlay)
            }
            _ => None,
        }
    }

    pub(crate) fn into_overlay(mut self) -> Option<Box<Overlay>> {
        self.yield_overlay()
    }

    pub(crate) fn into_derivation(self) -> Option<Box<Rebuild>> {
        match self.source {
            Source::Writable(Writable::Derived(derivation)) => Some(derivation),
            _ => None,
        }
    }
}
