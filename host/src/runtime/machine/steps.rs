//! Long operations that run in steps: rebuilding derived tables, migrating the schema, and the
//! state machine's consistency check. Each step gets a fresh instance, so only the cursor carries
//! over.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use instar_config::limits::DRY_RUN_ROWS;
use instar_storage::{Overlay, Rebuild, StorageError, TableId, TableKind, Tables, View};
use wasmtime::component::{ComponentExportIndex, ComponentNamedList, Lift, Lower};
use xxhash_rust::xxh3::Xxh3;

use super::host_state::{HostState, Source, Writable};
use super::query::continuation;
use super::{Machine, abi};
use crate::runtime::{CallError, Fault, LocalFailure, StepError};

/// Commits the writes of a step, and returns the view for the next one.
pub type Commit<'a> = dyn FnMut(Overlay) -> Result<Arc<View>, StorageError> + 'a;

impl Machine {
    /// Rebuilds the derived tables, which must be empty, from the durable ones.
    pub fn rebuild(&self, tables: Rebuild) -> Result<Rebuild, StepError> {
        let export = &self.exports()?.rebuild;
        let mut tables = Box::new(tables);
        let mut cursor = Vec::new();
        loop {
            let source = Source::Writable(Writable::Derived(tables));
            let state = self.state(source, self.budgets().alone);
            let (reply, state) =
                self.step::<_, (abi::Progress,)>(state, export, (cursor.clone(),))?;
            tables = state.into_rebuild().ok_or(LocalFailure::Broken)?;
            match reply.0 {
                abi::Progress::Done => return Ok(*tables),
                abi::Progress::More(next) => cursor = next_cursor(&cursor, next)?,
            }
        }
    }

    /// Migrates durable rows from `from_schema` to this state machine's schema.
    ///
    /// # Errors
    ///
    /// [`StepError::Rejected`] if the state machine does not know that schema. Steps before an
    /// error stay committed, so use a state that can be discarded, or that is published atomically
    /// afterwards.
    pub fn migrate(
        &self,
        from_schema: u32,
        mut view: Arc<View>,
        commit: &mut Commit<'_>,
    ) -> Result<(), StepError> {
        let mut cursor = Bytes::new();
        loop {
            let state = self.state(writable(Overlay::new(view)), self.budgets().step);
            let (mut overlay, migrated) = self.migrate_in(state, from_schema, &cursor)?;
            overlay.finish_entry();
            view = commit(overlay).map_err(LocalFailure::Storage)?;
            match migrated {
                Migrated::More(next) => cursor = next,
                Migrated::Done => return Ok(()),
            }
        }
    }

    /// Runs one step of [`Self::migrate`] and returns its writes, or no writes if it failed. The
    /// inner error, a rejection or a fault, is the same on every replica.
    ///
    /// # Errors
    ///
    /// A local failure. The step is committed, so the member must stop applying.
    pub fn migrate_step(
        &self,
        from_schema: u32,
        cursor: &[u8],
        view: &Arc<View>,
    ) -> Result<(Overlay, Result<Migrated, String>), LocalFailure> {
        let state = self.state(writable(Overlay::new(view.clone())), self.budgets().step);
        match self.migrate_in(state, from_schema, cursor) {
            Ok((overlay, migrated)) => Ok((overlay, Ok(migrated))),
            Err(StepError::Failed(CallError::Local(failure))) => Err(failure),
            Err(StepError::Failed(CallError::Fault(fault))) => {
                tracing::error!("the state machine failed on a migration step: {fault}");
                let stored = fault.stored(self.environment()).to_owned();
                Ok((Overlay::new(view.clone()), Err(stored)))
            }
            Err(StepError::Rejected(reason) | StepError::Nondeterministic(reason)) => {
                Ok((Overlay::new(view.clone()), Err(reason)))
            }
        }
    }

    /// Dry-runs a migration on a throwaway overlay and times its steps, then runs `rebuild` and
    /// `check` on the result. Rows that already have the target schema are only checked.
    ///
    /// Stops early after `time_limit`, or when the writes reach the in-memory limit. The rebuild
    /// gets its own `time_limit`.
    pub fn dry_run(
        &self,
        from_schema: u32,
        view: Arc<View>,
        time_limit: Duration,
    ) -> Result<DryRun, StepError> {
        let mut overlay = Overlay::new(view);
        overlay.declare(&self.description().tables);
        let began = Instant::now();
        let mut report = DryRun::default();
        let mut cursor = Bytes::new();
        report.is_whole = from_schema == self.description().schema_version;
        let mut written_rows = Xxh3::new();
        while !report.is_whole && report.took < time_limit && overlay.rows_written() < DRY_RUN_ROWS
        {
            let started = Instant::now();
            let state = self.state(writable(overlay), self.budgets().step);
            let (written, migrated) = self.migrate_in(state, from_schema, &cursor)?;
            overlay = written;
            written_rows.update(&overlay.finish_entry().to_le_bytes());
            let took = started.elapsed();
            report.steps += 1;
            report.took += took;
            report.longest = report.longest.max(took);
            match migrated {
                Migrated::More(next) => cursor = next,
                Migrated::Done => {
                    report.is_whole = true;
                    break;
                }
            }
        }
        report.written = written_rows.digest();
        if report.is_whole {
            let left = time_limit.saturating_sub(began.elapsed());
            if report.steps > 0 {
                self.dry_run_rebuild(&overlay, time_limit)?;
            }
            self.check_for(left, overlay)?;
        }
        Ok(report)
    }

