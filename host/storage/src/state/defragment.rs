//! Online defragmentation: rows are copied to a new file while commits continue.
//!
//! 1. `State::begin_defragment`: commits start to record the keys that they write (`DirtyKeys`).
//! 2. `Defragmentation::copy`, on any thread: copies the tables in chunks, each from the latest
//!    view so that no view is held for long. It then recopies dirty keys until few remain.
//! 3. `State::finish_defragment`: recopies the remaining keys, syncs the new file, and renames it
//!    over the old one. A crash leaves either the complete old file or the complete new one.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use instar_config::limits;
use redb::{Durability, TableDefinition};

use super::catalog;
use super::catch_panic::{GuardedDatabase, guarded};
use super::database::{failed, open_database, table_name, write_applied_state};
use super::overlay::Writes;
use super::view::{View, Views};
use crate::file::remove_if_exists;
use crate::tables::{TableId, TableKind, TableSpec, Tables};
use crate::{FileOpener, StorageError};

const FILE: &str = "state.defragmented";
/// The memory overhead of one recorded key.
const KEY_OVERHEAD_BYTES: usize = 64;

/// The keys that commits have written since the last `take`.
#[derive(Default)]
pub(super) struct DirtyKeys(Mutex<Keys>);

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
    pub(super) fn note(&self, writes: &Writes, is_durable: impl Fn(TableId) -> bool) {
        let mut dirty = self.lock();
        for (table, rows) in writes.0.iter().filter(|(table, _)| is_durable(*table)) {
            for (key, _) in rows {
                dirty.bytes += key.len() + KEY_OVERHEAD_BYTES;
                if dirty.bytes > limits::DEFRAGMENT_DIRTY_BYTES {
                    *dirty = Keys { too_many: true, ..Keys::default() };
                    return;
                }
                // Copy the key: it may be a small slice of a large buffer.
                dirty.keys.push((*table, Bytes::copy_from_slice(key)));
            }
        }
    }

    fn take(&self) -> Result<Vec<(TableId, Bytes)>, StorageError> {
        let mut dirty = self.lock();
        if dirty.too_many {
            let reason = "too many concurrent writes; defragment again when there is less load";
            return Err(StorageError::io(FILE, reason));
        }
        dirty.bytes = 0;
        Ok(std::mem::take(&mut dirty.keys))
    }

    fn lock(&self) -> MutexGuard<'_, Keys> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A defragmentation in progress. Dropping it before it finishes removes the new file.
pub struct Defragmentation {
    path: PathBuf,
    /// `None` once the file is complete and closed.
    database: Option<GuardedDatabase>,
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
    pub(super) fn new(
        state: &Path,
        opener: &FileOpener,
        specs: &[TableSpec],
        views: Views,
    ) -> Result<Self, StorageError> {
        let path = state.with_extension("defragmented");
        remove_if_exists(&path)?;
        let database = open_database(&path, opener, limits::DEFRAGMENT_CACHE_BYTES)?;
        let durable = specs.iter().filter(|spec| spec.kind == TableKind::Durable);
        let tables = durable.map(|spec| spec.id).collect();
        Ok(Self { path, database: Some(database), views, tables, written: Arc::default() })
    }

    /// Where commits must record their keys.
    pub(super) fn dirty_keys(&self) -> &Arc<DirtyKeys> {
        &self.written
    }

    /// Copies all rows except the last few concurrent writes. Blocks for a time proportional to the
    /// size of the state, and may run on any thread.
    pub fn copy(&self) -> Result<(), StorageError> {
        for table in &self.tables {
            let mut start = Some(Vec::new());
            while let Some(from) = start {
                start = self.copy_chunk(*table, &from)?;
                self.recopy(&self.written.take()?)?;
            }
        }
        // Sync now, so that the apply thread does not have to wait for the bulk of the data.
        self.commit(Durability::Immediate, |_| Ok(()))?;
        loop {
            let keys = self.written.take()?;
            self.recopy(&keys)?;
            if keys.len() <= limits::DEFRAGMENT_LAST_ROWS {
                return Ok(());
            }
        }
    }

    /// Copies one chunk that starts at `from`. Returns the start of the next chunk.
    fn copy_chunk(&self, table: TableId, from: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        let view = self.views.latest();
        let (mut rows, mut bytes) = (Vec::new(), 0);
        view.scan(table, from, &[], false, &mut |key, value| {
            bytes += key.len() + value.len() + KEY_OVERHEAD_BYTES;
            rows.push((Bytes::copy_from_slice(key), Some(Bytes::copy_from_slice(value))));
            match bytes < limits::ROW_CHUNK_BYTES {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        })?;
        drop(view);
        let full = bytes >= limits::ROW_CHUNK_BYTES;
        let next = rows.last().filter(|_| full).map(|(last, _)| [last, &[0][..]].concat());
        self.commit(Durability::None, |transaction| write_rows(transaction, table, &rows))?;
        Ok(next)
    }

    /// Recopies these keys from the latest view.
    fn recopy(&self, keys: &[(TableId, Bytes)]) -> Result<(), StorageError> {
        if keys.is_empty() {
            return Ok(());
        }
        self.recopy_from(&self.views.latest(), keys)
    }

    fn recopy_from(&self, view: &View, keys: &[(TableId, Bytes)]) -> Result<(), StorageError> {
        self.commit(Durability::None, |transaction| {
            for of_table in keys.chunk_by(|a, b| a.0 == b.0) {
                let table = of_table[0].0;
                let mut rows = Vec::with_capacity(of_table.len());
                for (_, key) in of_table {
                    let mut found = None;
                    view.get(table, key, &mut |value| {
                        found = Some(Bytes::copy_from_slice(value));
                    })?;
                    rows.push((key.clone(), found));
                }
                write_rows(transaction, table, &rows)?;
            }
            Ok(())
        })
    }

    /// Completes and closes the file. `view` must be the final view of the old file. The table list
    /// is recorded if the old file records it.
    pub(super) fn seal(
        &mut self,
        view: &View,
        (specs, are_recorded): (&[TableSpec], bool),
        rows_bytes: u64,
    ) -> Result<&Path, StorageError> {
        self.recopy_from(view, &self.written.take()?)?;
        self.commit(Durability::Immediate, |transaction| {
            transaction.set_quick_repair(true);
            match are_recorded {
                true => catalog::record(transaction, specs)?,
                false => drop(catalog::create(transaction, specs)?),
            }
            write_applied_state(transaction, view.applied_state(), rows_bytes)
        })?;
        self.database = None;
        Ok(&self.path)
    }

    fn commit(
        &self,
        durability: Durability,
        write: impl FnOnce(&mut redb::WriteTransaction) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let Some(database) = &self.database else { return Ok(()) };
        guarded(FILE, || {
            let mut transaction = database.begin_write().map_err(failed)?;
            transaction.set_durability(durability).map_err(failed)?;
            write(&mut transaction)?;
            transaction.commit().map_err(failed)
        })
    }
}

fn write_rows(
    transaction: &redb::WriteTransaction,
    table: TableId,
    rows: &[(Bytes, Option<Bytes>)],
) -> Result<(), StorageError> {
    let name = table_name(table);
    let definition = TableDefinition::<&[u8], &[u8]>::new(&name);
    let mut stored = transaction.open_table(definition).map_err(failed)?;
    for (key, value) in rows {
        match value {
            Some(value) => stored.insert(key.as_ref(), value.as_ref()).map_err(failed)?,
            None => stored.remove(key.as_ref()).map_err(failed)?,
        };
    }
    Ok(())
}
