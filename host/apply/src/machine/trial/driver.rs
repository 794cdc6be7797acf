//! Applies entries and migration steps to a private copy of a state.
//!
//! The copy is a view of the state, with the trial's writes kept in memory. If the writes outgrow
//! the memory limit, the work restarts on a copy on disk (`disk_copy`).
//!
//! Invariant: the state itself is never written.

use std::path::PathBuf;
use std::slice;
use std::sync::Arc;

use bytes::Bytes;
use instar_runtime::{Applied, Entry, LocalFailure, Machine, Outcome, ReusableInstance};
use instar_storage::{AppliedState, Overlay, View, Writes};

use super::disk_copy::DiskCopy;
use crate::machine::probation::{Probation, Regression};
use crate::machine::whole_state::{Progress, Unproven};

/// What a row in memory takes beside its key and value.
const ROW_OVERHEAD_BYTES: u64 = 64;

/// Where the copy may be.
#[derive(Debug, Clone)]
pub struct Room {
    pub memory_bytes: u64,
    /// The directory for a copy of the state on disk. It is created when needed, and deleted afterwards.
    pub directory: PathBuf,
}

/// How entries are divided among Wasm instances.
#[derive(Debug, Clone, Copy)]
pub enum Instances {
    OnePerEntry,
    /// As after `finalise`, in batches of this size.
    Reused(usize),
}

enum Store {
    Memory {
        left_bytes: u64,
    },
    /// The writes have not fitted in memory.
    Outgrown,
    Disk(Box<DiskCopy>),
}

pub struct Trial {
    view: Arc<View>,
    store: Store,
    last_index: u64,
}

impl Trial {
    /// For few writes. The copy also has the tables that `machine` adds.
    pub fn new(view: &Arc<View>, machine: &Machine) -> Self {
        Self {
            view: view.with_tables(&machine.description().tables),
            store: Store::Memory { left_bytes: u64::MAX },
            last_index: view.applied_state().applied_index(),
        }
    }

    /// Runs `work` on a copy in memory, and if that overflows, again on one on disk.
    pub fn within<T>(
        room: &Room,
        view: &Arc<View>,
        machine: &Machine,
        mut work: impl FnMut(&mut Self) -> Result<T, Unproven>,
    ) -> Result<(Self, T), Unproven> {
        let mut trial = Self::new(view, machine);
        trial.store = Store::Memory { left_bytes: room.memory_bytes };
        let result = work(&mut trial);
        if !matches!(trial.store, Store::Outgrown) {
            return Ok((trial, result?));
        }
        let no_room = |why: &dyn std::fmt::Display| {
            Unproven::Incomplete(format!("the migration needs a copy of the state on disk: {why}"))
        };
        trial = Self::new(view, machine);
        let copy = DiskCopy::of(view, &machine.description().tables, &room.directory)
            .map_err(|why| no_room(&why))?;
        (trial.view, trial.store) = (copy.view(), Store::Disk(Box::new(copy)));
        match work(&mut trial) {
            Err(Unproven::Local(failure)) => Err(no_room(&failure)),
            result => Ok((trial, result?)),
        }
    }

    pub fn view(&self) -> &Arc<View> {
        &self.view
    }

    pub fn revision(&self) -> u64 {
        self.view.applied_state().revision
    }

    /// Whether further writes of this size would make the work start again on disk.
    pub(super) fn would_outgrow(&self, bytes: u64) -> bool {
        matches!(self.store, Store::Memory { left_bytes } if left_bytes < bytes)
    }

    /// For writes that follow those that were committed.
    pub fn overlay(&self) -> Overlay {
        Overlay::new(self.view.clone())
    }

    /// Gives a command the next log index.
    pub fn entry(&mut self, command: Bytes) -> Entry {
        self.last_index += 1;
        Entry { index: self.last_index, time_ms: self.view.applied_state().time_ms, command }
    }

