//! Replaces the state file with another: one that is built from a snapshot, or a defragmented copy.
//!
//! The new file is complete and synced before it is renamed, so a crash leaves one of the two.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use instar_env::{RarePath, mpsc, thread};
use redb::Durability;

use super::catch_panic::{GuardedDatabase, guarded};
use super::database::{FILE, failed, fill, open_fresh, open_state, replace_from};
use super::snapshot::SnapshotReader;
use super::{Defragmentation, State, Usage, View, catalog};
use crate::file::{remove_if_exists, sync_directory};
use crate::{StorageError, TableSpec};

impl State {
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
        let specs = self.build_from_snapshot(&fresh, snapshot).inspect_err(|_| {
            // If this fails, the file is removed when the directory is next opened.
            drop(remove_if_exists(&fresh));
        })?;
        if let Err(error) = guarded(FILE, || self.put_in_place(&fresh, &specs)) {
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

    /// Returns this state's tables that the new file has too.
    fn build_from_snapshot(
        &self,
        fresh: &Path,
        snapshot: &Path,
    ) -> Result<Vec<TableSpec>, StorageError> {
        let mut reader = SnapshotReader::open(snapshot)?;
        let sent = reader.tables().iter().map(|(id, name)| catalog::spec(*id, name));
        let specs = catalog::with_room_for(&self.specs, &Vec::from_iter(sent), &self.latest);
        fill(&open_fresh(fresh, &self.opener)?, &mut reader, &specs, self.are_recorded)?;
        Ok(specs)
    }

    fn put_in_place(&mut self, fresh: &Path, specs: &[TableSpec]) -> Result<(), StorageError> {
        let database = self.rename(fresh)?;
        let path = self.path.clone();
        let opener = self.opener.clone();
        let renewed = Self::with_database(path, opener, database, specs, self.cache_bytes)?;
        let old = std::mem::replace(self, renewed);
        self.views = old.views;
        self.listener = old.listener;
        retire(old.database, old.usage)
    }

    /// Renames a complete file to the state file's name, and opens it.
    fn rename(&self, fresh: &Path) -> Result<GuardedDatabase, StorageError> {
        fs::rename(fresh, &self.path)
            .and_then(|()| sync_directory(&self.path))
            .map_err(|error| StorageError::path(&self.path, error))?;
        let database = open_state(&self.path, &self.opener, self.cache_bytes).map_err(failed)?;
        // Damage that old views find in the old file no longer affects this state.
        self.database.pages().set_listener(None);
        database.pages().set_listener(self.listener.clone());
        Ok(database)
    }
}

/// Closes a replaced file once its last view is dropped. This runs on its own thread, because
/// closing waits for the disk.
fn retire(database: GuardedDatabase, Usage { in_use, unused }: Usage) -> Result<(), StorageError> {
    drop(in_use);
    let close = move || {
        let Err(mpsc::RecvError) = unused.recv();
        drop(database);
    };
    thread::spawn("state-retired", close).map(drop).map_err(failed)
}
