//! The uncommitted state of a batch that involves modules.
//!
//! One log entry can take several *steps*: runs of the machine, and writes by the host between
//! them. Steps can be undone, because a module may reject or extend a request that the machine has
//! already applied.

use std::sync::Arc;

use bytes::Bytes;
use instar_runtime::{Applied, Cost, LocalFailure, Outcome, Rejection, ReusableInstance};
use instar_storage::{Overlay, Savepoint};

use crate::failure::ApplyFailure;
use crate::machine::auto_rollback::{Switch, run_commands};
use crate::machine::context::MachineContext;

pub(super) struct Draft<'a> {
    pub context: MachineContext<'a>,
    /// Shared with a module while it runs. `None` while the machine runs, or after it has failed.
    overlay: Option<Arc<Overlay>>,
    /// The machine's instance, if its tables are as it left them.
    instance: ReusableInstance,
    /// The revision after the last step.
    pub revision: u64,
    /// The outcomes of the current entry's steps.
    pub steps: Vec<Outcome>,
    /// Set if a step rolled back a machine on probation.
    switch: Option<Switch>,
}

/// A position between two steps.
#[derive(Clone, Copy)]
pub(super) struct Checkpoint {
    savepoint: Savepoint,
    revision: u64,
    steps: usize,
    has_switched: bool,
}

impl<'a> Draft<'a> {
    pub fn new(context: MachineContext<'a>) -> Self {
        let view = context.view();
        Draft {
            context,
            revision: view.applied_state().revision,
            overlay: Some(Arc::new(Overlay::new(view))),
            instance: ReusableInstance::default(),
            steps: Vec::new(),
            switch: None,
        }
    }

    pub fn tables(&self) -> Result<&Arc<Overlay>, LocalFailure> {
        self.overlay.as_ref().ok_or(LocalFailure::Broken)
    }

    /// For writes by the host. No module may be running.
    pub fn overlay(&mut self) -> Result<&mut Overlay, LocalFailure> {
        self.overlay.as_mut().and_then(Arc::get_mut).ok_or(LocalFailure::Broken)
    }

    fn take_overlay(&mut self) -> Result<Overlay, LocalFailure> {
        self.overlay.take().and_then(Arc::into_inner).ok_or(LocalFailure::Broken)
    }

    /// Adds a step with this response, which covers the host's writes since the last step.
    pub fn host_step(&mut self, response: Result<Bytes, Rejection>) -> Result<(), LocalFailure> {
        let (revision, environment) = (self.revision, self.context.environment());
        let outcome = Outcome::from_host(response, self.overlay()?, revision, environment);
        self.steps.push(outcome);
        Ok(())
    }

    fn end_host_writes(&mut self) -> Result<(), LocalFailure> {
        if self.tables()?.entry_is_empty() { Ok(()) } else { self.host_step(Ok(Bytes::new())) }
    }

    /// Runs the machine, and adds a step for each command. On probation there must be only one.
    pub fn run_machine(&mut self, commands: &[instar_runtime::Entry]) -> Result<(), ApplyFailure> {
        assert!(
            !self.context.slots.on_probation || commands.len() == 1,
            "a machine on probation runs one command at a time"
        );
        self.end_host_writes()?;
        let overlay = self.take_overlay()?;
        let instance = std::mem::take(&mut self.instance);
        let context = match &self.switch {
            Some((machine, slots)) => MachineContext { machine, slots, ..self.context },
            None => self.context,
        };
        let (applied, switch) = run_commands(context, overlay, instance, self.revision, commands)?;
        assert_eq!(applied.outcomes.len(), commands.len(), "every command must have one outcome");
        self.revision = applied.outcomes.last().map_or(self.revision, |it| it.revision);
        self.steps.extend(applied.outcomes);
        self.overlay = Some(Arc::new(applied.overlay));
        self.instance = applied.used_instance;
        if switch.is_some() {
            self.switch = switch;
        }
        Ok(())
    }

    pub fn checkpoint(&mut self) -> Result<Checkpoint, LocalFailure> {
        self.end_host_writes()?;
        Ok(Checkpoint {
            savepoint: self.overlay()?.savepoint(),
            revision: self.revision,
            steps: self.steps.len(),
            has_switched: self.switch.is_some(),
        })
    }

    /// Undoes everything since the checkpoint.
    pub fn roll_back(&mut self, checkpoint: Checkpoint) -> Result<(), LocalFailure> {
        assert!(
            checkpoint.steps <= self.steps.len() && checkpoint.revision <= self.revision,
            "a checkpoint is not used after the draft has returned to an earlier one"
        );
        let has_machine_steps = self.steps.len() > checkpoint.steps;
        if self.overlay()?.roll_back(checkpoint.savepoint) && has_machine_steps {
            // The instance may have cached rows that it wrote.
            self.instance = ReusableInstance::default();
        }
        self.revision = checkpoint.revision;
        self.steps.truncate(checkpoint.steps);
        if !checkpoint.has_switched {
            self.switch = None;
        }
        Ok(())
    }

    pub fn finish(
        mut self,
        outcomes: Vec<Outcome>,
    ) -> Result<(Applied, Option<Switch>), LocalFailure> {
        assert!(self.steps.is_empty(), "every step belongs to an outcome");
        let overlay = self.take_overlay()?;
        let cost = Cost::default();
        Ok((Applied { overlay, outcomes, used_instance: self.instance, cost }, self.switch))
    }
}
