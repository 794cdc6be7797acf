//! Long work in steps: derived tables from durable ones, rows of an older schema into newer ones, and the machine's
//! own checks. Each step has an instance of its own, so that none can keep anything but its cursor.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use instar_config::limits::REHEARSAL_ROWS;
use instar_storage::{Overlay, Rebuild, StorageError, TableId, TableKind, Tables, View};
use wasmtime::component::{ComponentExportIndex, ComponentNamedList, Lift, Lower};
use xxhash_rust::xxh3::Xxh3;

use super::host_state::{HostState, Source, Writable};
use super::query::continuation;
use super::{Machine, abi};
use crate::runtime::{CallError, Fault, LocalFailure, StepError};

/// Stores the writes of a step, and gives the view that the next one starts from.
pub type Commit<'a> = dyn FnMut(Overlay) -> Result<Arc<View>, StorageError> + 'a;

impl Machine {
    /// Makes the derived tables, which must be empty, from the durable ones.
    pub fn rebuild(&self, tables: Rebuild) -> Result<Rebuild, StepError> {
        let export = &self.exports().rebuild;
        let (mut tables, mut cursor) = (Box::new(tables), Vec::new());
        loop {
            let source = Source::Writable(Writable::Derived(tables));
            let state = self.state(source, self.budgets().alone);
            let (reply, state) =
                self.step::<_, (abi::Progress,)>(state, export, (cursor.clone(),))?;
            tables = state.into_derivation().ok_or(LocalFailure::Broken)?;
            match reply.0 {
                abi::Progress::Done => return Ok(*tables),
                abi::Progress::More(next) => cursor = advanced(&cursor, next)?,
            }
        }
    }

    /// Turns durable rows of `from_schema` into those of this machine's schema.
    ///
    /// # Errors
    ///
    /// [`StepError::Refused`] if the machine does not know that schema. Steps before an error are committed: give it
    /// a state that can be thrown away, or that is put away as a whole afterwards.
    pub fn migrate(
        &self,
        from_schema: u32,
        mut view: Arc<View>,
        commit: &mut Commit<'_>,
    ) -> Result<(), StepError> {
        let mut cursor = Bytes::new();
        loop {
            let state = self.state(written_over(Overlay::new(view)), self.budgets().step);
            let (mut overlay, migrated) = self.migrate_in(state, from_schema, &cursor)?;
            overlay.finish_entry();
            view = commit(overlay).map_err(LocalFailure::Storage)?;
            match migrated {
                Migrated::More(next) => cursor = next,
                Migrated::Done => return Ok(()),
            }
        }
    }

    /// One step of [`Self::migrate`] over a state, with its writes, or without any if it failed. What fails it is the
    /// same on every replica: the machine's refusal, or its fault.
    ///
    /// # Errors
    ///
    /// This member cannot take the step, which is committed, so it must stop applying.
    pub fn migrate_step(
        &self,
        from_schema: u32,
        cursor: &[u8],
        view: &Arc<View>,
    ) -> Result<(Overlay, Result<Migrated, String>), LocalFailure> {
        let state = self.state(written_over(Overlay::new(view.clone())), self.budgets().step);
        match self.migrate_in(state, from_schema, cursor) {
            Ok((overlay, migrated)) => Ok((overlay, Ok(migrated))),
            Err(StepError::Failed(CallError::Local(failure))) => Err(failure),
            Err(StepError::Failed(CallError::Fault(fault))) => {
                tracing::error!("the machine failed on a step of its migration: {fault}");
                let stored = fault.stored(self.environment()).to_owned();
                Ok((Overlay::new(view.clone()), Err(stored)))
            }
            Err(StepError::Refused(reason) | StepError::Unfit(reason)) => {
                Ok((Overlay::new(view.clone()), Err(reason)))
            }
        }
    }