    /// Runs entries in one call, as after `finalise`.
    pub fn run(
        &self,
        machine: &Machine,
        instance: ReusableInstance,
        entries: &[Entry],
    ) -> Result<Applied, LocalFailure> {
        machine
            .apply_next(self.overlay(), instance, self.revision(), entries)
            .map_err(|error| error.failure)
    }

    /// Runs an entry as on probation. After a regression, the result is that of `trusted`.
    pub fn run_on_probation(
        &self,
        (machine, trusted): (&Machine, &Machine),
        checks_rows: bool,
        entry: &Entry,
    ) -> Result<(Applied, Option<Regression>), LocalFailure> {
        let probation = Probation {
            machine,
            previous: &|| Ok(trusted.clone()),
            checks_rows,
            observe: |_, _| {},
        };
        let applied = probation.apply(self.overlay(), self.revision(), slice::from_ref(entry));
        applied.map_err(|failure| LocalFailure::Resources(failure.to_string()))
    }

    /// Keeps the writes of a run, and returns its outcomes.
    pub fn commit(&mut self, applied: Applied) -> Result<Vec<Outcome>, LocalFailure> {
        let revision = applied.outcomes.last().map_or(self.revision(), |outcome| outcome.revision);
        self.keep(applied.overlay.into_writes(), revision)?;
        Ok(applied.outcomes)
    }

    pub(super) fn keep(&mut self, writes: Writes, revision: u64) -> Result<(), LocalFailure> {
        // The member's idle instance is reused on the state with its digest, so no copy may share that.
        let digest = self.view.applied_state().digest.wrapping_add(1);
        let applied_state = AppliedState { revision, digest, ..self.view.applied_state().clone() };
        let bytes = writes.bytes() as u64 + ROW_OVERHEAD_BYTES * writes.rows() as u64;
        self.view = match &mut self.store {
            Store::Disk(copy) => copy.commit(writes, applied_state)?,
            Store::Memory { left_bytes } if bytes <= *left_bytes => {
                *left_bytes -= bytes;
                self.view.with_batch(&writes, applied_state)?
            }
            store => {
                *store = Store::Outgrown;
                return Err(LocalFailure::Resources(
                    "the trial has outgrown its memory".to_owned(),
                ));
            }
        };
        Ok(())
    }

    /// Applies entries whose `digests` are known from a run with other instances. Returns the position
    /// and the outcome of the first that differs, which shows that the machine keeps state in memory.
    pub fn find_state_in_memory(
        mut self,
        machine: &Machine,
        (entries, digests): (&[Entry], &[u128]),
        instances: Instances,
        progress: Progress<'_>,
    ) -> Result<Option<(usize, Outcome)>, Unproven> {
        let size = if let Instances::Reused(size) = instances { size } else { 1 };
        let (mut instance, mut done) = (ReusableInstance::default(), 0);
        for batch in entries.chunks(size) {
            if progress(done as u64, entries.len() as u64).is_break() {
                return Err(Unproven::Cancelled);
            }
            let mut applied = self.run(machine, std::mem::take(&mut instance), batch)?;
            if let Instances::Reused(_) = instances {
                instance = std::mem::take(&mut applied.used_instance);
            }
            for outcome in self.commit(applied)? {
                if Some(&outcome.digest) != digests.get(done) {
                    return Ok(Some((done, outcome)));
                }
                done += 1;
            }
        }
        Ok(None)
    }

    /// Fails if entries have other results in one instance than they had in one each.
    pub fn check_stateless(
        self,
        machine: &Machine,
        alone: (&[Entry], &[u128]),
        progress: Progress<'_>,
    ) -> Result<(), Unproven> {
        const REASON: &str = "it keeps state in memory between entries, so members would diverge";
        match self.find_state_in_memory(machine, alone, Instances::Reused(usize::MAX), progress)? {
            Some(_) => Err(Unproven::Failed(REASON.to_owned())),
            None => Ok(()),
        }
    }
}
