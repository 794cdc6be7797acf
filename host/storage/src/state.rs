//! The machine's tables and the mark: the state of this member, written by the apply thread alone.
//!
//! `commit` makes a batch visible, not durable; `persist` brings everything committed to disk. After a crash the state
//! is that of the last `persist` or of a later commit, never between two of them, and the raft log is applied again
//! from there, so the log must not be purged past what `persist` has said.
//!
//! `persist_behind` takes its caller the time to hand over what has gathered; a thread writes it, and waits for the disk
//! (`ordered_file`). Nobody else does but who purges the log.
//!
//! Invariants:
//! - Readers (`Views`) never see derived tables that are being rebuilt.
//! - After the first failure of a write every further one fails with the same error. Views may fail then, too.
//! - Once damage is found in the file, by a reader too, every write fails with it, until a snapshot is installed.
//! - Views of the state's file live as long as the `State`, and no longer; those of a file that was replaced as long as
//!   somebody has them.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::{fs, thread};

use arc_swap::ArcSwap;
use bytes::Bytes;
use instar_config::limits;
use redb::{Durability, TableDefinition, WriteTransaction};

use crate::catch_panic::{Guarded, guarded};
use crate::defragment::{Defragmentation, Written};
use crate::overlay::Writes;
use crate::pages::DamageListener;
use crate::rebuild::Rebuild;
use crate::restore::builder::replace_from;
use crate::row_set::RowSet;
use crate::snapshot::SnapshotReader;
use crate::state_file::{
    FILE, Gauge, Prepared, Totals, check_database, failed, fill, open_database, open_state,
    prepare, read, remove_if_there, sync_directory, table_name, write_mark,
};
use crate::tables::{TableId, TableKind, TableSpec};
use crate::view::{Stored, View, Views};
use crate::write_buffer::Recent;
use crate::{AppliedId, AppliedState, FileOpener, Overlay, StorageError, catalog};

/// The single writer of the state.
pub struct State {
    path: PathBuf,
    backends: FileOpener,
    database: Guarded,
    usage: Usage,
    /// What is written during a defragmentation.
    written: Option<Arc<Written>>,
    specs: Arc<[TableSpec]>,
    /// Whether the file tells of its tables, since it has some that whoever opens it may not know.
    are_recorded: bool,
    derived: Vec<(TableId, RowSet)>,
    /// What the file has, and how much that is.
    stored: Arc<Stored>,
    pub(super) totals: Totals,
    /// What it is to be given next.
    recent: Recent,
    /// Durable rows that were removed since everything was on disk.
    removed_rows: u64,
    gauge: Gauge,
    /// What the writer sees.
    latest: Arc<View>,
    /// What everybody else sees: the same, but while derived tables are rebuilt.
    views: Views,
    failure: Option<StorageError>,
    listener: Option<DamageListener>,
}

/// Who uses a file.
struct Usage {
    /// Each view of the file has a clone.
    in_use: Sender<Infallible>,
    /// Ends when there is none left.
    unused: Receiver<Infallible>,
}

impl Usage {
    fn new() -> Self {
        let (in_use, unused) = mpsc::channel();
        Self { in_use, unused }
    }
}

impl State {
    /// Finds out whether the state in a directory can be opened, and changes nothing. To be asked before the log is
    /// opened, so that a member with a damaged state leaves its log as it is.
    pub fn check(directory: &Path, backends: &FileOpener) -> Result<(), StorageError> {
        check_database(&directory.join(FILE), backends)
    }

    /// Opens the state in a directory, or makes a new one. Derived tables are empty until `rebuild`.
    pub fn open(
        directory: &Path,
        backends: &FileOpener,
        specs: &[TableSpec],
    ) -> Result<Self, StorageError> {
        let path = directory.join(FILE);
        let database = open_state(&path, backends)?;
        let file = database.pages().clone();
        guarded(FILE, || Self::with_database(path, backends.clone(), database, specs.into()))
            .map_err(|error| file.explain(error))
    }

