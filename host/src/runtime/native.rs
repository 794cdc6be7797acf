//! The KV state machine linked natively, behind the same API as a component, to measure the
//! overhead of the sandbox.
//!
//! Not for production: a guest panic crashes the process, there is no fuel limit, and the linked
//! code runs no matter which component is loaded. Writes, outcomes and digests equal those of the
//! component.

use std::cell::RefCell;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use guest_kv::tables::{PastCount, Table};
use instar_config::Environment;
use instar_storage::{
    Overlay, Rebuild, StorageError, TableId, TableKind, TableSpec, Tables, View, component_digest,
};

use super::machine::imports::put_varint;
use super::machine::outcome;
use crate::metrics::MachineGauge;
use crate::runtime::engine::fuel::Budgets;
use crate::runtime::{
    Admission, AfterStep, Applied, ApplyError, Cost, Description, Entry, LocalFailure, Migrated,
    MigrationStep, Module, Outcome, QueryError, QueryResponse, Rejection, ReusableInstance, Route,
    RuntimeError, StepError, Telemetry,
};

/// Native stand-in for the WebAssembly `Runtime`.
pub struct Runtime;

impl Runtime {
    pub fn new(_cache_dir: Option<PathBuf>) -> Result<Self, RuntimeError> {
        Ok(Runtime)
    }

    pub fn with_shared_cache(_cache_dir: PathBuf) -> Result<Self, RuntimeError> {
        Ok(Runtime)
    }

    #[must_use]
    pub fn with_built_in(self, _built_in: super::BuiltInCode) -> Self {
        self
    }

    pub fn with_budgets(
        cache_dir: Option<PathBuf>,
        _budgets: Budgets,
    ) -> Result<Self, RuntimeError> {
        Self::new(cache_dir)
    }

    /// Always fails: modules need the sandbox.
    pub fn load_module(
        &self,
        _component: &[u8],
        _telemetry: &Arc<Telemetry>,
    ) -> Result<Module, RuntimeError> {
        let reason = "this server was built to run the machine natively, and runs no modules";
        Err(RuntimeError::Invalid(reason.to_owned()))
    }

    /// Does nothing: there is no cache.
    pub fn sweep(&self, _keep: impl Fn(&[u8; 32]) -> bool) {}

    pub fn load(&self, component: &[u8]) -> Result<Machine, RuntimeError> {
        let own = guest_kv::describe();
        let tables = own.tables.iter().map(|table| TableSpec {
            id: table.table,
            name: table.name.to_owned(),
            kind: match table.kind {
                guest_kv::tables::TableKind::Durable => TableKind::Durable,
                guest_kv::tables::TableKind::Derived => TableKind::Derived,
            },
        });
        let description = Description {
            name: own.name.to_owned(),
            version: own.version.to_owned(),
            schema_version: own.schema_version,
            tables: tables.collect(),
        };
        let digest = component_digest(component);
        Ok(Machine { description: Arc::new(description), digest, environment: Environment::OLDEST })
    }
}

/// Native stand-in for [`super::machine::Machine`].
#[derive(Clone)]
pub struct Machine {
    description: Arc<Description>,
    digest: [u8; 32],
    environment: Environment,
}

impl Machine {
    pub fn digest(&self) -> [u8; 32] {
        self.digest
    }

    pub fn description(&self) -> &Description {
        &self.description
    }

    /// Locks are not enforced on native code.
    pub fn with_locked(&self, _tables: Vec<TableId>) -> Self {
        self.clone()
    }

    /// Switches to another execution environment. A freshly loaded state machine uses the oldest.
    pub fn in_environment(self, environment: Environment) -> Self {
        Machine { environment, ..self }
    }

    pub fn environment(&self) -> Environment {
        self.environment
    }

    /// Does nothing: there is no code to compile.
    pub fn compile(&self) -> Result<(), RuntimeError> {
        Ok(())
    }

    pub fn reader(&self) -> Querier {
        Querier(())
    }

    /// Does nothing: there are no instances.
    pub fn keep_warm(&self, _used_instance: ReusableInstance, _state: &View) {}

