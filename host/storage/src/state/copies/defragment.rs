//! Online defragmentation: rows are copied to a new file while commits continue.
//!
//! 1. `State::begin_defragment`: commits start to record the keys that they write (`DirtyKeys`).
//! 2. `Defragmentation::copy`, on any thread: copies the tables in chunks, each from the latest
//!    view so that no view is held for long. It then recopies dirty keys until few remain.
//!    Every chunk is synced, because one large fsync would delay those of the log.
//! 3. `State::finish_defragment`: recopies the remaining keys, syncs the new file, and renames it
//!    over the old one. A crash leaves either the complete old file or the complete new one.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use redb::{Durability, WriteTransaction};

use crate::file::remove_if_exists;
use crate::limits;
use crate::state::file::catch_panic::{GuardedDatabase, guarded};
use crate::state::file::database::{failed, open_fresh};
use crate::state::pending::writes::Writes;
use crate::state::rows::catalog;
use crate::state::rows::chunk::Chunk;
use crate::state::rows::meta::write_applied_state;
use crate::state::rows::row_writer::{Contents, RowWriter};
use crate::state::rows::value::Value;
use crate::state::views::view::{View, Views};
use crate::tables::{TableId, TableKind, TableSpec, Tables};
use crate::{FileOpener, StorageError};

const FILE: &str = "state.defragmented";
/// The memory overhead of one recorded key.
const KEY_OVERHEAD_BYTES: usize = 64;

/// The keys that commits have written since the last `take`.
#[derive(Default)]
pub(crate) struct DirtyKeys(Mutex<Keys>);

#[derive(Default)]
struct Keys {
    keys: Vec<(TableId, Bytes)>,
    bytes: usize,
    /// The limit was exceeded, so the copy can no longer be completed.
    too_many: bool,
}

impl DirtyKeys {
    /// Records the keys of a batch. Call it after publishing the batch's view, so that a thread
    /// that takes a key and then the latest view sees the write.
    pub(crate) fn note(
        &self,
        writes: &Writes,
        is_durable: impl Fn(TableId) -> bool,
    ) -> Result<(), StorageError> {
        let mut dirty = self.0.lock();
        for table in writes.tables().filter(|table| is_durable(*table)) {
            writes.visit(table, |key, _| {
                dirty.bytes += key.len() + KEY_OVERHEAD_BYTES;
                if dirty.too_many || dirty.bytes > limits::DEFRAGMENT_DIRTY_BYTES {
                    *dirty = Keys { too_many: true, ..Keys::default() };
                } else {
                    dirty.keys.push((table, Bytes::copy_from_slice(key)));
                }
            })?;
        }
        Ok(())
    }

    fn take(&self) -> Result<Vec<(TableId, Bytes)>, StorageError> {
        let mut dirty = self.0.lock();
        if dirty.too_many {
            let reason = "too many concurrent writes; defragment again when there is less load";
            return Err(StorageError::io(FILE, reason));
        }
        dirty.bytes = 0;
        Ok(std::mem::take(&mut dirty.keys))
    }
}

/// A defragmentation in progress. Dropping it before it finishes removes the new file.
pub struct Defragmentation {
    path: PathBuf,
    /// `None` once the file is complete and closed.
    database: Option<GuardedDatabase>,
    contents: Contents,
    views: Views,
    tables: Vec<TableId>,
    written: Arc<DirtyKeys>,
}

impl Drop for Defragmentation {
    fn drop(&mut self) {
        if self.database.take().is_some()
            && let Err(error) = remove_if_exists(&self.path)
        {
            tracing::warn!(error = %error, "failed to remove the file of an abandoned defragmentation");
        }
    }
}

impl Defragmentation {
    pub(crate) fn new(
        state: &Path,
        opener: &FileOpener,
        specs: &[TableSpec],
        views: Views,
    ) -> Result<Self, StorageError> {
        let path = state.with_extension("defragmented");
        let database = Some(open_fresh(&path, opener)?);
        let contents = Contents::default();
        let durable = specs.iter().filter(|spec| spec.kind == TableKind::Durable);
        let tables = durable.map(|spec| spec.id).collect();
        Ok(Self { path, database, contents, views, tables, written: Arc::default() })
    }

    /// Where commits must record their keys.
    pub(crate) fn dirty_keys(&self) -> &Arc<DirtyKeys> {
        &self.written
    }

