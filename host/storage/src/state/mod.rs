//! The member's state: the state machine's tables and the applied state. Only the apply thread
//! writes it.
//!
//! `commit` makes a batch visible, but not durable; `persist` makes all commits durable. After a
//! crash, the state is that of the last `persist` or of a later commit, never a partial batch, and
//! the Raft log is replayed from there. The log must therefore not be purged past the entry that
//! `persist` returned.
//!
//! `persist_in_background` only queues the buffered writes. A background thread writes and syncs
//! them (`write_behind`), and only log purging waits for it.
//!
//! Invariants:
//! - A commit never decreases the applied index or the revision.
//! - Readers (`Views`) never see derived tables that are being rebuilt.
//! - After a write fails, all later writes fail with the same error. Reads may fail too.
//! - Once a writer or reader finds damage in the file, all writes fail until a snapshot is
//!   installed.
//! - Views of the current file are valid only while the `State` exists. Views of a replaced file
//!   stay valid until they are dropped.

mod catalog;
mod catch_panic;
pub(crate) mod chunk;
pub(crate) mod database;
mod defragment;
mod layers;
mod overlay;
mod pages;
mod rebuild;
mod row_set;
mod scrub;
pub mod snapshot;
mod view;
mod write_behind;
mod write_buffer;

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::{fs, thread};

use bytes::Bytes;
use instar_config::limits;
use redb::{Durability, TableDefinition, WriteTransaction};

use self::catch_panic::{GuardedDatabase, guarded};
use self::database::{
    DiskUsage, FILE, Prepared, Totals, check_database, failed, fill, open_database, open_state,
    prepare, read, replace_from, table_name, write_applied_state,
};
pub use self::defragment::Defragmentation;
use self::defragment::DirtyKeys;
pub use self::overlay::{Overlay, Savepoint, Writes};
use self::pages::DamageListener;
pub use self::rebuild::Rebuild;
use self::row_set::RowSet;
pub use self::scrub::{Scrub, Scrubbed};
use self::snapshot::SnapshotReader;
use self::view::Stored;
pub use self::view::{View, Views};
use self::write_buffer::WriteBuffer;
use crate::file::{remove_if_exists, sync_directory};
use crate::tables::{TableId, TableKind, TableSpec};
use crate::{AppliedId, AppliedState, FileOpener, StorageError};

/// The single writer of the state.
pub struct State {
    path: PathBuf,
    opener: FileOpener,
    database: GuardedDatabase,
    usage: Usage,
    /// The keys written during a defragmentation.
    written: Option<Arc<DirtyKeys>>,
    specs: Arc<[TableSpec]>,
    /// Whether the file records its table list (see `catalog`).
    are_recorded: bool,
    derived: Vec<(TableId, RowSet)>,
    /// The rows in the file, and their totals.
    stored: Arc<Stored>,
    pub(crate) totals: Totals,
    /// Committed rows that are not in the file yet.
    buffer: WriteBuffer,
    /// The number of durable rows deleted since the last persist.
    removed_rows: u64,
    disk_usage: DiskUsage,
    /// The writer's view.
    latest: Arc<View>,
    /// The readers' view. It differs from `latest` only until derived tables are rebuilt.
    views: Views,
    failure: Option<StorageError>,
    listener: Option<DamageListener>,
}

/// Tracks the views of a file.
struct Usage {
    /// Each view of the file has a clone.
    in_use: Sender<Infallible>,
    /// Disconnects when the last clone is dropped.
    unused: Receiver<Infallible>,
}

impl Usage {
    fn new() -> Self {
        let (in_use, unused) = mpsc::channel();
        Self { in_use, unused }
    }
}

impl State {
    /// Checks that the state in a directory can be opened, without modifying it. Call it before
    /// opening the log, so that a member with a damaged state leaves its log untouched.
    pub fn check(directory: &Path, opener: &FileOpener) -> Result<(), StorageError> {
        check_database(&directory.join(FILE), opener)
    }

    /// Opens or creates the state in a directory. Derived tables are empty until `rebuild`.
    pub fn open(
        directory: &Path,
        opener: &FileOpener,
        specs: &[TableSpec],
    ) -> Result<Self, StorageError> {
        let path = directory.join(FILE);
        let database = open_state(&path, opener)?;
        let file = database.pages().clone();
        guarded(FILE, || Self::with_database(path, opener.clone(), database, specs.into()))
            .map_err(|error| file.explain(error))
    }