    pub fn apply(
        &self,
        overlay: Overlay,
        revision: u64,
        entries: &[Entry],
    ) -> Result<Applied, ApplyError> {
        self.apply_while(overlay, revision, entries, || true)
    }

    pub fn apply_next(
        &self,
        overlay: Overlay,
        _used_instance: ReusableInstance,
        revision: u64,
        entries: &[Entry],
    ) -> Result<Applied, ApplyError> {
        self.apply(overlay, revision, entries)
    }

    /// The same as [`Self::apply`]: native code has no fuel limit.
    pub fn apply_on_probation(
        &self,
        overlay: Overlay,
        revision: u64,
        entries: &[Entry],
        _fuel: u64,
    ) -> Result<Applied, ApplyError> {
        self.apply(overlay, revision, entries)
    }

    pub fn more_on_probation(&self, _fuel: u64) -> Option<u64> {
        None
    }

    pub fn probation_fuel(&self) -> u64 {
        u64::MAX
    }

    pub fn apply_while(
        &self,
        mut overlay: Overlay,
        mut revision: u64,
        entries: &[Entry],
        should_continue: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Result<Applied, ApplyError> {
        let started = Instant::now();
        let mut outcomes = Vec::with_capacity(entries.len());
        for entry in entries {
            if !should_continue() {
                break;
            }
            let outcome = self
                .apply_entry(&mut overlay, revision, entry)
                .map_err(|failure| ApplyError { index: entry.index, failure })?;
            revision = outcome.revision;
            outcomes.push(outcome);
        }
        let cost = Cost { fuel: 0, time: started.elapsed() };
        Ok(Applied { overlay, outcomes, used_instance: ReusableInstance::default(), cost })
    }

    fn apply_entry(
        &self,
        overlay: &mut Overlay,
        before: u64,
        entry: &Entry,
    ) -> Result<Outcome, LocalFailure> {
        let mut rows = Rows::new(Source::Overlay(overlay));
        let Entry { index, time_ms, command } = entry;
        let entry = guest_kv::Entry { index: *index, time_ms: *time_ms, command };
        let returned = guest_kv::apply(&mut rows, entry);
        rows.finish()?;
        let unchecked = outcome::UncheckedOutcome {
            response: returned.response.map_err(Rejection::from),
            revision: returned.revision,
            events: returned.events.into_iter().map(|row| (row.table, row.key)).collect(),
            task_pending: returned.task_pending,
        };
        let kind = |table| self.description.kind(table);
        Ok(outcome::accept(unchecked, overlay, before, self.environment, kind).unwrap_or_else(
            |fault| {
                overlay.discard_entry();
                outcome::failed(&fault, overlay, before, self.environment)
            },
        ))
    }

    pub fn rebuild(&self, mut tables: Rebuild) -> Result<Rebuild, StepError> {
        let mut cursor = Vec::new();
        loop {
            let mut rows = Rows::new(Source::Rebuild(&mut tables));
            let progress = guest_kv::rebuild(&mut rows, &cursor);
            rows.finish()?;
            match progress {
                guest_kv::Progress::Done => return Ok(tables),
                guest_kv::Progress::More(next) => cursor = next,
            }
        }
    }

    /// Native code is never interrupted.
    pub fn rebuild_while(&self, tables: Rebuild, _: AfterStep<'_>) -> Result<Rebuild, StepError> {
        self.rebuild(tables)
    }

    pub fn check_while(&self, view: &Arc<View>, _: AfterStep<'_>) -> Result<(), StepError> {
        self.check(view)
    }

    pub fn migrate_step(
        &self,
        from_schema: u32,
        _cursor: &[u8],
        mut overlay: Overlay,
    ) -> Result<MigrationStep, StepError> {
        let mut rows = Rows::new(Source::Overlay(&mut overlay));
        let progress = guest_kv::migrate(&mut rows, from_schema);
        rows.finish()?;
        let migrated = match progress.map_err(StepError::Rejected)? {
            guest_kv::Progress::Done => Migrated::Done,
            guest_kv::Progress::More(next) => Migrated::More(next.into()),
        };
        Ok(MigrationStep { overlay, migrated, page_rows: 0 })
    }

    pub fn check(&self, view: &Arc<View>) -> Result<(), StepError> {
        let mut cursor = Vec::new();
        loop {
            let rows = Rows::new(Source::View(&**view));
            let progress = guest_kv::check(&rows, &cursor);
            rows.finish()?;
            match progress.map_err(StepError::Rejected)? {
                guest_kv::Progress::Done => return Ok(()),
                guest_kv::Progress::More(next) => cursor = next,
            }
        }
    }
}

/// Native stand-in for [`super::machine::query::Querier`].
pub struct Querier(());

impl Querier {
    pub fn admit(&mut self, request: &[u8], max_txn_ops: u32) -> Result<Admission, QueryError> {
        let limits = guest_kv::RequestLimits { operations: max_txn_ops };
        let admission = guest_kv::admit(request, limits).map_err(rejected)?;
        let route = match admission.route {
            guest_kv::Route::Write => Route::Write,
            guest_kv::Route::Read => Route::Read,
            guest_kv::Route::LocalRead => Route::LocalRead,
        };
        Ok(Admission { route, heavy: admission.heavy })
    }

