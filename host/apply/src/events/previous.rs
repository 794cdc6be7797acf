//! Reads the value that a key had before an event.
//!
//! It reads the tables that every state machine must keep (`wit/README.md`) directly, because a query to the state
//! machine would cost as much as the write. If the rows are in another format, the event has no previous value.

use std::ops::ControlFlow;

use bytes::Bytes;
use instar_storage::{StorageError, TableId, Tables};

use super::event::WatchEvent;

const KEY: TableId = 1;
const HISTORY: TableId = 4;
const STATE: TableId = 5;

/// The encoded `mvccpb.KeyValue` of the event's key at the revision before. `None` if there was none, or
/// that revision is compacted. `tables` must include the event.
pub fn previous_value(
    tables: &impl Tables,
    event: &WatchEvent,
) -> Result<Option<Bytes>, StorageError> {
    if [KEY, HISTORY, STATE].into_iter().any(|table| tables.kind(table).is_none()) {
        return Ok(None);
    }
    let mut compacted = None;
    tables.get(STATE, b"state", &mut |row| {
        compacted = row.get(8..).and_then(<[u8]>::first_chunk).map(|it| i64::from_be_bytes(*it));
    })?;
    if compacted >= Some(event.revision) {
        return Ok(None);
    }
    let mut start = Vec::with_capacity(event.key().len() + 2);
    for byte in event.key() {
        start.push(*byte);
        start.extend((*byte == 0).then_some(0xff));
    }
    start.extend([0, 0]);
    let end = [&start[..], &event.revision.to_be_bytes()].concat();
    let mut row_key = Vec::new();
    tables.scan(HISTORY, &start, &end, true, &mut |key, _| {
        if let Some((main, sub)) = key.get(start.len()..).and_then(|it| it.split_at_checked(8)) {
            row_key = [main, b"_", sub].concat();
        }
        ControlFlow::Break(())
    })?;
    // A deletion's row has another key, and so is not found.
    let mut value = None;
    tables.get(KEY, &row_key, &mut |row| value = Some(Bytes::copy_from_slice(row)))?;
    Ok(value)
}
