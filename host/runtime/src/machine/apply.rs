//! Applies committed entries. The outcomes do not depend on how the entries are batched.

use std::sync::Arc;
use std::time::Instant;

use instar_storage::{Overlay, View};

use super::apply_instance::ApplyInstance;
use super::batch::ApplyBatch;
use super::host_state::{Source, Writable};
use super::outcome::{self, UncheckedOutcome};
use super::{Machine, abi};
use crate::{
    ApplyError, Budget, Budgets, CallError, Cost, Entry, Fault, LocalFailure, Outcome, Rejection,
};

/// The result of applying a batch.
pub struct Applied {
    /// The overlay, with the writes of all entries.
    pub overlay: Overlay,
    /// One per entry, in order.
    pub outcomes: Vec<Outcome>,
    /// The instance that applied the batch. Drop it only after the responses are sent.
    pub used_instance: ReusableInstance,
    pub cost: Cost,
}

impl Machine {
    /// Applies committed entries in order.
    ///
    /// The entries read and write `overlay`. `revision` is the revision before the first entry. An
    /// entry that faults is rejected with gRPC code 13 and leaves no writes.
    ///
    /// # Errors
    ///
    /// A local failure, after which the overlay and its writes are lost. The entries are committed,
    /// so the member must stop applying.
    pub fn apply(
        &self,
        overlay: Overlay,
        revision: u64,
        entries: &[Entry],
    ) -> Result<Applied, ApplyError> {
        self.apply_all(BatchRunner::new(self, overlay, revision, entries))
    }

    /// Like [`Self::apply`], in the instance that an earlier call for the same overlay used. The
    /// state machine's tables must be as that call left them.
    ///
    /// # Errors
    ///
    /// See [`Self::apply`].
    pub fn apply_next(
        &self,
        overlay: Overlay,
        used_instance: ReusableInstance,
        revision: u64,
        entries: &[Entry],
    ) -> Result<Applied, ApplyError> {
        let runner = BatchRunner::new(self, overlay, revision, entries);
        self.apply_all(BatchRunner { used_instance, ..runner })
    }

