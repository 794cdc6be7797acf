//! Replaces the state file with another: one that is built from a snapshot, or a defragmented copy.
//!
//! The new file is complete and synced before it is renamed, so a crash leaves one of the two.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use instar_env::RarePath;

use super::open_file::retire;
use super::state::State;
use crate::budget::{DataFile, Purpose, Work};
use crate::file::sync_directory;
use crate::limits;
use crate::state::copies::defragment::Defragmentation;
use crate::state::copies::new_file::replace_from;
use crate::state::file::catch_panic::guarded;
use crate::state::file::database::{FILE, META, failed, open_state};
use crate::state::rows::catalog;
use crate::state::transactions::file_writer::Write;
use crate::state::views::view::View;
use crate::{StorageError, TableSpec};

impl State {
    /// Replaces the state with the file that `snapshot::receive` has built on the same file system.
    /// Derived tables are empty afterwards, and readers see the old state until `load_derived`, `rebuild`
    /// or the next commit.
    ///
    /// A crash leaves either the old state or the new one. A file whose tables do not fit changes
    /// nothing, and the state remains usable. Views of the old state remain valid. The old file is not
    /// read, so it may be damaged.
    pub fn install_snapshot(&mut self, received: &Path) -> Result<Arc<View>, StorageError> {
        if self.damage().is_none() {
            self.check_writable()?;
        }
        let specs = guarded("state.new", || self.join_tables(received))?;
        if let Err(error) = guarded(FILE, || self.put_in_place(received, &specs)) {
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

    /// Like `replace`, with the file that `snapshot::receive` has built.
    pub fn replace_with_received(directory: &Path, received: &Path) -> Result<(), StorageError> {
        let path = directory.join(FILE);
        let renamed = fs::rename(received, &path).and_then(|()| sync_directory(&path));
        renamed.map_err(|error| StorageError::path(&path, error))
    }

    /// Starts a defragmentation. This invalidates any earlier one, and installing a snapshot
    /// invalidates this one.
    pub fn begin_defragment(&mut self) -> Result<Defragmentation, StorageError> {
        self.wait_until_written()?;
        // The earlier one used the same file name.
        if self.dirty_keys.take().is_some() {
            tracing::warn!("the previous defragmentation did not finish");
        }
        // While deleted rows await removal, the size of the copy is unknown. Skip the check then: the copy
        // fails if it runs out of room.
        if self.latest.has_freed(u64::MAX) {
            self.budget.check_copy(Work::AddData, self.latest.size().packed_bytes())?;
        }
        let opener = self.budget.opener(&self.file.opener, Purpose::Optional);
        let work = Defragmentation::new(&self.file.path, &opener, &self.specs, self.views())?;
        self.dirty_keys = Some(work.dirty_keys().clone());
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
        if !self.dirty_keys.take().is_some_and(|written| Arc::ptr_eq(&written, work.dirty_keys())) {
            let reason = "the state was replaced during the defragmentation; defragment again";
            return Err(StorageError::io(FILE, reason));
        }
        self.flush(Write::Rows)?;
        self.wait_until_written()?;
        let fresh = work.seal(&self.latest, &self.specs, self.are_recorded)?.to_owned();
        self.unless_failed(|state| {
            let derived = state.derived.clone();
            let are_complete = state.saver.is_started();
            state.put_in_place(&fresh, &state.specs.clone())?;
            if are_complete {
                state.saver.start();
            }
            state.publish_derived(derived);
            RarePath::StateDefragmented.reached();
            Ok(state.view())
        })
    }

    /// Adds this state's tables to the table list of a received file. Returns this state's tables, without
    /// any empty ones that were dropped to resolve a conflict.
    fn join_tables(&self, received: &Path) -> Result<Vec<TableSpec>, StorageError> {
        // Opening would create it.
        fs::metadata(received).map_err(|error| StorageError::path(received, error))?;
        let opener = self.budget.opener(&self.file.opener, Purpose::Essential(DataFile::State));
        let database = open_state(received, &opener, limits::FRESH_STATE_CACHE_BYTES)?;
        let mut transaction = database.begin_write().map_err(failed)?;
        transaction.set_quick_repair(true);
        let sent = catalog::recorded(&transaction.open_table(META).map_err(failed)?)?;
        let specs = catalog::with_room_for(&self.specs, &sent, &*self.latest);
        catalog::record(&transaction, &catalog::joined(&specs, sent)?)?;
        transaction.commit().map_err(failed)?;
        database.file().wait_until_done().map_err(failed)?;
        Ok(specs)
    }

    fn put_in_place(&mut self, fresh: &Path, specs: &[TableSpec]) -> Result<(), StorageError> {
        self.queue.discard();
        let budget = self.budget.clone();
        budget.pins().note_replaced(self.file.disk_usage.bytes());
        budget.note_stored(budget.put_bytes());
        let file = self.file.successor(fresh, &budget)?;
        let old = std::mem::replace(self, Self::with_file(file, budget, specs)?);
        self.queue = old.queue;
        self.views = old.views;
        retire(old.file.database, old.file.usage, None)
    }
}
