//! The member's state: the state machine's tables and the applied state. Only the apply thread writes it.
//! *Durable* tables are stored in a redb file. *Derived* tables, such as the key index, are held in memory
//! and can be rebuilt from the durable ones.
//!
//! `commit` makes a batch visible, but not durable. `persist` makes all commits durable, and is called a
//! *checkpoint*. After a crash, the state is that of the last `persist` or of a later commit, never a partial
//! batch, and the Raft log is replayed from there. The log must therefore not be purged past the entry that
//! `persist` returned.
//!
//! In a running member, background threads write committed rows to redb (`job_queue`), and another thread
//! writes redb's pages to disk and syncs them (`write_behind`). A commit waits for these threads only if a
//! queue is full or the disk is short of space. Purging the log always waits for them.
//!
//! Invariants:
//! - A commit never decreases the applied index, the revision or the format.
//! - Readers (`Views`) never see derived tables that are being rebuilt.
//! - After a write fails, all later writes fail with the same error. Reads may fail too.
//! - Once a writer or reader finds damage in the file, all writes fail until a snapshot is
//!   installed.
//! - Views of the current file are valid only while the `State` exists. Views of a replaced file
//!   stay valid until they are dropped.

mod blocks;
mod buffered_rows;
mod cache;
mod catalog;
mod catch_panic;
pub(crate) mod chunk;
mod compressed;
pub(crate) mod database;
mod defragment;
mod derived;
mod file_rows;
mod file_writer;
mod file_writes;
mod free_pages;
mod job_queue;
mod layers;
mod overlay;
pub(crate) mod pages;
mod rebuild;
mod reclaim;
mod removals;
mod replace;
mod revocable;
mod row_writer;
mod saved_derived;
mod scrub;
mod size;
pub mod snapshot;
mod spill;
mod table_writes;
mod value;
mod view;
mod write_behind;
mod write_buffer;
mod writes;

use std::convert::Infallible;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use instar_env::Bug;
use instar_env::mpsc::{self, Receiver, SyncSender};
use redb::Durability;

use self::cache::cache_bytes;
use self::catch_panic::{GuardedDatabase, guarded, unguarded};
use self::database::{FILE, Prepared, check_database, failed, open_state, prepare, read};
pub use self::defragment::Defragmentation;
use self::defragment::DirtyKeys;
use self::derived::{DerivedTable, RowSet, packed_table};
pub use self::derived::{KeySet, KeySetBuilder};
use self::file_writer::{FileWriter, Write, wait_for_room};
use self::free_pages::Search;
use self::job_queue::{JobQueue, Kind};
pub use self::overlay::{Overlay, Savepoint};
use self::pages::DamageListener;
pub use self::rebuild::Rebuild;
use self::reclaim::Reclaim;
use self::row_writer::Contents;
use self::saved_derived::Saver;
pub use self::scrub::{Scrub, Scrubbed};
pub use self::size::Size;
use self::size::{DiskUsage, Totals};
use self::view::Stored;
pub use self::view::{View, Views};
use self::write_buffer::WriteBuffer;
pub use self::writes::Writes;
use crate::budget::{DataFile, Purpose};
use crate::limits;
use crate::tables::{TableId, TableKind, TableSpec};
use crate::{AppliedId, AppliedState, DiskBudget, FileOpener, StateFormat, StorageError};

/// The derived table of the keys that are not deleted. Its size estimates the tombstones that deleting all
/// keys would add. If the state has no such table, the size of all derived tables is used.
const LIVE_KEYS: &str = "current";

/// The single writer of the state.
pub struct State {
    path: Arc<Path>,
    opener: FileOpener,
    budget: DiskBudget,
    /// Dropped before `database`, whose transactions it holds.
    queue: JobQueue,
    /// The next transaction gets the writer from here.
    writer: Receiver<FileWriter>,
    database: Arc<GuardedDatabase>,
    /// The bounds on the size of the page cache, and its size for this file.
    cache_bounds: RangeInclusive<usize>,
    cache_bytes: usize,
    usage: Usage,
    /// The keys written during a defragmentation.
    written: Option<Arc<DirtyKeys>>,
    specs: Arc<[TableSpec]>,
    /// Whether the file records its table list (see `catalog`).
    are_recorded: bool,
    derived: Vec<(TableId, DerivedTable)>,
    saver: Saver,
    /// The rows in the file.
    stored: Arc<Stored>,
    /// Whether `stored` reads a checkpoint, with no transaction after it.
    is_at_checkpoint: bool,
    pub(crate) contents: Contents,
    /// The highest total size of rows that the file has held.
    peak_bytes: u64,
    /// The durable rows that were put since the file was opened.
    put: Totals,
    /// Committed rows that are not in the file yet.
    buffer: WriteBuffer,
    reclaim: Reclaim,
    last_search: Option<Search>,
    /// The size of the durable rows written since the last checkpoint.
    written_bytes: usize,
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
    in_use: SyncSender<Infallible>,
    /// Disconnects when the last clone is dropped.
    unused: Receiver<Infallible>,
}