    fn with_database(
        path: PathBuf,
        opener: FileOpener,
        database: GuardedDatabase,
        specs: Arc<[TableSpec]>,
    ) -> Result<Self, StorageError> {
        let Prepared { applied_state, totals, specs, are_recorded } = prepare(&database, &specs)?;
        let derived: Vec<(TableId, RowSet)> = specs
            .iter()
            .filter(|spec| spec.kind == TableKind::Derived)
            .map(|spec| (spec.id, RowSet::default()))
            .collect();
        let usage = Usage::new();
        let disk_usage = DiskUsage::new(&path);
        let (stored, buffer) = (read(&database, &specs, &usage.in_use)?, WriteBuffer::default());
        let latest =
            View::new(applied_state, &specs, &stored, &buffer, &derived, disk_usage.size(totals));
        let latest = Arc::new(latest);
        Ok(Self {
            path,
            opener,
            database,
            usage,
            written: None,
            specs,
            are_recorded,
            derived,
            stored,
            totals,
            buffer,
            removed_rows: 0,
            disk_usage,
            views: Views::new(latest.clone()),
            latest,
            failure: None,
            listener: None,
        })
    }

    /// The writer's view of the last commit. Derived tables may not be rebuilt yet.
    pub fn view(&self) -> Arc<View> {
        self.latest.clone()
    }

    /// The error that stopped all writes, if any.
    pub fn failure(&self) -> Option<&StorageError> {
        self.failure.as_ref().or(self.database.pages().damage())
    }

    /// Like `failure`, but only for damage, which `install_snapshot` repairs.
    pub fn damage(&self) -> Option<&StorageError> {
        self.failure().filter(|failure| failure.is_damage())
    }

    /// Sets the listener for damage in the state file or its replacements. It is called once per
    /// file, on the thread that finds the damage, before that thread gets its error. It must be
    /// quick, and must not use the state.
    pub fn on_damage(&mut self, listener: impl Fn(&StorageError) + Send + Sync + 'static) {
        self.listener = Some(Arc::new(listener));
        self.database.pages().set_listener(self.listener.clone());
    }

    fn check_writable(&self) -> Result<(), StorageError> {
        self.failure().cloned().map_or(Ok(()), Err)
    }

    /// A handle from which readers get the latest complete view.
    pub fn views(&self) -> Views {
        self.views.clone()
    }

    /// An overlay over the latest view.
    pub fn overlay(&self) -> Overlay {
        Overlay::new(self.view())
    }

    /// Commits a batch, and publishes its view. The batch is not durable until `persist`.
    ///
    /// The batch's overlay must be based on the latest view.
    ///
    /// # Panics
    /// If the applied index or the revision would decrease. Only `install_snapshot` may do that.
    pub fn commit(
        &mut self,
        writes: Writes,
        applied_state: AppliedState,
    ) -> Result<Arc<View>, StorageError> {
        self.check_writable()?;
        // Outside `unless_failed`, which would report the panic as a corrupt file.
        assert_advances(self.latest.applied_state(), &applied_state);
        self.unless_failed(|state| {
            state.write_durable(&writes, &applied_state)?;
            state.write_derived(&writes);
            state.refresh(applied_state);
            state.views.publish(state.latest.clone());
            if let Some(written) = &state.written {
                written.note(&writes, |table| !state.is_derived(table));
            }
            Ok(state.view())
        })
    }

    /// Rebuilds the derived tables, and publishes them. `fill` receives empty tables and returns
    /// complete ones. If it fails, nothing changes.
    pub fn rebuild<E: From<StorageError>>(
        &mut self,
        fill: impl FnOnce(Rebuild) -> Result<Rebuild, E>,
    ) -> Result<(), E> {
        let empty = self.unless_failed(|state| {
            let derived = state.derived.iter().map(|(id, _)| (*id, RowSet::default()));
            Ok(state.view_with(&derived.collect::<Vec<_>>(), state.latest.applied_state().clone()))
        })?;
        let view = fill(Rebuild::new(empty))?.into_view();
        self.derived = view.derived();
        self.latest = Arc::new(view);
        self.views.publish(self.latest.clone());
        Ok(())
    }

