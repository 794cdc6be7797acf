//! The live keys of a backup file, in order.
//!
//! A backup holds every version, ordered by revision. They are written to a temporary table,
//! ordered by key, in which the last version remains.

use std::fs::File;
use std::ops::ControlFlow;
use std::path::Path;

use guest_kv::tables::KEY;
use instar_etcd::backup::{BoxError, Revision};
use instar_plan::Error;
use instar_plan::read::{PAGE_BYTES, Source, Span, after};
use instar_storage::{AppliedState, State, TableId, TableKind, TableSpec, Tables, unsynced_files};
use prost::Message;
use proto::mvccpb::KeyValue;

use crate::commands::snapshot::file;
use crate::failure::Failure;

const TABLE: TableId = 1;
/// The size of the table's cache, and of the rows in one commit.
const CACHE_BYTES: usize = 32 << 20;
const COMMIT_BYTES: usize = 4 << 20;

pub struct BackupKeys(Box<State>);

/// Validates a backup as a restore does, and reads its keys that are in one of the spans.
pub fn read(file: File, spans: &[Span]) -> Result<BackupKeys, Failure> {
    // The directory is removed at once. The open file lives on, until the process ends in any way.
    let mut state = open(tempfile::tempdir().map_err(no_room)?.path()).map_err(no_room)?;
    copy(file, spans, &mut state)
        .map_err(|error| Failure::error(format!("cannot read the backup: {error}")))?;
    Ok(BackupKeys(Box::new(state)))
}

fn open(directory: &Path) -> Result<State, instar_storage::StorageError> {
    let table = TableSpec { id: TABLE, name: "keys".to_owned(), kind: TableKind::Durable };
    State::open_with_cache(directory, &unsynced_files(), &[table], CACHE_BYTES..=CACHE_BYTES)
}

fn copy(backup: File, spans: &[Span], state: &mut State) -> Result<(), BoxError> {
    let mut overlay = state.overlay();
    let mut bytes = 0;
    file::validate(backup, &mut |table, revision, value| {
        if table != KEY {
            return Ok(());
        }
        let revision = Revision::decode(revision).ok_or("it has an invalid revision")?;
        let key = KeyValue::decode(value)?.key;
        // The row that records a restore's revision has no key, and so is in no span.
        if !spans.iter().any(|(start, end)| key >= start && (end[..] == [0] || key < end)) {
            return Ok(());
        }
        if revision.is_tombstone {
            overlay.delete(TABLE, &key)?
        } else {
            overlay.put(TABLE, &key, value)?
        }
        bytes += key.len() + value.len();
        if bytes >= COMMIT_BYTES {
            let writes = std::mem::replace(&mut overlay, state.overlay()).into_writes();
            state.commit(writes, AppliedState::default())?;
            state.persist()?;
            overlay = state.overlay();
            bytes = 0;
        }
        Ok(())
    })?;
    state.commit(overlay.into_writes(), AppliedState::default())?;
    Ok(())
}

fn no_room(error: impl Into<BoxError>) -> Error {
    Error::Spool(std::io::Error::other(error))
}

impl BackupKeys {
    pub fn keys_in(&self, span: &Span) -> impl Source {
        Cursor { state: &self.0, rest: span.clone() }
    }
}

struct Cursor<'a> {
    state: &'a State,
    rest: Span,
}

impl Source for Cursor<'_> {
    async fn page(&mut self) -> Result<Vec<KeyValue>, Error> {
        let (start, end) = &mut self.rest;
        let end: &[u8] = if end[..] == [0] { &[] } else { end };
        let (mut page, mut bytes) = (Vec::new(), 0);
        if end.is_empty() || &start[..] < end {
            let scanned = self.state.view().scan(TABLE, start, end, false, &mut |_, value| {
                page.push(KeyValue::decode(value));
                bytes += value.len() + size_of::<KeyValue>();
                if bytes < PAGE_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            });
            scanned.map_err(no_room)?;
        }
        let page = page.into_iter().collect::<Result<Vec<_>, _>>().map_err(no_room)?;
        if let Some(last) = page.last() {
            *start = after(&last.key);
        }
        Ok(page)
    }
}
