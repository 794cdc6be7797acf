//! What the writer holds, how it opens, and how it renews its views.

use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use instar_env::mpsc::Receiver;

use super::open_file::OpenFile;
use crate::state::copies::defragment::DirtyKeys;
use crate::state::derived::{DerivedTable, RowSet};
use crate::state::file::catch_panic::guarded;
use crate::state::file::database::{FILE, open_unchanged};
use crate::state::file::size::{DiskUsage, Size, Totals};
use crate::state::pending::write_buffer::WriteBuffer;
use crate::state::rows::meta::{Prepared, prepare};
use crate::state::rows::row_writer::Contents;
use crate::state::rows::stored::Stored;
use crate::state::transactions::file_writer::{FileWriter, wait_for_room};
use crate::state::transactions::job_queue::JobQueue;
use crate::state::transactions::saved_derived::Saver;
use crate::state::views::overlay::Overlay;
use crate::state::views::view::{View, Views};
use crate::tables::{TableId, TableKind, TableSpec};
use crate::{AppliedState, DiskBudget, FileOpener, StorageError, limits};

/// The derived table of the keys that are not deleted. Its size estimates the tombstones that deleting all
/// keys would add. If the state has no such table, the size of all derived tables is used.
const LIVE_KEYS: &str = "current";

/// The single writer of the state.
pub struct State {
    pub(crate) budget: DiskBudget,
    /// Dropped before `file`, whose transactions it holds.
    pub(crate) queue: JobQueue,
    /// The next transaction gets the writer from here.
    pub(crate) writer: Receiver<FileWriter>,
    pub(crate) file: OpenFile,
    /// The keys written during a defragmentation.
    pub(crate) dirty_keys: Option<Arc<DirtyKeys>>,
    pub(crate) specs: Arc<[TableSpec]>,
    /// Whether the file records its table list (see `catalog`).
    pub(crate) are_recorded: bool,
    pub(crate) derived: Vec<(TableId, DerivedTable)>,
    pub(crate) saver: Saver,
    pub(crate) flushed: Flushed,
    /// Committed rows that are not in the file yet.
    pub(crate) buffer: WriteBuffer,
    pub(crate) traffic: Traffic,
    /// The writer's view.
    pub(crate) latest: Arc<View>,
    /// The readers' view. It differs from `latest` only until derived tables are rebuilt.
    pub(crate) views: Views,
    pub(crate) failure: Option<StorageError>,
}

/// What the last transaction has left in the file.
pub(crate) struct Flushed {
    pub(crate) stored: Arc<Stored>,
    /// Whether that transaction is a checkpoint.
    pub(crate) is_at_checkpoint: bool,
    pub(crate) contents: Contents,
    /// The highest total size of rows that the file has held.
    pub(crate) peak_bytes: u64,
}

/// How much was written, from which the upkeep decides what is due.
#[derive(Default)]
pub(crate) struct Traffic {
    /// The durable rows that were put since the file was opened.
    pub(crate) put: Totals,
    /// The value of `put` at the last removal slice, or at the last time when no row awaited removal.
    pub(crate) put_at_slice: Totals,
    /// The size of the durable rows written since the last checkpoint.
    pub(crate) written_bytes: usize,
    /// The size of the pages that were copied since the last checkpoint.
    pub(crate) rewritten_bytes: u64,
    /// `Pins::unpinned_bytes` at the last two checkpoints, oldest first. It takes two checkpoints to reclaim
    /// a page: the first frees it, and the second records it as free.
    pub(crate) unpinned_at: [Option<u64>; 2],
}

impl Traffic {
    pub(crate) fn note_checkpoint(&mut self, unpinned_bytes: u64) {
        (self.written_bytes, self.rewritten_bytes) = (0, 0);
        self.unpinned_at = [self.unpinned_at[1], Some(unpinned_bytes)];
    }
}