    pub fn query(
        &mut self,
        view: &Arc<impl Tables>,
        request: &[u8],
    ) -> Result<QueryResponse, QueryError> {
        let rows = Rows::new(Source::View(&**view));
        let mut body = Body { rows: &rows, bytes: Vec::new() };
        let answered = guest_kv::query(&rows, &mut body, request);
        let body = Bytes::from(body.bytes);
        rows.finish()?;
        let guest_kv::Answered { revision, next } = answered.map_err(rejected)?;
        Ok(QueryResponse { revision, body, next: next.map(Bytes::from) })
    }

    pub fn query_within(
        &mut self,
        view: &Arc<impl Tables>,
        request: &[u8],
        _fuel: u64,
    ) -> Result<(QueryResponse, u64), QueryError> {
        Ok((self.query(view, request)?, 0))
    }

    pub fn query_for_module(
        &mut self,
        tables: &Arc<impl Tables>,
        request: &[u8],
        fuel: u64,
        _answer_bytes: usize,
    ) -> Result<(QueryResponse, u64), QueryError> {
        self.query_within(tables, request, fuel)
    }

    pub fn query_alone(
        &mut self,
        tables: &Arc<impl Tables>,
        request: &[u8],
        _budget: super::Budget,
    ) -> Result<QueryResponse, QueryError> {
        self.query(tables, request)
    }

    pub fn figures(&mut self, view: &Arc<View>) -> Result<Vec<MachineGauge>, QueryError> {
        let rows = Rows::new(Source::View(&**view));
        let figures = guest_kv::figures(&rows);
        rows.finish()?;
        let figure = |it: guest_kv::Figure| MachineGauge {
            name: it.name.to_owned(),
            help: it.help.to_owned(),
            value: it.value,
        };
        Ok(figures.map(figure).into())
    }