    /// Like [`Self::apply`], but begins no further entries once `should_continue` returns false.
    ///
    /// # Errors
    ///
    /// See [`Self::apply`].
    pub fn apply_while(
        &self,
        overlay: Overlay,
        revision: u64,
        entries: &[Entry],
        should_continue: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Result<Applied, ApplyError> {
        let mut runner = BatchRunner::new(self, overlay, revision, entries);
        runner.batch.should_continue = Some(Arc::new(should_continue));
        self.apply_all(runner)
    }

    fn apply_all(&self, mut runner: BatchRunner<'_>) -> Result<Applied, ApplyError> {
        let shared = self.budgets().shared;
        while runner.batch.can_begin() {
            match runner.run(shared) {
                Ok(()) => {}
                Err(CallError::Local(failure)) => return Err(runner.failed(failure)),
                Err(CallError::Fault(_)) => {
                    if let Err(failure) = runner.run_each_alone() {
                        return Err(runner.failed(failure));
                    }
                }
            }
        }
        runner.finish()
    }

    /// Applies entries during probation: each in its own instance, with a small budget (at least
    /// `fuel`), up to the first fault.
    ///
    /// Members batch entries differently, so a state machine that wrongly keeps state in memory
    /// between entries would make them diverge. A fresh instance per entry rules that out.
    ///
    /// A fault in the first entry becomes its outcome. A later entry that faults is left, with
    /// those after it, for the next call. The outcomes therefore cover a prefix of the entries, and
    /// only the first can be a fault.
    ///
    /// # Errors
    ///
    /// See [`Self::apply`].
    pub fn apply_on_probation(
        &self,
        overlay: Overlay,
        revision: u64,
        entries: &[Entry],
        fuel: u64,
    ) -> Result<Applied, ApplyError> {
        let Budgets { alone, probation, .. } = *self.budgets();
        let budget = Budget { fuel: fuel.clamp(probation.fuel, alone.fuel), ..probation };
        let mut runner = BatchRunner::new(self, overlay, revision, entries);
        while runner.batch.can_begin() {
            let fault = match runner.run_one(budget) {
                Ok(()) => continue,
                Err(CallError::Local(failure)) => return Err(runner.failed(failure)),
                Err(CallError::Fault(fault)) => fault,
            };
            let result = if runner.batch.outcomes.is_empty() {
                runner.reject(&fault)
            } else {
                runner.overlay().map(Overlay::discard_entry)
            };
            result.map_err(|failure| runner.failed(failure))?;
            break;
        }
        runner.finish()
    }

    /// The initial fuel limit for an entry or a query during probation.
    pub fn probation_fuel(&self) -> u64 {
        self.budgets().probation.fuel
    }

    /// The raised fuel limit during probation, for a request that cost the previous state machine
    /// `fuel`. `None` if it is no higher than the initial limit.
    pub fn more_on_probation(&self, fuel: u64) -> Option<u64> {
        let tolerated = fuel.saturating_mul(Budgets::PROBATION_FACTOR);
        if tolerated > self.probation_fuel() { Some(tolerated) } else { None }
    }

    /// Keeps the instance of the last batch for the next one, provided that batch starts from
    /// `state`. If it is not reusable, creates one in advance, which saves a lone client that
    /// latency. Call this when idle.
    pub fn keep_warm(&self, used_instance: ReusableInstance, state: &View) {
        // Ignore errors: the next batch retries and reports them.
        let Ok(mut idle_instance) = self.idle_instance() else { return };
        if let Some(mut instance) = used_instance.instance.filter(ApplyInstance::is_reusable) {
            instance.state_digest = Some(state.applied_state().digest);
            *idle_instance = Some(instance);
        } else if idle_instance.is_none() {
            *idle_instance = self.new_apply_instance().ok();
        }
    }

    /// Returns an instance for `overlay`: the idle one if it is unused or left exactly this state,
    /// otherwise a new one.
    pub(crate) fn take_apply_instance(
        &self,
        overlay: &Overlay,
    ) -> Result<ApplyInstance, CallError> {
        let is_changed = overlay.rows_written() > 0;
        let digest = overlay.base().applied_state().digest;
        let is_usable = |instance: &mut ApplyInstance| {
            instance.is_new() || !is_changed && instance.state_digest == Some(digest)
        };
        let idle_instance = self.idle_instance()?.take_if(is_usable);
        idle_instance.map_or_else(|| self.new_apply_instance(), Ok)
    }
}

/// The instance that applied a batch. Zeroing its memory takes as long as applying a small batch,
/// so it is kept at least until the responses are sent.
#[derive(Default)]
pub struct ReusableInstance {
    instance: Option<ApplyInstance>,
}

/// Drives one batch through as many instances as it needs.
struct BatchRunner<'a> {
    machine: &'a Machine,
    started: Instant,
    /// `None` while an instance runs: the instance then owns the overlay and `batch`.
    overlay: Option<Box<Overlay>>,
    batch: ApplyBatch,
    /// Fuel used by all instances so far.
    fuel: u64,
    used_instance: ReusableInstance,
}

impl<'a> BatchRunner<'a> {
    fn new(machine: &'a Machine, overlay: Overlay, revision: u64, entries: &[Entry]) -> Self {
        let outcomes = Vec::with_capacity(entries.len());
        let entries = entries.iter().cloned().collect();
        BatchRunner {
            machine,
            started: Instant::now(),
            overlay: Some(Box::new(overlay)),
            batch: ApplyBatch { entries, outcomes, revision, ..ApplyBatch::default() },
            fuel: 0,
            used_instance: ReusableInstance::default(),
        }
    }