impl State {
    /// Checks that the state in a directory can be opened, without modifying it. Call it before
    /// opening the log, so that a member with a damaged state leaves its log untouched.
    pub fn check(directory: &Path, opener: &FileOpener) -> Result<(), StorageError> {
        open_unchanged(&directory.join(FILE), opener).map(drop)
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
        let file = OpenFile::open(directory.join(FILE).into(), opener, cache_bounds, &budget)?;
        let pages = file.database.pages().clone();
        guarded(FILE, || Self::with_file(file, budget, specs)).map_err(|error| pages.explain(error))
    }

    pub(crate) fn with_file(
        mut file: OpenFile,
        budget: DiskBudget,
        specs: &[TableSpec],
    ) -> Result<Self, StorageError> {
        let Prepared { applied_state, contents, peak_bytes, specs, are_recorded } =
            prepare(&file.database, specs)?;
        file.disk_usage = DiskUsage::new(&file.path);
        let derived = empty_derived(specs.iter(), applied_state.revision);
        let stored =
            Stored::new(&file.database, &specs, &contents, None, &file.usage.in_use, &budget)?;
        let buffer = WriteBuffer::default();
        let size = size(&contents, peak_bytes, &buffer, &derived, &file.disk_usage);
        let latest = Arc::new(View::new(applied_state, &specs, &stored, &buffer, &derived, size));
        Ok(Self {
            budget,
            queue: JobQueue::default(),
            writer: FileWriter::first(contents, stored.removals().clone(), peak_bytes)?,
            file,
            dirty_keys: None,
            specs,
            are_recorded,
            derived,
            saver: Saver::open(stored.transaction())?,
            flushed: Flushed { stored, is_at_checkpoint: false, contents, peak_bytes },
            buffer,
            traffic: Traffic::default(),
            views: Views::new(latest.clone()),
            latest,
            failure: None,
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
        self.failure.as_ref().or(self.file.database.pages().damage())
    }

    /// Like `failure`, but only for damage, which `install_snapshot` repairs.
    pub fn damage(&self) -> Option<&StorageError> {
        self.failure().filter(|failure| failure.is_damage())
    }

    /// Sets the listener for damage in the state file or its replacements. It is called once per
    /// file, on the thread that finds the damage, before that thread gets its error. It must be
    /// quick, and must not use the state.
    pub fn on_damage(&mut self, listener: impl Fn(&StorageError) + Send + Sync + 'static) {
        self.file.set_listener(Some(Arc::new(listener)));
    }

    pub(crate) fn check_writable(&self) -> Result<(), StorageError> {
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

    pub(crate) fn unless_failed<T>(
        &mut self,
        write: impl FnOnce(&mut Self) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        self.check_writable()?;
        let result = guarded(FILE, || {
            wait_for_room(&self.file.database, &self.budget)?;
            write(self)
        });
        let result = result.map_err(|error| self.file.database.pages().explain(error));
        if let Err(error) = &result {
            self.failure = Some(error.clone());
        }
        result
    }

    pub(crate) fn is_derived(&self, table: TableId) -> bool {
        self.derived.iter().any(|(id, _)| *id == table)
    }

    pub(crate) fn refresh(&mut self, applied_state: AppliedState) {
        let mut view = self.view_with(&self.derived, applied_state);
        view.has_complete_derived = self.saver.is_started();
        self.latest = Arc::new(view);
        let live_keys = self.specs.iter().find(|spec| spec.name == LIVE_KEYS).map(|spec| spec.id);
        let index = self.derived.iter().filter(|(id, _)| live_keys.is_none_or(|it| it == *id));
        self.budget.set_tombstone_bytes(index.map(|(_, table)| table.rows.bytes()).sum());
    }

    /// A view of the committed state with these derived tables.
    pub(crate) fn view_with(
        &self,
        derived: &[(TableId, DerivedTable)],
        applied_state: AppliedState,
    ) -> View {
        let size = size(
            &self.flushed.contents,
            self.flushed.peak_bytes,
            &self.buffer,
            derived,
            &self.file.disk_usage,
        );
        let size = Size { put: self.traffic.put, ..size };
        View::new(applied_state, &self.specs, &self.flushed.stored, &self.buffer, derived, size)
    }
}

pub(crate) fn empty_derived<'a>(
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