    /// Copies all rows except the last few concurrent writes. Blocks for a time proportional to the
    /// size of the state, and may run on any thread.
    pub fn copy(&mut self) -> Result<(), StorageError> {
        self.copy_paced(|| ())
    }

    /// Like `copy`, and calls `pause` after each chunk.
    pub fn copy_paced(&mut self, mut pause: impl FnMut()) -> Result<(), StorageError> {
        for (done, table) in self.tables.clone().into_iter().enumerate() {
            let mut start = Some(Vec::new());
            while let Some(from) = start {
                // Rows that the copy has not reached yet need no second copy.
                let mut keys = self.written.take()?;
                let later = &self.tables[done + 1..];
                keys.retain(
                    |(of, key)| if *of == table { *key < from } else { !later.contains(of) },
                );
                start = self.copy_chunk(table, &from, &keys)?;
                pause();
            }
        }
        // Each round copies the keys that were written during the previous round. The apply thread has to
        // wait for the final round, so continue as long as the rounds get shorter.
        let mut before = usize::MAX;
        loop {
            let keys = self.written.take()?;
            let view = self.views.latest();
            self.commit(&view, |_, writer| recopy(&view, &keys, writer))?;
            self.wait_for_disk()?;
            if keys.is_empty() || keys.len() >= before {
                return Ok(());
            }
            before = keys.len();
        }
    }

    /// Recopies `dirty`, and copies one chunk that starts at `from`. Returns the start of the next
    /// chunk.
    fn copy_chunk(
        &mut self,
        table: TableId,
        from: &[u8],
        dirty: &[(TableId, Bytes)],
    ) -> Result<Option<Vec<u8>>, StorageError> {
        let view = self.views.latest();
        let mut chunk = Chunk::default();
        let mut next = None;
        view.scan_stored(table, from, &mut |key, value| {
            if chunk.bytes().len() >= limits::ROW_CHUNK_BYTES {
                next = Some(key.to_vec());
                return ControlFlow::Break(());
            }
            chunk.push_stored(table, key, value);
            ControlFlow::Continue(())
        })?;
        self.commit(&view, |_, writer| {
            recopy(&view, dirty, writer)?;
            chunk.append_to(writer)
        })?;
        Ok(next)
    }

    /// Completes and closes the file. `view` must be the final view of the old file. The table list
    /// is recorded if the old file records it.
    pub(crate) fn seal(
        &mut self,
        view: &View,
        specs: &[TableSpec],
        are_recorded: bool,
    ) -> Result<&Path, StorageError> {
        let keys = self.written.take()?;
        self.commit(view, |transaction, writer| {
            recopy(view, &keys, writer)?;
            if are_recorded {
                catalog::record(transaction, specs)?;
            } else {
                _ = catalog::create(transaction, specs)?;
            }
            write_applied_state(transaction, view.applied_state())
        })?;
        self.wait_for_disk()?;
        // Closing records the free pages, so that the file opens without a repair.
        self.database = None;
        Ok(&self.path)
    }

    fn wait_for_disk(&self) -> Result<(), StorageError> {
        let done = self.database.as_ref().map_or(Ok(()), |it| it.file().wait_until_done());
        done.map_err(|error| StorageError::io(FILE, error))
    }

    /// Writes rows of `view` in one transaction, and queues its sync.
    fn commit(
        &mut self,
        view: &View,
        write: impl FnOnce(&WriteTransaction, &mut RowWriter<'_>) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let Some(database) = &self.database else { return Ok(()) };
        self.contents = guarded(FILE, || {
            database.file().wait_for_room().map_err(|error| StorageError::io(FILE, error))?;
            let mut transaction = database.begin_write().map_err(failed)?;
            transaction.set_durability(Durability::Immediate).map_err(failed)?;
            let format = view.applied_state().format;
            let mut writer = RowWriter::new(&transaction, self.contents, format)?;
            write(&transaction, &mut writer)?;
            let contents = writer.finish()?;
            transaction.commit().map_err(failed)?;
            Ok(contents)
        })?;
        Ok(())
    }
}

/// Writes the rows that a view has for these keys, and deletes the others.
fn recopy(
    view: &View,
    keys: &[(TableId, Bytes)],
    writer: &mut RowWriter<'_>,
) -> Result<(), StorageError> {
    for (table, key) in keys {
        let mut found = None;
        view.get(*table, key, &mut |value| found = Some(value.to_vec()))?;
        writer.write(*table, [(&key[..], found.as_deref().map(Value::plain))].into_iter())?;
    }
    Ok(())
}
