//! The rows that one transaction has left in the state file.

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};

use instar_env::mpsc::SyncSender;
use redb::{ReadTransaction, ReadableDatabase, TableDefinition};

use super::blocks::{BlockReader, Blocks, Marker, open_blocks};
use super::checkpointed::Checkpointed;
use super::file_rows::{FileRows, Rows};
use super::removals::{self, Removals};
use super::row_writer::Contents;
use crate::StorageError;
use crate::budget::{DiskBudget, Pin};
use crate::state::file::catch_panic::{GuardedDatabase, guarded};
use crate::state::file::database::{FILE, failed, table_name};
use crate::state::file::pages::VerifiedFile;
use crate::state::file::size::Totals;
use crate::tables::{TableId, TableKind, TableSpec};

/// What the writer knows of a transaction, and passes to its readers.
pub(crate) struct Known {
    pub(crate) removals: Removals,
    pub(crate) checkpointed: Checkpointed,
}

/// A read transaction on the state file. All views until the next flush of the write buffer share
/// it.
pub(crate) struct Stored {
    transaction: ReadTransaction,
    /// The durable tables, opened lazily because most batches touch few.
    tables: Vec<(TableId, OnceLock<Rows>)>,
    /// `None` in a file of format 1.
    blocks: Option<(Marker, Blocks)>,
    /// The table whose deleted rows `removals` lists.
    keys: Option<TableId>,
    pub(crate) removals: Removals,
    checkpointed: Checkpointed,
    /// The totals of the rows, counting each value at its stored size, whether plain or compressed.
    pub(crate) totals: Totals,
    pub(crate) file: VerifiedFile,
    pub(crate) budget: DiskBudget,
    pub(crate) pin: Pin,
    /// Keeps the file open after it is replaced.
    _in_use: SyncSender<Infallible>,
}

impl Stored {
    /// Starts to read the file as it is now. `known` is `None` for a file that was just opened.
    pub(crate) fn new(
        database: &GuardedDatabase,
        specs: &[TableSpec],
        contents: &Contents,
        known: Option<Known>,
        in_use: &SyncSender<Infallible>,
        budget: &DiskBudget,
    ) -> Result<Arc<Self>, StorageError> {
        let (transaction, file) =
            (database.begin_read().map_err(failed)?, database.pages().clone());
        let durable = specs.iter().filter(|spec| spec.kind == TableKind::Durable);
        let tables = durable.map(|spec| (spec.id, OnceLock::new())).collect();
        let marker = contents.marker();
        let totals = contents.stored_totals();
        let blocks = marker
            .map(|marker| Ok::<_, StorageError>((marker, open_blocks(&transaction)?)))
            .transpose()?;
        let Known { removals, checkpointed } = match known {
            Some(known) => known,
            None => Known {
                removals: Removals::load(&transaction, BlockReader::new(blocks.as_ref(), &file))?,
                checkpointed: Checkpointed::default(),
            },
        };
        let keys = removals::table_of(specs);
        let pin = budget.pins().pin();
        Ok(Arc::new(Self {
            transaction,
            tables,
            blocks,
            keys,
            removals,
            checkpointed,
            totals,
            file,
            budget: budget.clone(),
            pin,
            _in_use: in_use.clone(),
        }))
    }

    pub(crate) fn removals(&self) -> &Removals {
        &self.removals
    }

    pub(crate) fn known(&self) -> Known {
        Known { removals: self.removals.clone(), checkpointed: self.checkpointed.clone() }
    }

    pub(crate) fn transaction(&self) -> &ReadTransaction {
        &self.transaction
    }

    pub(crate) fn values(&self) -> BlockReader<'_> {
        BlockReader::new(self.blocks.as_ref(), &self.file)
    }

    pub(crate) fn read<T>(
        &self,
        work: impl FnOnce() -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        guarded(FILE, work).map_err(|error| self.file.explain(error))
    }

    pub(crate) fn table(&self, table: TableId) -> Result<FileRows<'_>, StorageError> {
        let has_removals = self.keys == Some(table) && !self.removals.is_empty();
        Ok(FileRows {
            table,
            rows: self.open(table)?,
            removals: has_removals.then_some(&self.removals),
            file: &self.file,
            checkpointed: &self.checkpointed,
        })
    }

    fn open(&self, table: TableId) -> Result<&Rows, StorageError> {
        let found = self.tables.iter().find(|(id, _)| *id == table);
        let (_, rows) = found.ok_or(StorageError::NoTable(table))?;
        if let Some(rows) = rows.get() {
            return Ok(rows);
        }
        let opened = self.read(|| {
            let name = table_name(table);
            let definition = TableDefinition::<&[u8], &[u8]>::new(&name);
            self.transaction.open_table(definition).map_err(failed)
        })?;
        Ok(rows.get_or_init(|| opened))
    }
}