impl Usage {
    fn new() -> Self {
        let (in_use, unused) = mpsc::sync_channel(1);
        Self { in_use, unused }
    }
}

impl State {
    /// Checks that the state in a directory can be opened, without modifying it. Call it before
    /// opening the log, so that a member with a damaged state leaves its log untouched.
    pub fn check(directory: &Path, opener: &FileOpener) -> Result<(), StorageError> {
        check_database(&directory.join(FILE), opener)
    }

    /// Opens or creates the state in a directory. Derived tables are empty until `load_derived` or
    /// `rebuild`.
    pub fn open(
        directory: &Path,
        opener: &FileOpener,
        specs: &[TableSpec],
    ) -> Result<Self, StorageError> {
        Self::open_with_cache(
            directory,
            opener,
            specs,
            limits::STATE_CACHE_BYTES..=limits::STATE_CACHE_BYTES,
        )
    }

    /// Like `open`, with bounds on the size of the page cache. Queued writes take up to half as much again.
    pub fn open_with_cache(
        directory: &Path,
        opener: &FileOpener,
        specs: &[TableSpec],
        cache_bounds: RangeInclusive<usize>,
    ) -> Result<Self, StorageError> {
        Self::open_within(directory, opener, specs, cache_bounds, DiskBudget::default())
    }

    /// Like `open_with_cache`, for a running member.
    pub fn open_within(
        directory: &Path,
        opener: &FileOpener,
        specs: &[TableSpec],
        cache_bounds: RangeInclusive<usize>,
        budget: DiskBudget,
    ) -> Result<Self, StorageError> {
        let path: Arc<Path> = directory.join(FILE).into();
        let database = open_state(
            &path,
            &budget.opener(opener, Purpose::Essential(DataFile::State)),
            cache_bytes(&DiskUsage::new(&path), &cache_bounds),
        )?;
        let file = database.pages().clone();
        guarded(FILE, || {
            Self::with_database(path, opener.clone(), budget, database, specs, cache_bounds)
        })
        .map_err(|error| file.explain(error))
    }