    fn with_database(
        path: PathBuf,
        backends: FileOpener,
        database: Guarded,
        specs: Arc<[TableSpec]>,
    ) -> Result<Self, StorageError> {
        let Prepared { mark, totals, specs, are_recorded } = prepare(&database, &specs)?;
        let derived: Vec<(TableId, RowSet)> = specs
            .iter()
            .filter(|spec| spec.kind == TableKind::Derived)
            .map(|spec| (spec.id, RowSet::default()))
            .collect();
        let usage = Usage::new();
        let gauge = Gauge::new(&path);
        let (stored, recent) = (read(&database, &specs, &usage.in_use)?, Recent::default());
        let latest = View::new(mark, &specs, &stored, &recent, &derived, gauge.size(totals));
        let latest = Arc::new(latest);
        Ok(Self {
            path,
            backends,
            database,
            usage,
            written: None,
            specs,
            are_recorded,
            derived,
            stored,
            totals,
            recent,
            removed_rows: 0,
            gauge,
            views: Views(Arc::new(ArcSwap::new(latest.clone()))),
            latest,
            failure: None,
            listener: None,
        })
    }

    /// The state as of the last commit, for the writer: derived tables may be half rebuilt.
    pub fn view(&self) -> Arc<View> {
        self.latest.clone()
    }

    /// Why nothing is written any more, once that is so.
    pub fn failure(&self) -> Option<&StorageError> {
        self.failure.as_ref().or(self.database.pages().damage())
    }

    /// The same if the reason is damage, which `install_snapshot` repairs.
    pub fn damage(&self) -> Option<&StorageError> {
        self.failure().filter(|failure| failure.is_damage())
    }

    /// Calls when damage is found in the state's file, or in one that replaces it: once for each file, on the thread that
    /// finds it, before that thread gets its error. It must be short, and must not use the state.
    pub fn on_damage(&mut self, listener: impl Fn(&StorageError) + Send + Sync + 'static) {
        self.listener = Some(Arc::new(listener));
        self.database.pages().set_listener(self.listener.clone());
    }

    fn check_writable(&self) -> Result<(), StorageError> {
        self.failure().cloned().map_or(Ok(()), Err)
    }

    /// Where anyone finds the latest view that is whole.
    pub fn views(&self) -> Views {
        self.views.clone()
    }

    /// An overlay over the latest view.
    pub fn overlay(&self) -> Overlay {
        Overlay::new(self.view())
    }

    /// Makes a batch part of the state, and publishes the view that shows it. Not durable before `persist`.
    ///
    /// The batch's overlay must have been made over the latest view.
    pub fn commit(
        &mut self,
        writes: Writes,
        mark: AppliedState,
    ) -> Result<Arc<View>, StorageError> {
        self.unless_failed(|state| {
            state.write_durable(&writes, &mark)?;
            state.write_derived(&writes);
            state.refresh(mark);
            state.views.0.store(state.latest.clone());
            if let Some(written) = &state.written {
                written.note(&writes, |table| !state.is_derived(table));
            }
            Ok(state.view())
        })
    }

    /// Makes the derived tables anew, and shows them to readers: `fill` is given empty ones, and gives them back whole. If
    /// it fails, nothing has changed.
    pub fn rebuild<E: From<StorageError>>(
        &mut self,
        fill: impl FnOnce(Rebuild) -> Result<Rebuild, E>,
    ) -> Result<(), E> {
        let empty = self.unless_failed(|state| {
            let derived = state.derived.iter().map(|(id, _)| (*id, RowSet::default()));
            Ok(state.view_with(&derived.collect::<Vec<_>>(), state.latest.mark.clone()))
        })?;
        let view = fill(Rebuild::new(empty))?.into_view();
        self.derived = view.derived();
        self.latest = Arc::new(view);
        self.views.0.store(self.latest.clone());
        Ok(())
    }

    /// Adds tables, empty ones: those of a machine that is to run from now on. Readers see them with the next commit.
    /// They are no change of the state: whether a member has an empty table or none makes no difference to anyone.
    pub fn declare(&mut self, specs: &[TableSpec]) -> Result<(), StorageError> {
        if specs.iter().all(|spec| self.specs.contains(spec)) {
            return Ok(());
        }
        self.unless_failed(|state| {
            let specs = catalog::joined(&state.specs, specs.iter().cloned())?;
            let mut transaction = state.database.begin_write().map_err(failed)?;
            transaction.set_durability(Durability::None).map_err(failed)?;
            catalog::record(&transaction, &specs)?;
            transaction.commit().map_err(failed)?;
            let is_new = |spec: &&TableSpec| !state.specs.contains(spec);
            let derived = specs.iter().filter(is_new).filter(|it| it.kind == TableKind::Derived);
            state.derived.extend(derived.map(|spec| (spec.id, RowSet::default())));
            state.specs = specs.into();
            state.are_recorded = true;
            state.stored = read(&state.database, &state.specs, &state.usage.in_use)?;
            state.refresh(state.latest.mark.clone());
            Ok(())
        })
    }

