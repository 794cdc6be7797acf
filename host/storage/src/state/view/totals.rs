//! The exact size of a view's rows, which a snapshot announces before it is sent.

use redb::ReadableTable;

use super::{Open, View};
use crate::StorageError;
use crate::state::database::failed;
use crate::state::size::Totals;
use crate::tables::TableId;

impl View {
    /// Counts a durable table's rows and their bytes. This scans the rows, but reads no blocks.
    pub(in crate::state) fn totals(&self, table: TableId) -> Result<Totals, StorageError> {
        let Open::Durable(rows, buffer) = self.table(table)? else {
            return Err(StorageError::NoTable(table));
        };
        let (mut totals, values) = (Totals::default(), self.stored.values());
        self.stored.read(|| {
            for row in rows.iter().map_err(failed)? {
                let (key, stored) = row.map_err(failed)?;
                if buffer.get(key.value()).is_none() {
                    totals.add(key.value().len() + values.length(stored.value()));
                }
            }
            Ok(())
        })?;
        let written = buffer.rows().filter_map(|(key, value)| Some(key.len() + value?.len()));
        written.for_each(|row_bytes| totals.add(row_bytes));
        Ok(totals)
    }
}