    fn with_database(
        path: Arc<Path>,
        opener: FileOpener,
        budget: DiskBudget,
        database: GuardedDatabase,
        specs: &[TableSpec],
        cache_bounds: RangeInclusive<usize>,
    ) -> Result<Self, StorageError> {
        let Prepared { applied_state, contents, peak_bytes, specs, are_recorded } =
            prepare(&database, specs)?;
        let derived = empty_derived(specs.iter(), applied_state.revision);
        let usage = Usage::new();
        let disk_usage = DiskUsage::new(&path);
        let cache_bytes = cache_bytes(&disk_usage, &cache_bounds);
        let stored = read(&database, &specs, &contents, None, &usage.in_use, &budget)?;
        let buffer = WriteBuffer::default();
        let size = size(&contents, peak_bytes, &buffer, &derived, &disk_usage);
        let latest = Arc::new(View::new(applied_state, &specs, &stored, &buffer, &derived, size));
        Ok(Self {
            path,
            opener,
            budget,
            queue: JobQueue::default(),
            writer: FileWriter::first(contents, stored.removals().clone(), peak_bytes)?,
            database: Arc::new(database),
            cache_bounds,
            cache_bytes,
            usage,
            written: None,
            specs,
            are_recorded,
            derived,
            saver: Saver::open(stored.transaction())?,
            stored,
            is_at_checkpoint: false,
            contents,
            peak_bytes,
            put: Totals::default(),
            buffer,
            reclaim: Reclaim::default(),
            last_search: None,
            written_bytes: 0,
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

    pub fn budget(&self) -> &DiskBudget {
        &self.budget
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
    /// # Panics
    /// If the batch's overlay is not based on the latest view, or if the applied index or the
    /// revision would decrease. Only `install_snapshot` may do that.
    pub fn commit(
        &mut self,
        writes: Writes,
        applied_state: AppliedState,
    ) -> Result<Arc<View>, StorageError> {
        self.check_writable()?;
        // Outside `unless_failed`, which would report the panic as a corrupt file.
        assert_advances(self.latest.applied_state(), &applied_state);
        let latest_index = self.latest.applied_state().applied_index();
        assert_eq!(writes.base_index, latest_index, "commit of a batch that read an older view");
        let writes = Arc::new(writes);
        let view = self.unless_failed(|state| {
            state.write_durable(&writes, &applied_state)?;
            state.write_derived(&writes, applied_state.revision)?;
            // Views can read spilled rows only from the file.
            state.wait_while(|_| writes.has_spilled())?;
            state.refresh(applied_state);
            state.views.publish(state.latest.clone());
            // Only a running defragmentation holds the keys too.
            state.written.take_if(|written| Arc::strong_count(written) == 1);
            if let Some(written) = &state.written
                && !Bug::DefragmentationLosesWrites.is_planted()
            {
                written.note(&writes, |table| !state.is_derived(table))?;
            }
            if state.saver.is_full() {
                state.flush(Write::Rows)?;
            }
            Ok(state.view())
        })?;
        if cfg!(debug_assertions) {
            self.assert_derived_written(&writes);
        }
        Ok(view)
    }

    /// Like `commit`, and then replaces the derived tables if the caller passes new ones.
    pub fn commit_with(
        &mut self,
        writes: Writes,
        applied_state: AppliedState,
        derived: Option<Rebuild>,
    ) -> Result<Arc<View>, StorageError> {
        let view = self.commit(writes, applied_state)?;
        let Some(derived) = derived else { return Ok(view) };
        self.rebuild(|_| Ok::<_, StorageError>(derived))?;
        Ok(self.view())
    }

    /// Checks one written row of each derived table, and the nodes above it. Checking all would take
    /// longer than the commit.
    fn assert_derived_written(&self, writes: &Writes) {
        for (table, derived) in &self.derived {
            let written = writes.tables.iter().find(|(id, _)| id == table);
            if let Some((key, value)) = written.and_then(|(_, rows)| rows.last()) {
                assert_eq!(
                    derived.rows.get(key, <[u8]>::to_vec).as_deref(),
                    value.as_deref(),
                    "a derived row was not written"
                );
                derived.rows.assert_valid(Some(key));
            }
        }
    }

    /// Rebuilds the derived tables, and publishes them. `fill` receives empty tables and returns
    /// complete ones. If it fails, nothing changes.
    pub fn rebuild<E: From<StorageError>>(
        &mut self,
        fill: impl FnOnce(Rebuild) -> Result<Rebuild, E>,
    ) -> Result<(), E> {
        self.check_writable()?;
        let applied_state = self.latest.applied_state().clone();
        let empty = empty_derived(self.specs.iter(), applied_state.revision);
        let Rebuild { view, .. } = fill(Rebuild::new(self.view_with(&empty, applied_state)))?;
        self.saver.start();
        self.publish_derived(view.derived());
        if cfg!(debug_assertions) {
            self.derived.iter().for_each(|(_, table)| table.rows.assert_valid(None));
        }
        Ok(())
    }

    /// Loads the derived tables from the file, and publishes them. Returns false if the file does
    /// not hold them for its applied state; `rebuild` is then needed.
    pub fn load_derived(&mut self) -> Result<bool, StorageError> {
        self.wait_until_written()?;
        self.unless_failed(|state| {
            let ids: Vec<TableId> = state.derived.iter().map(|(id, _)| *id).collect();
            let applied_state = state.latest.applied_state();
            let loaded =
                state.saver.load(&state.stored, applied_state, &ids, packed_table(&state.specs))?;
            let Some(sets) = loaded else { return Ok(false) };
            let tables =
                sets.into_iter().map(|rows| DerivedTable::new(rows, applied_state.revision));
            state.publish_derived(ids.into_iter().zip(tables).collect());
            Ok(true)
        })
    }

    /// Shows readers an installed snapshot whose derived tables cannot be rebuilt yet.
    pub fn publish_without_derived(&self) {
        self.views.publish(self.view());
    }

    /// Whether `save_derived_step` has work to do. Commits save their own changes.
    pub fn has_derived_to_save(&self) -> bool {
        self.can_save_derived() && self.saver.has_work(&self.derived, self.has_room_for_derived())
    }

    /// Whether a restart would rebuild the derived tables, although `save_derived_step` could
    /// prevent that.
    pub fn lacks_saved_derived(&self) -> bool {
        self.can_save_derived() && self.saver.lacks_copy() && self.has_room_for_derived()
    }

    /// Writes one slice of the derived tables, which takes about a millisecond. It is durable after
    /// the next `persist`.
    pub fn save_derived_step(&mut self) -> Result<(), StorageError> {
        if !self.has_derived_to_save() {
            return self.check_writable();
        }
        if self.has_room_for_derived() {
            self.saver.prepare_slice(&self.derived);
        }
        self.flush(Write::Rows)
    }

    fn has_room_for_derived(&self) -> bool {
        let needed_bytes = self.latest.size().derived_bytes + self.budget.margin_bytes();
        self.budget.room_for(DataFile::State) > needed_bytes
    }

    fn can_save_derived(&self) -> bool {
        self.latest.applied_state().format >= StateFormat::V2 && self.failure().is_none()
    }

    /// Adds empty tables for a state machine that is being activated. Readers see them after the
    /// next commit. This does not change the replicated state: an empty table is equivalent to a
    /// missing one.
    pub fn declare(&mut self, specs: &[TableSpec]) -> Result<(), StorageError> {
        if specs.iter().all(|spec| self.specs.contains(spec)) {
            return Ok(());
        }
        self.wait_until_written()?;
        self.unless_failed(|state| {
            let kept = catalog::with_room_for(&state.specs, specs, &state.latest);
            let specs = catalog::joined(&kept, specs.iter().cloned())?;
            let mut transaction = state.database.begin_write().map_err(failed)?;
            transaction.set_durability(Durability::None).map_err(failed)?;
            catalog::record(&transaction, &specs)?;
            transaction.commit().map_err(failed)?;
            let is_new = |spec: &&TableSpec| !state.specs.contains(spec);
            let revision = state.latest.applied_state().revision;
            state.derived.extend(empty_derived(specs.iter().filter(is_new), revision));
            state.specs = specs.into();
            state.are_recorded = true;
            state.read_file()?;
            state.refresh(state.latest.applied_state().clone());
            Ok(())
        })
    }

    /// Whether the disk lags so much that background work should pause.
    pub fn is_queue_filling(&self) -> bool {
        self.database.file().is_half_full()
    }

    /// Whether the rows written since the last persist approach the cache's room for dirty pages.
    /// Beyond that, redb writes pages out one by one, in an order that cannot be combined.
    pub fn is_cache_filling(&self) -> bool {
        self.written_bytes >= self.cache_bytes / 4
    }

    /// Flushes the write buffer to the file if it is filling. Call it when idle.
    pub fn flush_if_filling(&mut self) -> Result<(), StorageError> {
        if self.buffer.is_filling() { self.flush(Write::Rows) } else { Ok(()) }
    }

    /// Makes all commits durable. Returns the last entry that is now on disk.
    pub fn persist(&mut self) -> Result<Option<AppliedId>, StorageError> {
        self.persist_in_background(drop)?;
        self.wait_for_disk()?;
        Ok(self.latest.applied_state().applied)
    }

    /// Calls `notice` once all earlier `persist_in_background` calls have completed or failed. It
    /// must be quick. Call `wait_until_written` first.
    pub fn when_on_disk(&self, notice: impl FnOnce(Result<(), StorageError>) + Send + 'static) {
        assert!(self.queue.is_empty(), "a checkpoint may still be queued");
        self.database.file().when_done(|done| notice(done.map_err(failed)));
    }

    /// Blocks until all earlier `persist_in_background` calls have completed.
    pub fn wait_for_disk(&mut self) -> Result<(), StorageError> {
        self.wait_until_written()?;
        self.unless_failed(|state| {
            unguarded(|| state.database.file().wait_until_done()).map_err(failed)
        })
    }

    /// Whether background writes are pending.
    pub fn is_busy(&self) -> bool {
        self.queue.has(Kind::Checkpoint) || self.database.file().is_busy()
    }

    /// Starts to make all commits durable. `on_disk` receives the last durable entry, or the disk's
    /// error. It is dropped if the transaction itself fails.
    pub fn persist_in_background(
        &mut self,
        on_disk: impl FnOnce(Result<Option<AppliedId>, StorageError>) + Send + 'static,
    ) -> Result<(), StorageError> {
        let unpinned_bytes = self.budget.pins().unpinned_bytes();
        let applied = self.latest.applied_state().applied;
        let disk_usage = self.disk_usage.clone();
        let path = self.path.clone();
        let budget = self.budget.clone();
        let put_bytes = budget.put_bytes();
        self.flush(Write::Checkpoint(Box::new(move |done| {
            budget.note_stored(put_bytes);
            disk_usage.read(&path);
            on_disk(done.map(|()| applied).map_err(failed));
        })))?;
        assert!(!self.saver.has_unwritten(), "a checkpoint would lack changes to derived tables");
        self.reclaim.note_checkpoint(unpinned_bytes);
        self.written_bytes = 0;
        Ok(())
    }

    fn unless_failed<T>(
        &mut self,
        write: impl FnOnce(&mut Self) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        self.check_writable()?;
        let result = guarded(FILE, || {
            wait_for_room(&self.database, &self.budget)?;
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

    fn write_derived(&mut self, writes: &Writes, revision: u64) -> Result<(), StorageError> {
        let revision_before = self.latest.applied_state().revision;
        let bytes: usize = self.derived.iter().map(|(table, _)| writes.counts(*table).bytes).sum();
        let share_bytes = self.latest.size().derived_bytes / limits::DERIVED_BATCH_DIVISOR;
        // The saved tables only speed up a start, so they never use the reserve.
        let most_bytes =
            self.budget.room_for(DataFile::State).min(share_bytes.max(limits::DERIVED_BATCH_BYTES));
        if bytes as u64 > most_bytes && self.saver.is_started() {
            self.saver.start();
        }
        for (table, derived) in &mut self.derived {
            writes.visit(*table, |key, value| self.saver.record((*table, key, value)))?;
            let is_packed = || packed_table(&self.specs) == Some(*table);
            writes.apply_to(*table, derived, (revision_before, revision), is_packed)?;
        }
        Ok(())
    }

    fn publish_derived(&mut self, derived: Vec<(TableId, DerivedTable)>) {
        self.derived = derived;
        self.refresh(self.latest.applied_state().clone());
        self.views.publish(self.view());
    }

    fn refresh(&mut self, applied_state: AppliedState) {
        self.latest = Arc::new(self.view_with(&self.derived, applied_state));
        let live_keys = self.specs.iter().find(|spec| spec.name == LIVE_KEYS).map(|spec| spec.id);
        let index = self.derived.iter().filter(|(id, _)| live_keys.is_none_or(|it| it == *id));
        self.budget.set_tombstone_bytes(index.map(|(_, table)| table.rows.bytes()).sum());
    }

    /// A view of the committed state with these derived tables.
    fn view_with(&self, derived: &[(TableId, DerivedTable)], applied_state: AppliedState) -> View {
        let size = size(&self.contents, self.peak_bytes, &self.buffer, derived, &self.disk_usage);
        let size = Size { put: self.put, ..size };
        View::new(applied_state, &self.specs, &self.stored, &self.buffer, derived, size)
    }
}

fn empty_derived<'a>(
    specs: impl Iterator<Item = &'a TableSpec>,
    revision: u64,
) -> Vec<(TableId, DerivedTable)> {
    let derived = specs.filter(|spec| spec.kind == TableKind::Derived);
    derived.map(|spec| (spec.id, DerivedTable::new(RowSet::default(), revision))).collect()
}

fn size(
    contents: &Contents,
    peak_bytes: u64,
    buffer: &WriteBuffer,
    derived: &[(TableId, DerivedTable)],
    disk_usage: &DiskUsage,
) -> Size {
    // An overwritten row counts twice until the buffer is flushed.
    let totals = Totals {
        rows: contents.totals.rows + buffer.rows() as u64,
        bytes: contents.totals.bytes.saturating_add_signed(buffer.growth_bytes()),
    };
    Size {
        totals,
        put: Totals::default(),
        peak_bytes,
        derived_bytes: derived.iter().map(|(_, table)| table.rows.bytes()).sum(),
        compressed_away_bytes: contents.saved_bytes(),
        has_unpacked_rows: contents.packing.is_some_and(|packing| packing.has_unpacked_rows),
        disk_usage: disk_usage.clone(),
    }
}

/// Stops the member before it commits a state that is older than the current one.
fn assert_advances(before: &AppliedState, after: &AppliedState) {
    let (from, to) = (before.applied_index(), after.applied_index());
    assert!(from <= to, "commit would move the applied index back from {from} to {to}");
    let (from, to) = (before.revision, after.revision);
    assert!(from <= to, "commit would move the revision back from {from} to {to}");
    let (from, to) = (before.format as u8, after.format as u8);
    assert!(from <= to, "commit would move the state format back from {from} to {to}");
}