    /// Takes the steps of a migration over a state that nobody keeps, lets the machine check what came of it and make the
    /// derived rows anew, and says how long the steps take; or that something of it fails. Rows that have its schema already are
    /// only checked. It ends early after `patience`, which the derived rows have for themselves once more, or when it has written
    /// what may be held in memory.
    pub fn rehearse(
        &self,
        from_schema: u32,
        view: Arc<View>,
        patience: Duration,
    ) -> Result<DryRun, StepError> {
        let mut overlay = Overlay::new(view);
        overlay.declare(&self.description().tables);
        let began = Instant::now();
        let (mut rehearsal, mut cursor) = (DryRun::default(), Bytes::new());
        rehearsal.is_whole = from_schema == self.description().schema_version;
        let mut written_rows = Xxh3::new();
        while !rehearsal.is_whole
            && rehearsal.took < patience
            && overlay.rows_written() < REHEARSAL_ROWS
        {
            let started = Instant::now();
            let state = self.state(written_over(overlay), self.budgets().step);
            let (written, migrated) = self.migrate_in(state, from_schema, &cursor)?;
            overlay = written;
            written_rows.update(&overlay.finish_entry().to_le_bytes());
            let took = started.elapsed();
            rehearsal.steps += 1;
            rehearsal.took += took;
            rehearsal.longest = rehearsal.longest.max(took);
            match migrated {
                Migrated::More(next) => cursor = next,
                Migrated::Done => {
                    rehearsal.is_whole = true;
                    break;
                }
            }
        }
        rehearsal.written = written_rows.digest();
        if rehearsal.is_whole {
            let left = patience.saturating_sub(began.elapsed());
            if rehearsal.steps > 0 {
                self.rehearse_rebuild(&overlay, patience)?;
            }
            self.check_for(left, overlay)?;
        }
        Ok(rehearsal)
    }

    /// Has the machine make the derived rows anew, as it must on every member that starts, and compares them with those that are
    /// there: other members have these. It ends early as [`Self::rehearse`] does, and has compared nothing then.
    ///
    /// # Errors
    ///
    /// [`StepError::Unfit`] if it fails, or makes other rows.
    pub fn rehearse_rebuild(&self, overlay: &Overlay, patience: Duration) -> Result<(), StepError> {
        let Some(made) = self.rebuild_for(patience, overlay.without_derived())? else {
            let version = &self.description().version;
            tracing::info!("the rebuild of machine {version} was not rehearsed to its end");
            return Ok(());
        };
        let tables = self.description().tables.iter();
        for table in tables.filter(|table| table.kind == TableKind::Derived) {
            if digest_of(&made, table.id)? != digest_of(overlay, table.id)? {
                let name = &table.name;
                return Err(StepError::Unfit(format!(
                    "a member that restarts would have other rows than the others: `rebuild` makes other ones of table {name}"
                )));
            }
        }
        Ok(())
    }

    /// As [`Self::rebuild`], over a state that nobody keeps; none if it does not come to its end in this time.
    fn rebuild_for(
        &self,
        patience: Duration,
        mut overlay: Overlay,
    ) -> Result<Option<Overlay>, StepError> {
        let most_rows = overlay.rows_written() + REHEARSAL_ROWS;
        let (began, mut cursor) = (Instant::now(), Vec::new());
        while began.elapsed() < patience && overlay.rows_written() < most_rows {
            let source = Source::Writable(Writable::Rehearsed(Box::new(overlay)));
            let state = self.state(source, self.budgets().alone);
            let (export, parameters) = (&self.exports().rebuild, (cursor.clone(),));
            let stepped = self.step::<_, (abi::Progress,)>(state, export, parameters);
            let (reply, state) = stepped.map_err(not_rebuilt)?;
            overlay = *state.into_overlay().ok_or(LocalFailure::Broken)?;
            overlay.finish_entry();
            match reply.0 {
                abi::Progress::Done => return Ok(Some(overlay)),
                abi::Progress::More(next) => {
                    cursor = advanced(&cursor, next).map_err(not_rebuilt)?;
                }
            }
        }
        Ok(None)
    }

    /// As [`Self::check`], over a state that nobody keeps, as far as it comes in this time.
    fn check_for(&self, patience: Duration, mut overlay: Overlay) -> Result<(), StepError> {
        let (began, mut cursor) = (Instant::now(), Vec::new());
        while began.elapsed() < patience {
            let state = self.state(written_over(overlay), self.budgets().query);
            let (export, parameters) = (&self.exports().check, (cursor.clone(),));
            let (reply, state) =
                self.step::<_, (Result<abi::Progress, String>,)>(state, export, parameters)?;
            match reply.0.map_err(StepError::Refused)? {
                abi::Progress::Done => break,
                abi::Progress::More(next) => cursor = advanced(&cursor, next)?,
            }
            overlay = *state.into_overlay().ok_or(LocalFailure::Broken)?;
        }
        Ok(())
    }