    /// How many durable rows were removed that the disk still has. They lie anywhere, so each may be another page that
    /// `persist` has to write.
    pub fn removed_rows(&self) -> u64 {
        self.removed_rows
    }

    /// Writes to the file what small batches have left, if that is much: to be called when nobody waits for it.
    pub fn make_room(&mut self) -> Result<(), StorageError> {
        match self.recent.rows() < limits::RECENT_ROWS / 2 {
            true => Ok(()),
            false => self.write_recent(Durability::None),
        }
    }

    /// Brings everything committed to disk, and says up to which entry the disk has it now.
    pub fn persist(&mut self) -> Result<Option<AppliedId>, StorageError> {
        self.persist_behind(drop)?;
        self.wait_for_disk()?;
        Ok(self.latest.mark().applied)
    }

    /// Calls when all that `persist_behind` was asked for is on disk, or has failed. It must be short.
    pub fn when_on_disk(&self, notice: impl FnOnce(Result<(), StorageError>) + Send + 'static) {
        self.database.file().when_done(|done| notice(done.map_err(failed)));
    }

    /// Waits until all that `persist_behind` was asked for is on disk.
    pub fn wait_for_disk(&mut self) -> Result<(), StorageError> {
        self.unless_failed(|state| {
            let (tell, told) = mpsc::channel();
            state.when_on_disk(move |done| tell.send(done).unwrap_or_default());
            told.recv().map_err(failed)?
        })
    }

    /// Whether something is on its way to the disk.
    pub fn is_busy(&self) -> bool {
        self.database.file().is_busy()
    }

    /// Begins to bring everything committed to disk, and tells when it is there, up to which entry, or that it failed.
    pub fn persist_behind(
        &mut self,
        on_disk: impl FnOnce(Result<Option<AppliedId>, StorageError>) + Send + 'static,
    ) -> Result<(), StorageError> {
        self.write_recent(Durability::Immediate)?;
        self.unless_failed(|state| {
            state.removed_rows = 0;
            let (applied, gauge) = (state.latest.mark().applied, state.gauge.clone());
            state.when_on_disk(move |done| {
                gauge.read();
                on_disk(done.map(|()| applied));
            });
            Ok(())
        })
    }

    /// Replaces the state by that of a snapshot file. Derived tables are empty afterwards, and readers
    /// see the state before until `rebuild`, or the next commit, shows them this one.
    ///
    /// The new state is a file of its own until it is whole and on disk; a crash leaves the old one or the new one. A
    /// snapshot that is damaged changes nothing, and the state remains usable. Views of the old state remain valid.
    /// Nothing of the old file is read, so it may be damaged.
    pub fn install_snapshot(&mut self, snapshot: &Path) -> Result<Arc<View>, StorageError> {
        if self.damage().is_none() {
            self.check_writable()?;
        }
        let fresh = self.path.with_extension("new");
        if let Err(error) = self.fill_beside(&fresh, snapshot) {
            // What remains of it is removed when the directory is opened next, if it cannot be removed now.
            drop(remove_if_there(&fresh));
            return Err(error);
        }
        if let Err(error) = guarded(FILE, || self.put_in_place(&fresh)) {
            // Not `Damaged`, whatever it was: the old file has lost its name, and the new one is not open.
            return Err(self.failure.insert(failed(error)).clone());
        }
        Ok(self.view())
    }

    /// Makes a snapshot the state of a directory whose own state is missing or cannot be opened. A crash or a failure leaves
    /// what was there, or the new state.
    pub fn replace(directory: &Path, snapshot: &Path) -> Result<(), StorageError> {
        let path = directory.join(FILE);
        replace_from(snapshot, &path)?;
        sync_directory(&path).map_err(|error| StorageError::path(&path, error))
    }