    /// Dry-runs `rebuild`, which every member runs at startup, and compares the result with the
    /// existing derived rows, which the other members have. If it stops early, as [`Self::dry_run`]
    /// can, nothing is compared.
    ///
    /// # Errors
    ///
    /// [`StepError::Nondeterministic`] if the rebuild fails or produces different rows.
    pub fn dry_run_rebuild(
        &self,
        overlay: &Overlay,
        time_limit: Duration,
    ) -> Result<(), StepError> {
        let Some(rebuilt) = self.rebuild_for(time_limit, overlay.without_derived())? else {
            let version = &self.description().version;
            tracing::info!(
                "the dry run of `rebuild` for machine {version} stopped early at its time or size \
             limit"
            );
            return Ok(());
        };
        let tables = self.description().tables.iter();
        for table in tables.filter(|table| table.kind == TableKind::Derived) {
            if digest_of(&rebuilt, table.id)? != digest_of(overlay, table.id)? {
                let name = &table.name;
                return Err(StepError::Nondeterministic(format!(
                    "a restarted member would diverge: `rebuild` produces different rows in table {name}"
                )));
            }
        }
        Ok(())
    }

    /// Like [`Self::rebuild`], on a throwaway overlay. `None` if it does not finish within the
    /// limits.
    fn rebuild_for(
        &self,
        time_limit: Duration,
        mut overlay: Overlay,
    ) -> Result<Option<Overlay>, StepError> {
        let max_rows = overlay.rows_written() + DRY_RUN_ROWS;
        let began = Instant::now();
        let mut cursor = Vec::new();
        while began.elapsed() < time_limit && overlay.rows_written() < max_rows {
            let source = Source::Writable(Writable::DryRun(Box::new(overlay)));
            let state = self.state(source, self.budgets().alone);
            let export = &self.exports()?.rebuild;
            let parameters = (cursor.clone(),);
            let stepped = self.step::<_, (abi::Progress,)>(state, export, parameters);
            let (reply, state) = stepped.map_err(rebuild_error)?;
            overlay = *state.into_overlay().ok_or(LocalFailure::Broken)?;
            overlay.finish_entry();
            match reply.0 {
                abi::Progress::Done => return Ok(Some(overlay)),
                abi::Progress::More(next) => {
                    cursor = next_cursor(&cursor, next).map_err(rebuild_error)?;
                }
            }
        }
        Ok(None)
    }

    /// Like [`Self::check`], on a throwaway overlay, for at most `time_limit`.
    fn check_for(&self, time_limit: Duration, mut overlay: Overlay) -> Result<(), StepError> {
        let began = Instant::now();
        let mut cursor = Vec::new();
        while began.elapsed() < time_limit {
            let state = self.state(writable(overlay), self.budgets().query);
            let export = &self.exports()?.check;
            let parameters = (cursor.clone(),);
            let (reply, state) =
                self.step::<_, (Result<abi::Progress, String>,)>(state, export, parameters)?;
            match reply.0.map_err(StepError::Rejected)? {
                abi::Progress::Done => break,
                abi::Progress::More(next) => cursor = next_cursor(&cursor, next)?,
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
        let export = &self.exports()?.migrate;
        let (reply, state) =
            self.step::<_, (Result<abi::Progress, String>,)>(state, export, parameters)?;
        let migrated = match reply.0.map_err(StepError::Rejected)? {
            abi::Progress::Done => Migrated::Done,
            abi::Progress::More(next) => Migrated::More(next_cursor(cursor, next)?.into()),
        };
        Ok((*state.into_overlay().ok_or(LocalFailure::Broken)?, migrated))
    }

    /// Checks the state machine's own invariants.
    ///
    /// # Errors
    ///
    /// [`StepError::Rejected`] with the first violated invariant.
    pub fn check(&self, view: &Arc<View>) -> Result<(), StepError> {
        let export = &self.exports()?.check;
        let mut cursor = Vec::new();
        loop {
            let state = self.state(Source::View(view.clone()), self.budgets().query);
            let (reply, _) =
                self.step::<_, (Result<abi::Progress, String>,)>(state, export, (cursor.clone(),))?;
            match reply.0.map_err(StepError::Rejected)? {
                abi::Progress::Done => return Ok(()),
                abi::Progress::More(next) => cursor = next_cursor(&cursor, next)?,
            }
        }
    }

    /// Calls an export in a fresh instance, and returns the result and the host state.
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

/// Converts a `rebuild` failure in a dry run into an error for the operator.
fn rebuild_error(error: CallError) -> StepError {
    match error {
        CallError::Local(failure) => failure.into(),
        CallError::Fault(fault) => StepError::Nondeterministic(format!(
            "a restarted member could not run it: `rebuild` fails: {fault}"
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

/// The measurements of a migration dry run. They exclude disk writes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DryRun {
    pub steps: u64,
    pub took: Duration,
    pub longest: Duration,
    /// Whether the migration ran to completion.
    pub is_whole: bool,
    /// XXH3-64 of all that was written.
    pub written: u64,
}

/// The state of a migration after a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Migrated {
    More(Bytes),
    Done,
}

/// The source for a call that may write every table.
fn writable(overlay: Overlay) -> Source {
    Source::Writable(Writable::All(Box::new(overlay)))
}

/// Validates the next cursor. It must differ from the previous one, or the step would repeat
/// forever.
fn next_cursor(before: &[u8], next: Vec<u8>) -> Result<Vec<u8>, CallError> {
    if next == before {
        return Err(Fault::new("a step of its upkeep led back to where it began").into());
    }
    Ok(continuation(next)?.into())
}
