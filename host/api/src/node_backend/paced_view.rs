//! A view that reports what a query reads to the scheduler, which may pause or stop the query
//! before each access. It works for any state machine, and does not change what a query returns.

use std::ops::ControlFlow;
use std::sync::Arc;

use instar_node::scheduler::{Interrupted, Read, Unsent};
use instar_runtime::QueryError;
use instar_storage::{
    Checksum, ChecksumRequest, PastCount, StorageError, TableId, TableKind, Tables, View,
    VisitValue,
};
use parking_lot::Mutex;

use crate::limits;

/// The rows that `get_many` reads first, to learn their size.
const SAMPLE_ROWS: usize = 4;

/// Runs queries at the pace that `read` sets. Also returns what a response of that `size` holds.
pub(super) fn run<T>(
    view: &Arc<View>,
    mut read: Read,
    size: impl FnOnce(&T) -> usize,
    queries: impl FnOnce(&Arc<PacedView>) -> Result<T, QueryError>,
) -> Result<(Result<T, QueryError>, Unsent), Interrupted> {
    read.begin()?;
    let paced = Arc::new(PacedView { view: view.clone(), read: Mutex::new(Ok(read)) });
    let reply = queries(&paced);
    let mut read = paced.read.lock();
    // If the read was interrupted, `reply` is only the error that stopped the state machine.
    let read = std::mem::replace(&mut *read, Err(Interrupted::Abandoned))?;
    let unsent = read.finish(reply.as_ref().map_or(0, size));
    Ok((reply, unsent))
}

pub(super) struct PacedView {
    view: Arc<View>,
    /// Only the query's thread locks it.
    read: Mutex<Result<Read, Interrupted>>,
}

/// What one access has read.
#[derive(Default, Clone, Copy)]
struct Amount {
    rows: usize,
    bytes: usize,
}

impl Amount {
    fn add(&mut self, bytes: usize) {
        self.rows += 1;
        self.bytes += bytes;
    }
}

impl PacedView {
    /// Runs `access` when the scheduler allows it. It gets the work that is left in the slice.
    fn paced<T>(
        &self,
        is_response: bool,
        access: impl FnOnce(usize, &mut Amount) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let mut state = self.read.lock();
        if let Ok(Err(interrupted)) = state.as_mut().map(Read::proceed) {
            *state = Err(interrupted);
        }
        let read = state.as_mut().map_err(|_| StorageError::Interrupted)?;
        let mut amount = Amount::default();
        let result = access(read.work_left(), &mut amount);
        read.count(amount.rows.max(1), amount.bytes, is_response);
        result
    }
}

impl Tables for PacedView {
    fn get(
        &self,
        table: TableId,
        key: &[u8],
        visit: &mut dyn FnMut(&[u8]),
    ) -> Result<bool, StorageError> {
        self.paced(false, |_, amount| {
            self.view.get(table, key, &mut |value| {
                amount.add(value.len());
                visit(value);
            })
        })
    }

    /// A state machine scans one page at a time, so a scan need not be split.
    fn scan(
        &self,
        table: TableId,
        start: &[u8],
        end: &[u8],
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), StorageError> {
        self.paced(false, |_, amount| {
            self.view.scan(table, start, end, reverse, &mut |key, value| {
                amount.add(key.len() + value.len());
                visit(key, value)
            })
        })
    }

    fn count_up_to(
        &self,
        table: TableId,
        start: &[u8],
        end: &[u8],
        limit: u64,
    ) -> Result<u64, StorageError> {
        self.paced(false, |_, amount| {
            let rows = self.view.count_up_to(table, start, end, limit)?;
            // A derived table counts a range without visiting it.
            if self.view.kind(table) == Some(TableKind::Durable) {
                amount.rows = rows as usize;
            }
            Ok(rows)
        })
    }

    /// The request limits the rows, so it need not be split.
    fn checksum(
        &self,
        table: TableId,
        request: &ChecksumRequest<'_>,
    ) -> Result<Checksum, StorageError> {
        self.paced(false, |_, amount| {
            let checksum = self.view.checksum(table, request)?;
            *amount = Amount { rows: checksum.rows as usize, bytes: checksum.bytes as usize };
            Ok(checksum)
        })
    }

    fn count_at(
        &self,
        table: TableId,
        start: &[u8],
        end: &[u8],
        revision: u64,
    ) -> Result<Option<PastCount>, StorageError> {
        self.paced(false, |_, _| self.view.count_at(table, start, end, revision))
    }

    /// These rows go into the response. There may be a thousand of a megabyte each, so they are
    /// read in parts that fit the slice, judging by the size of the previous part.
    fn get_many(
        &self,
        table: TableId,
        mut keys: &[u8],
        key_length: usize,
        visit: VisitValue<'_>,
    ) -> Result<bool, StorageError> {
        let key_length = key_length.max(1);
        let mut row_work = None::<usize>;
        let mut flow = ControlFlow::Continue(());
        while !keys.is_empty() && flow.is_continue() {
            let is_found = self.paced(true, |work_left, amount| {
                let rows = row_work.map_or(SAMPLE_ROWS, |row_work| work_left.div_ceil(row_work));
                let part;
                (part, keys) = keys.split_at(keys.len().min(rows.max(1) * key_length));
                let is_found = self.view.get_many(table, part, key_length, &mut |value| {
                    amount.add(value.len());
                    flow = visit(value);
                    flow
                });
                row_work = Some(limits::READ_ROW_WORK + amount.bytes / amount.rows.max(1));
                is_found
            })?;
            if !is_found {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn kind(&self, table: TableId) -> Option<TableKind> {
        self.view.kind(table)
    }
}