    /// Begins to move the rows to a new file. One that has begun before cannot be finished any more, and neither can
    /// this one once the state is replaced by a snapshot's.
    pub fn begin_defragment(&mut self) -> Result<Defragmentation, StorageError> {
        self.check_writable()?;
        // The file of an earlier one has the same name.
        if self.written.take().is_some() {
            tracing::warn!("a defragmentation was never finished");
        }
        let work = Defragmentation::new(&self.path, &self.backends, &self.specs, self.views())?;
        self.written = Some(work.written.clone());
        Ok(work)
    }

    /// Puts the new file, copied, in the place of the old one. Everything committed is on disk afterwards. Views of the
    /// old file remain valid. Where it fails before the file is in place, the state remains usable.
    pub fn finish_defragment(
        &mut self,
        mut work: Defragmentation,
    ) -> Result<Arc<View>, StorageError> {
        self.check_writable()?;
        if !self.written.take().is_some_and(|written| Arc::ptr_eq(&written, &work.written)) {
            let reason = "the state was replaced while it was defragmented; defragment again";
            return Err(StorageError::io(FILE, reason));
        }
        self.write_recent(Durability::None)?;
        let tables = (&*self.specs, self.are_recorded);
        let fresh = work.seal(&self.latest, tables, self.totals.bytes)?.to_owned();
        self.unless_failed(|state| {
            let database = state.rename(&fresh)?;
            let old = std::mem::replace(&mut state.database, database);
            let usage = std::mem::replace(&mut state.usage, Usage::new());
            state.gauge = Gauge::new(&state.path);
            state.stored = read(&state.database, &state.specs, &state.usage.in_use)?;
            state.refresh(state.latest.mark.clone());
            state.views.0.store(state.latest.clone());
            retire(old, usage)?;
            Ok(state.view())
        })
    }

    fn fill_beside(&self, fresh: &Path, snapshot: &Path) -> Result<(), StorageError> {
        let mut reader = SnapshotReader::open(snapshot)?;
        remove_if_there(fresh)?;
        let database = open_database(fresh, &self.backends, limits::STATE_CACHE_BYTES)?;
        fill(&database, &mut reader, (&self.specs, self.are_recorded))
    }

    fn put_in_place(&mut self, fresh: &Path) -> Result<(), StorageError> {
        let database = self.rename(fresh)?;
        let (path, backends) = (self.path.clone(), self.backends.clone());
        let renewed = Self::with_database(path, backends, database, self.specs.clone())?;
        let old = std::mem::replace(self, renewed);
        (self.views, self.listener) = (old.views, old.listener);
        retire(old.database, old.usage)
    }

    /// Gives a file that is whole the state's name, and opens it.
    fn rename(&self, fresh: &Path) -> Result<Guarded, StorageError> {
        fs::rename(fresh, &self.path)
            .and_then(|()| sync_directory(&self.path))
            .map_err(|error| StorageError::path(&self.path, error))?;
        let database = open_state(&self.path, &self.backends).map_err(failed)?;
        // Damage that old views still find in the old file is no longer this state's.
        self.database.pages().set_listener(None);
        database.pages().set_listener(self.listener.clone());
        Ok(database)
    }

    fn unless_failed<T>(
        &mut self,
        write: impl FnOnce(&mut Self) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        self.check_writable()?;
        let result = guarded(FILE, || {
            self.database.file().wait_for_room().map_err(failed)?;
            write(self)
        });
        let result = result.map_err(|error| self.database.pages().explain(error));
        if let Err(error) = &result {
            self.failure = Some(error.clone());
        }
        result
    }

    fn is_derived(&self, table: TableId) -> bool {
        self.derived.iter().any(|(id, _)| *id == table)
    }

    /// Has what a batch wrote wait until there is more, or writes all of it to the file.
    fn write_durable(&mut self, writes: &Writes, mark: &AppliedState) -> Result<(), StorageError> {
        let (mut rows, mut bytes, mut removed) = (0, 0, 0);
        for (table, key, value) in writes.rows().filter(|(table, ..)| !self.is_derived(*table)) {
            if !self.specs.iter().any(|spec| spec.id == table) {
                return Err(StorageError::NoTable(table));
            }
            rows += 1;
            bytes += key.len() + value.map_or(0, Bytes::len);
            removed += u64::from(value.is_none());
        }
        self.removed_rows += removed;
        if self.recent.has_room(rows, bytes) {
            let derived = &self.derived;
            self.recent.add(writes, |table| derived.iter().all(|(id, _)| *id != table));
            return Ok(());
        }
        self.write_file(writes, mark, Durability::None)
    }