    /// Applies entries in a shared instance.
    fn run(&mut self, budget: Budget) -> Result<(), CallError> {
        let instance = match self.used_instance.instance.take().filter(ApplyInstance::is_reusable) {
            Some(instance) => instance,
            None => self.machine.take_apply_instance(self.overlay()?)?,
        };
        self.run_in(instance, budget)
    }

    /// Applies the next entry in a fresh instance.
    fn run_one(&mut self, budget: Budget) -> Result<(), CallError> {
        let instance = self.machine.new_apply_instance()?;
        let rest = self.batch.entries.split_off(1);
        let result = self.run_in(instance, budget);
        self.batch.entries.extend(rest);
        result
    }

    fn run_in(&mut self, instance: ApplyInstance, budget: Budget) -> Result<(), CallError> {
        self.used_instance = ReusableInstance::default();
        let overlay = self.overlay.take().ok_or(LocalFailure::Broken)?;
        let mut state = self.machine.state(Source::Writable(Writable::All(overlay)), budget);
        state.batch = std::mem::take(&mut self.batch);
        let (state, result) = instance.apply(state);
        let mut state = state.ok_or(LocalFailure::Broken)?;
        self.fuel += state.call.fuel_used();
        self.overlay = state.take_overlay();
        self.batch = std::mem::take(&mut state.batch);
        match result {
            // Only `next` after `begin` can do this. It needs several entries in flight, so the
            // run of each alone never does.
            Ok(_) if !self.batch.in_flight.is_empty() => {
                return Err(Fault::new("it waited for entries before it had ended all").into());
            }
            Ok(instance) => self.used_instance.instance = Some(instance),
            // A fault after the last entry has ended belongs to no entry.
            Err(CallError::Fault(_)) if self.batch.in_flight.is_empty() => {
                self.overlay()?.discard_entry();
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// After a fault in a shared instance, reruns each in-flight entry in its own instance. Only
    /// this run counts: see [`Budgets`].
    fn run_each_alone(&mut self) -> Result<(), LocalFailure> {
        self.overlay()?.discard_entry();
        for _ in 0..self.batch.requeue_in_flight() {
            if !self.batch.can_begin() {
                break;
            }
            match self.run_one(self.machine.budgets().alone) {
                Ok(()) => {}
                Err(CallError::Local(failure)) => return Err(failure),
                Err(CallError::Fault(fault)) => self.reject(&fault)?,
            }
        }
        Ok(())
    }

    /// Discards the writes of the entry that faulted, and rejects it.
    fn reject(&mut self, fault: &Fault) -> Result<(), LocalFailure> {
        let revision = self.batch.revision;
        let environment = self.machine.environment();
        let overlay = self.overlay()?;
        overlay.discard_entry();
        let outcome = outcome::failed(fault, overlay, revision, environment);
        self.batch.end(outcome);
        Ok(())
    }

    fn overlay(&mut self) -> Result<&mut Overlay, LocalFailure> {
        self.overlay.as_deref_mut().ok_or(LocalFailure::Broken)
    }

    fn failed(&self, failure: LocalFailure) -> ApplyError {
        let index = self.batch.in_flight.front().map_or(0, |entry| entry.index);
        ApplyError { index, failure }
    }

    fn finish(self) -> Result<Applied, ApplyError> {
        let cost = Cost { fuel: self.fuel, time: self.started.elapsed() };
        let Some(overlay) = self.overlay else { return Err(self.failed(LocalFailure::Broken)) };
        Ok(Applied {
            overlay: *overlay,
            outcomes: self.batch.outcomes,
            used_instance: self.used_instance,
            cost,
        })
    }
}

impl From<abi::Outcome> for UncheckedOutcome {
    fn from(outcome: abi::Outcome) -> Self {
        let events = outcome.events.into_iter();
        UncheckedOutcome {
            response: outcome.response.map_err(Rejection::from),
            revision: outcome.revision,
            events: events.map(|row| (row.table, row.key)).collect(),
            task_pending: outcome.task_pending,
        }
    }
}
