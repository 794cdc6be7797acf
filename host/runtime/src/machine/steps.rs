//! Long operations that run in steps: rebuilding derived tables, migrating the schema, and the
//! state machine's consistency check. Each step gets a fresh instance, so only the cursor carries
//! over.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use instar_storage::{Overlay, Rebuild, View};
use wasmtime::component::{ComponentExportIndex, ComponentNamedList, Lift, Lower};

use super::host_state::{HostState, Source, Writable};
use super::query::continuation;
use super::{Machine, abi};
use crate::{CallError, Fault, LocalFailure, StepError};

/// Decides between two steps whether to go on. It gets the rows of the step's largest scan: a step
/// reads one page in order and looks up single rows, so their sum tells how far it has come.
pub type AfterStep<'a> = &'a mut dyn FnMut(u64) -> ControlFlow<()>;

/// The state of a migration after a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Migrated {
    More(Bytes),
    Done,
}

/// The result of one step of a migration.
pub struct MigrationStep {
    /// Has the step's writes, as an entry that has not ended.
    pub overlay: Overlay,
    pub migrated: Migrated,
    /// See [`AfterStep`].
    pub page_rows: u64,
}

impl Machine {
    /// Rebuilds the derived tables, which must be empty, from the durable ones.
    pub fn rebuild(&self, tables: Rebuild) -> Result<Rebuild, StepError> {
        self.rebuild_while(tables, &mut |_| ControlFlow::Continue(()))
    }

    pub fn rebuild_while(
        &self,
        tables: Rebuild,
        after_step: AfterStep<'_>,
    ) -> Result<Rebuild, StepError> {
        let export = &self.exports()?.rebuild;
        let mut tables = Box::new(tables);
        let mut cursor = Vec::new();
        loop {
            let source = Source::Writable(Writable::Derived(tables));
            let state = self.state(source, self.budgets().alone);
            let (reply, state) =
                self.step::<_, (abi::Progress,)>(state, export, (cursor.clone(),))?;
            let page_rows = state.page_rows;
            tables = state.into_rebuild().ok_or(LocalFailure::Broken)?;
            match reply.0 {
                abi::Progress::Done => return Ok(*tables),
                abi::Progress::More(next) => cursor = next_cursor(&cursor, next)?,
            }
            if after_step(page_rows).is_break() {
                return Err(StepError::Interrupted);
            }
        }
    }

    /// Runs one step of the migration from `from_schema` to this state machine's schema.
    ///
    /// # Errors
    ///
    /// [`StepError::Rejected`] if the state machine does not know that schema. A rejection or a
    /// fault is the same on every replica.
    pub fn migrate_step(
        &self,
        from_schema: u32,
        cursor: &[u8],
        overlay: Overlay,
    ) -> Result<MigrationStep, StepError> {
        let source = Source::Writable(Writable::All(Box::new(overlay)));
        let state = self.state(source, self.budgets().step);
        let parameters = (from_schema, cursor.to_vec());
        let export = &self.exports()?.migrate;
        let (reply, state) =
            self.step::<_, (Result<abi::Progress, String>,)>(state, export, parameters)?;
        let migrated = match reply.0.map_err(StepError::Rejected)? {
            abi::Progress::Done => Migrated::Done,
            abi::Progress::More(next) => Migrated::More(next_cursor(cursor, next)?.into()),
        };
        let page_rows = state.page_rows;
        let overlay = *state.into_overlay().ok_or(LocalFailure::Broken)?;
        Ok(MigrationStep { overlay, migrated, page_rows })
    }

    /// Checks the state machine's own invariants.
    ///
    /// # Errors
    ///
    /// [`StepError::Rejected`] with the first violated invariant.
    pub fn check(&self, view: &Arc<View>) -> Result<(), StepError> {
        self.check_while(view, &mut |_| ControlFlow::Continue(()))
    }

    pub fn check_while(
        &self,
        view: &Arc<View>,
        after_step: AfterStep<'_>,
    ) -> Result<(), StepError> {
        let export = &self.exports()?.check;
        let mut cursor = Vec::new();
        loop {
            let state = self.state(Source::View(view.clone()), self.budgets().query);
            let (reply, state) =
                self.step::<_, (Result<abi::Progress, String>,)>(state, export, (cursor.clone(),))?;
            match reply.0.map_err(StepError::Rejected)? {
                abi::Progress::Done => return Ok(()),
                abi::Progress::More(next) => cursor = next_cursor(&cursor, next)?,
            }
            if after_step(state.page_rows).is_break() {
                return Err(StepError::Interrupted);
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

/// Validates the next cursor. It must differ from the previous one, or the step would repeat
/// forever.
fn next_cursor(before: &[u8], next: Vec<u8>) -> Result<Vec<u8>, CallError> {
    if next == before {
        return Err(Fault::new("a step of its upkeep led back to where it began").into());
    }
    Ok(continuation(next)?.into())
}