    fn write_recent(&mut self, durability: Durability) -> Result<(), StorageError> {
        self.unless_failed(|state| {
            let mark = state.latest.mark.clone();
            state.write_file(&Writes::default(), &mark, durability)?;
            state.refresh(mark);
            Ok(())
        })
    }

    /// Writes to the file what has gathered, and then these, in one transaction.
    fn write_file(
        &mut self,
        writes: &Writes,
        mark: &AppliedState,
        durability: Durability,
    ) -> Result<(), StorageError> {
        let mut transaction = self.database.begin_write().map_err(failed)?;
        transaction.set_durability(durability).map_err(failed)?;
        if let Durability::Immediate = durability {
            // Reopening then takes milliseconds, whatever the size.
            transaction.set_quick_repair(true);
        }
        let mut totals = self.totals;
        for (table, rows) in self.recent.tables() {
            totals = write_rows(&transaction, *table, rows.rows(), totals)?;
        }
        for (table, rows) in &writes.0 {
            if !rows.is_empty() && !self.is_derived(*table) {
                let rows = rows.iter().map(|(key, value)| (key.as_ref(), value.as_deref()));
                totals = write_rows(&transaction, *table, rows, totals)?;
            }
        }
        write_mark(&transaction, mark, totals.bytes)?;
        transaction.commit().map_err(failed)?;
        self.totals = totals;
        self.recent = Recent::default();
        self.stored = read(&self.database, &self.specs, &self.usage.in_use)?;
        Ok(())
    }

    fn write_derived(&mut self, writes: &Writes) {
        for (table, rows) in &writes.0 {
            let Some((_, set)) = self.derived.iter_mut().find(|(id, _)| id == table) else {
                continue;
            };
            for (key, value) in rows {
                match value {
                    Some(value) => set.put(key, value),
                    None => set.delete(key),
                }
            }
        }
    }

    fn refresh(&mut self, mark: AppliedState) {
        self.latest = Arc::new(self.view_with(&self.derived, mark));
    }

    /// A view of what is committed, with these derived tables.
    fn view_with(&self, derived: &[(TableId, RowSet)], mark: AppliedState) -> View {
        // A row that is written over counts twice until it is in the file.
        let totals = Totals {
            rows: self.totals.rows + self.recent.rows() as u64,
            bytes: self.totals.bytes + self.recent.bytes() as u64,
        };
        let size = self.gauge.size(totals);
        View::new(mark, &self.specs, &self.stored, &self.recent, derived, size)
    }
}

/// Writes rows of one table, and removes those without a value; gives the totals afterwards.
fn write_rows<'a>(
    transaction: &WriteTransaction,
    table: TableId,
    rows: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
    mut totals: Totals,
) -> Result<Totals, StorageError> {
    let name = table_name(table);
    let definition = TableDefinition::<&[u8], &[u8]>::new(&name);
    let mut stored = transaction.open_table(definition).map_err(failed)?;
    for (key, value) in rows {
        let before = match value {
            Some(value) => stored.insert(key, value),
            None => stored.remove(key),
        };
        let before = before.map_err(failed)?.map(|old| key.len() + old.value().len());
        let after = value.map(|value| key.len() + value.len());
        totals.rows =
            (totals.rows + u64::from(after.is_some())).saturating_sub(u64::from(before.is_some()));
        totals.bytes =
            (totals.bytes + after.unwrap_or(0) as u64).saturating_sub(before.unwrap_or(0) as u64);
    }
    Ok(totals)
}

/// Closes a file that was replaced, when there are no views of it any more: on a thread, for it waits for the disk.
fn retire(database: Guarded, Usage { in_use, unused }: Usage) -> Result<(), StorageError> {
    drop(in_use);
    let close = move || {
        let Err(mpsc::RecvError) = unused.recv();
        drop(database);
    };
    thread::Builder::new().name("state-retired".into()).spawn(close).map(drop).map_err(failed)
}