    fn migrate_in(
        &self,
        state: HostState,
        from_schema: u32,
        cursor: &[u8],
    ) -> Result<(Overlay, Migrated), StepError> {
        let parameters = (from_schema, cursor.to_vec());
        let export = &self.exports().migrate;
        let (reply, state) =
            self.step::<_, (Result<abi::Progress, String>,)>(state, export, parameters)?;
        let migrated = match reply.0.map_err(StepError::Refused)? {
            abi::Progress::Done => Migrated::Done,
            abi::Progress::More(next) => Migrated::More(advanced(cursor, next)?.into()),
        };
        Ok((*state.into_overlay().ok_or(LocalFailure::Broken)?, migrated))
    }

    /// Checks the machine's own invariants.
    ///
    /// # Errors
    ///
    /// [`StepError::Refused`] with the first one that does not hold.
    pub fn check(&self, view: &Arc<View>) -> Result<(), StepError> {
        let export = &self.exports().check;
        let mut cursor = Vec::new();
        loop {
            let state = self.state(Source::View(view.clone()), self.budgets().query);
            let (reply, _) =
                self.step::<_, (Result<abi::Progress, String>,)>(state, export, (cursor.clone(),))?;
            match reply.0.map_err(StepError::Refused)? {
                abi::Progress::Done => return Ok(()),
                abi::Progress::More(next) => cursor = advanced(&cursor, next)?,
            }
        }
    }

    /// Calls an export in an instance made for it, and gives back what stood behind it.
    fn step<P, R>(
        &self,
        state: HostState,
        export: &ComponentExportIndex,
        parameters: P,
    ) -> Result<(R, HostState), CallError>
    where
        P: ComponentNamedList + Lower,
        R: ComponentNamedList + Lift + 'static,
    {
        let mut instance = self.instance(state)?;
        let export = instance.export(export)?;
        let reply = instance.call(&export, parameters)?;
        Ok((reply, instance.into_state()))
    }
}

/// What a failure of `rebuild` means to whoever is about to activate the machine.
fn not_rebuilt(error: CallError) -> StepError {
    match error {
        CallError::Local(failure) => failure.into(),
        CallError::Fault(fault) => StepError::Unfit(format!(
            "a member that restarts could not go on with it: `rebuild` fails: {fault}"
        )),
    }
}

/// XXH3-128 of a table's rows.
fn digest_of(tables: &impl Tables, table: TableId) -> Result<u128, StorageError> {
    let mut rows = Xxh3::new();
    tables.scan(table, &[], &[], false, &mut |key, value| {
        for part in [key, value] {
            rows.update(&(part.len() as u64).to_le_bytes());
            rows.update(part);
        }
        ControlFlow::Continue(())
    })?;
    Ok(rows.digest128())
}

/// What a migration would take, but for the disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DryRun {
    pub steps: u64,
    pub took: Duration,
    pub longest: Duration,
    /// Whether it came to its end.
    pub is_whole: bool,
    /// XXH3-64 of all that was written.
    pub written: u64,
}

/// Where a migration stands after a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Migrated {
    More(Bytes),
    Done,
}

/// What stands behind a call that may write every table.
fn written_over(overlay: Overlay) -> Source {
    Source::Writable(Writable::All(Box::new(overlay)))
}

/// The next cursor, which must not be the one before: a step that gets nowhere would be repeated for ever.
fn advanced(before: &[u8], next: Vec<u8>) -> Result<Vec<u8>, CallError> {
    if next == before {
        return Err(Fault::new("a step of its upkeep led back to where it began").into());
    }
    Ok(continuation(next)?.into())
}

impl From<Fault> for StepError {
    fn from(fault: Fault) -> Self {
        StepError::Failed(fault.into())
    }
}

impl From<StorageError> for StepError {
    fn from(error: StorageError) -> Self {
        LocalFailure::Storage(error).into()
    }
}

impl From<LocalFailure> for StepError {
    fn from(failure: LocalFailure) -> Self {
        StepError::Failed(failure.into())
    }
}