    /// Adds empty tables for a state machine that is being activated. Readers see them after the
    /// next commit. This does not change the replicated state: an empty table is equivalent to a
    /// missing one.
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
            state.refresh(state.latest.applied_state().clone());
            Ok(())
        })
    }

    /// The number of durable rows deleted since the last persist. Deletions are scattered, so each
    /// may add a page that `persist` has to write.
    pub fn removed_rows(&self) -> u64 {
        self.removed_rows
    }

    /// Flushes the write buffer to the file if it is at least half full. Call it when idle.
    pub fn flush_if_half_full(&mut self) -> Result<(), StorageError> {
        match self.buffer.rows() < limits::WRITE_BUFFER_ROWS / 2 {
            true => Ok(()),
            false => self.flush_buffer(Durability::None),
        }
    }

    /// Makes all commits durable. Returns the last entry that is now on disk.
    pub fn persist(&mut self) -> Result<Option<AppliedId>, StorageError> {
        self.persist_in_background(drop)?;
        self.wait_for_disk()?;
        Ok(self.latest.applied_state().applied)
    }

    /// Calls `notice` once all earlier `persist_in_background` calls have completed or failed. It
    /// must be quick.
    pub fn when_on_disk(&self, notice: impl FnOnce(Result<(), StorageError>) + Send + 'static) {
        self.database.file().when_done(|done| notice(done.map_err(failed)));
    }

    /// Blocks until all earlier `persist_in_background` calls have completed.
    pub fn wait_for_disk(&mut self) -> Result<(), StorageError> {
        self.unless_failed(|state| {
            let (sender, receiver) = mpsc::channel();
            state.when_on_disk(move |done| sender.send(done).unwrap_or_default());
            receiver.recv().map_err(failed)?
        })
    }

    /// Whether background writes are pending.
    pub fn is_busy(&self) -> bool {
        self.database.file().is_busy()
    }

    /// Starts to make all commits durable. `on_disk` receives the last durable entry, or the error.
    pub fn persist_in_background(
        &mut self,
        on_disk: impl FnOnce(Result<Option<AppliedId>, StorageError>) + Send + 'static,
    ) -> Result<(), StorageError> {
        self.flush_buffer(Durability::Immediate)?;
        self.unless_failed(|state| {
            state.removed_rows = 0;
            let (applied, disk_usage) =
                (state.latest.applied_state().applied, state.disk_usage.clone());
            state.when_on_disk(move |done| {
                disk_usage.read();
                on_disk(done.map(|()| applied));
            });
            Ok(())
        })
    }

    /// Replaces the state with a snapshot file. Derived tables are empty afterwards, and readers
    /// see the old state until `rebuild` or the next commit.
    ///
    /// The new state is built in a separate file, so a crash leaves either the old state or the new
    /// one. A damaged snapshot changes nothing, and the state remains usable. Views of the old
    /// state remain valid. The old file is not read, so it may be damaged.
    pub fn install_snapshot(&mut self, snapshot: &Path) -> Result<Arc<View>, StorageError> {
        if self.damage().is_none() {
            self.check_writable()?;
        }
        let fresh = self.path.with_extension("new");
        if let Err(error) = self.build_from_snapshot(&fresh, snapshot) {
            // If this fails, the file is removed when the directory is next opened.
            drop(remove_if_exists(&fresh));
            return Err(error);
        }
        if let Err(error) = guarded(FILE, || self.put_in_place(&fresh)) {
            // Never report `Damaged` here: the old file is unlinked, and the new one is not open.
            return Err(self.failure.insert(failed(error)).clone());
        }
        Ok(self.view())
    }

    /// Atomically replaces a missing or unreadable state with a snapshot.
    pub fn replace(directory: &Path, snapshot: &Path) -> Result<(), StorageError> {
        let path = directory.join(FILE);
        replace_from(snapshot, &path)?;
        sync_directory(&path).map_err(|error| StorageError::path(&path, error))
    }

    /// Starts a defragmentation. This invalidates any earlier one, and installing a snapshot
    /// invalidates this one.
    pub fn begin_defragment(&mut self) -> Result<Defragmentation, StorageError> {
        self.check_writable()?;
        // The earlier one used the same file name.
        if self.written.take().is_some() {
            tracing::warn!("the previous defragmentation did not finish");
        }
        let work = Defragmentation::new(&self.path, &self.opener, &self.specs, self.views())?;
        self.written = Some(work.dirty_keys().clone());
        Ok(work)
    }

    /// Replaces the state file with the defragmented copy. All commits are durable afterwards, and
    /// views of the old file remain valid. After a failure before the rename, the state remains
    /// usable.
    pub fn finish_defragment(
        &mut self,
        mut work: Defragmentation,
    ) -> Result<Arc<View>, StorageError> {
        self.check_writable()?;
        if !self.written.take().is_some_and(|written| Arc::ptr_eq(&written, work.dirty_keys())) {
            let reason = "the state was replaced during the defragmentation; defragment again";
            return Err(StorageError::io(FILE, reason));
        }
        self.flush_buffer(Durability::None)?;
        let tables = (&*self.specs, self.are_recorded);
        let fresh = work.seal(&self.latest, tables, self.totals.bytes)?.to_owned();
        self.unless_failed(|state| {
            let database = state.rename(&fresh)?;
            let old = std::mem::replace(&mut state.database, database);
            let usage = std::mem::replace(&mut state.usage, Usage::new());
            state.disk_usage = DiskUsage::new(&state.path);
            state.stored = read(&state.database, &state.specs, &state.usage.in_use)?;
            state.refresh(state.latest.applied_state().clone());
            state.views.publish(state.latest.clone());
            retire(old, usage)?;
            Ok(state.view())
        })
    }

    fn build_from_snapshot(&self, fresh: &Path, snapshot: &Path) -> Result<(), StorageError> {
        let mut reader = SnapshotReader::open(snapshot)?;
        remove_if_exists(fresh)?;
        let database = open_database(fresh, &self.opener, limits::STATE_CACHE_BYTES)?;
        fill(&database, &mut reader, (&self.specs, self.are_recorded))
    }

    fn put_in_place(&mut self, fresh: &Path) -> Result<(), StorageError> {
        let database = self.rename(fresh)?;
        let (path, opener) = (self.path.clone(), self.opener.clone());
        let renewed = Self::with_database(path, opener, database, self.specs.clone())?;
        let old = std::mem::replace(self, renewed);
        (self.views, self.listener) = (old.views, old.listener);
        retire(old.database, old.usage)
    }

    /// Renames a complete file to the state file's name, and opens it.
    fn rename(&self, fresh: &Path) -> Result<GuardedDatabase, StorageError> {
        fs::rename(fresh, &self.path)
            .and_then(|()| sync_directory(&self.path))
            .map_err(|error| StorageError::path(&self.path, error))?;
        let database = open_state(&self.path, &self.opener).map_err(failed)?;
        // Damage that old views find in the old file no longer affects this state.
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

    /// Buffers a batch's durable rows, or writes them and the buffer to the file.
    fn write_durable(
        &mut self,
        writes: &Writes,
        applied_state: &AppliedState,
    ) -> Result<(), StorageError> {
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
        if self.buffer.has_room(rows, bytes) {
            let derived = &self.derived;
            self.buffer.add(writes, |table| derived.iter().all(|(id, _)| *id != table));
            return Ok(());
        }
        self.write_file(writes, applied_state, Durability::None)
    }

    fn flush_buffer(&mut self, durability: Durability) -> Result<(), StorageError> {
        self.unless_failed(|state| {
            let applied_state = state.latest.applied_state().clone();
            state.write_file(&Writes::default(), &applied_state, durability)?;
            state.refresh(applied_state);
            Ok(())
        })
    }

    /// Writes the buffered rows, then `writes`, to the file in one transaction.
    fn write_file(
        &mut self,
        writes: &Writes,
        applied_state: &AppliedState,
        durability: Durability,
    ) -> Result<(), StorageError> {
        let mut transaction = self.database.begin_write().map_err(failed)?;
        transaction.set_durability(durability).map_err(failed)?;
        if let Durability::Immediate = durability {
            // Reopening then takes milliseconds, regardless of size.
            transaction.set_quick_repair(true);
        }
        let mut totals = self.totals;
        for (table, rows) in self.buffer.tables() {
            totals = write_rows(&transaction, *table, rows.rows(), totals)?;
        }
        for (table, rows) in &writes.0 {
            if !rows.is_empty() && !self.is_derived(*table) {
                let rows = rows.iter().map(|(key, value)| (key.as_ref(), value.as_deref()));
                totals = write_rows(&transaction, *table, rows, totals)?;
            }
        }
        write_applied_state(&transaction, applied_state, totals.bytes)?;
        transaction.commit().map_err(failed)?;
        self.totals = totals;
        self.buffer = WriteBuffer::default();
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

    fn refresh(&mut self, applied_state: AppliedState) {
        self.latest = Arc::new(self.view_with(&self.derived, applied_state));
    }

    /// A view of the committed state with these derived tables.
    fn view_with(&self, derived: &[(TableId, RowSet)], applied_state: AppliedState) -> View {
        // An overwritten row counts twice until the buffer is flushed.
        let totals = Totals {
            rows: self.totals.rows + self.buffer.rows() as u64,
            bytes: self.totals.bytes + self.buffer.bytes() as u64,
        };
        let size = self.disk_usage.size(totals);
        View::new(applied_state, &self.specs, &self.stored, &self.buffer, derived, size)
    }
}

/// Stops the member before it commits a state that is older than the current one.
fn assert_advances(before: &AppliedState, after: &AppliedState) {
    let (from, to) = (before.applied_index(), after.applied_index());
    assert!(from <= to, "commit would move the applied index back from {from} to {to}");
    let (from, to) = (before.revision, after.revision);
    assert!(from <= to, "commit would move the revision back from {from} to {to}");
}

/// Writes rows of one table, deleting those without a value. Returns the updated totals.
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

/// Closes a replaced file once its last view is dropped. This runs on its own thread, because
/// closing waits for the disk.
fn retire(database: GuardedDatabase, Usage { in_use, unused }: Usage) -> Result<(), StorageError> {
    drop(in_use);
    let close = move || {
        let Err(mpsc::RecvError) = unused.recv();
        drop(database);
    };
    thread::Builder::new().name("state-retired".into()).spawn(close).map(drop).map_err(failed)
}