    pub fn next_task(&mut self, view: &Arc<View>) -> Result<Option<Bytes>, QueryError> {
        let rows = Rows::new(Source::View(&**view));
        let task = guest_kv::next_task(&rows);
        rows.finish()?;
        Ok(task.map(Bytes::from))
    }
}

fn rejected(rejection: guest_kv::Rejection) -> QueryError {
    QueryError::Rejected(rejection.into())
}

impl From<guest_kv::Rejection> for Rejection {
    fn from(rejection: guest_kv::Rejection) -> Self {
        Rejection { code: rejection.code, message: rejection.message }
    }
}

enum Source<'a> {
    View(&'a dyn Tables),
    Overlay(&'a mut Overlay),
    Rebuild(&'a mut Rebuild),
}

/// The guest's tables. The guest's API is infallible, so the first storage error is kept here and
/// invalidates the call's result.
struct Rows<'a> {
    source: Source<'a>,
    error: RefCell<Option<StorageError>>,
}

impl<'a> Rows<'a> {
    fn new(source: Source<'a>) -> Self {
        Rows { source, error: RefCell::new(None) }
    }

    fn finish(self) -> Result<(), LocalFailure> {
        self.error.into_inner().map_or(Ok(()), |error| Err(LocalFailure::Storage(error)))
    }

    fn tables(&self) -> &dyn Tables {
        match &self.source {
            Source::View(view) => *view,
            Source::Overlay(overlay) => *overlay,
            Source::Rebuild(rebuild) => *rebuild,
        }
    }

    fn keep<T: Default>(&self, result: Result<T, StorageError>) -> T {
        result.unwrap_or_else(|error| {
            self.error.borrow_mut().get_or_insert(error);
            T::default()
        })
    }
}

impl guest_kv::tables::Tables for Rows<'_> {
    fn get<R>(&self, table: Table, key: &[u8], read: impl FnOnce(&[u8]) -> R) -> Option<R> {
        let mut read = Some(read);
        let mut result = None;
        let found = self.tables().get(table, key, &mut |value| {
            result = read.take().map(|read| read(value));
        });
        self.keep(found);
        result
    }

    fn scan(
        &self,
        table: Table,
        start: &[u8],
        end: &[u8],
        limit: u32,
        visit: &mut guest_kv::tables::Visit<'_>,
    ) -> Option<Vec<u8>> {
        let mut rows = 0;
        let mut next = None;
        let scanned = self.tables().scan(table, start, end, false, &mut |key, value| {
            if rows == limit.max(1) {
                next = Some(key.to_vec());
                return ControlFlow::Break(());
            }
            rows += 1;
            visit(key, value)
        });
        self.keep(scanned);
        next
    }

    fn last<R>(
        &self,
        table: Table,
        start: &[u8],
        end: &[u8],
        read: impl FnOnce(&[u8], &[u8]) -> R,
    ) -> Option<R> {
        let mut read = Some(read);
        let mut result = None;
        let scanned = self.tables().scan(table, start, end, true, &mut |key, value| {
            result = read.take().map(|read| read(key, value));
            ControlFlow::Break(())
        });
        self.keep(scanned);
        result
    }

    fn count(&self, table: Table, start: &[u8], end: &[u8]) -> u64 {
        self.keep(self.tables().count(table, start, end))
    }

    fn count_at(&self, table: Table, start: &[u8], end: &[u8], revision: u64) -> Option<PastCount> {
        let past = self.keep(self.tables().count_at(table, start, end, revision))?;
        Some(PastCount { revision: past.revision, rows: past.rows })
    }

    fn put(&mut self, table: Table, key: &[u8], value: &[u8]) {
        let written = match &mut self.source {
            Source::View(_) => return,
            Source::Overlay(overlay) => overlay.put(table, key, value),
            Source::Rebuild(rebuild) => rebuild.put(table, key, value),
        };
        self.keep(written);
    }

    fn delete(&mut self, table: Table, key: &[u8]) {
        let deleted = match &mut self.source {
            Source::View(_) => return,
            Source::Overlay(overlay) => overlay.delete(table, key),
            Source::Rebuild(rebuild) => rebuild.delete(table, key),
        };
        self.keep(deleted);
    }
}

/// The body of a query response.
struct Body<'a> {
    rows: &'a Rows<'a>,
    bytes: Vec<u8>,
}

impl guest_kv::tables::Answer for Body<'_> {
    fn append(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    fn append_rows(&mut self, table: Table, keys: &[u8], key_length: u32, field: u32) {
        let tables = self.rows.tables();
        let found = tables.get_many(table, keys, key_length as usize, &mut |value| {
            put_varint(&mut self.bytes, u64::from(field) << 3 | 2);
            put_varint(&mut self.bytes, value.len() as u64);
            self.bytes.extend_from_slice(value);
            ControlFlow::Continue(())
        });
        self.rows.keep(found);
    }

    fn length(&self) -> u64 {
        self.bytes.len() as u64
    }
}
