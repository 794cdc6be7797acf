//! The live keys of a backup file, in order.
//!
//! A backup holds every version, ordered by revision. They are written to a temporary table,
//! ordered by key, in which the last version remains.

use std::error::Error;
use std::fs::File;
use std::ops::ControlFlow;
use std::path::Path;

use bolt::Database;
use bytes::Bytes;
use instar_etcd::backup::Revision;
use instar_storage::{AppliedState, State, TableId, TableKind, TableSpec, Tables, unsynced_files};
use prost::Message;
use proto::mvccpb::KeyValue;

use super::change::no_room;
use crate::commands::snapshot::restore::{has_checksum, verify_checksum};
use crate::commands::support::past_events::Span;
use crate::failure::Failure;
use crate::go;

const TABLE: TableId = 1;
/// The size of the table's cache, and of the rows in one commit.
const CACHE_BYTES: usize = 32 << 20;
const COMMIT_BYTES: usize = 4 << 20;

pub struct BackupKeys(State);

/// Verifies a backup, and reads its keys that have one of the prefixes.
pub fn read(path: &str, prefixes: &[Bytes]) -> Result<BackupKeys, Failure> {
    let file =
        File::open(path).map_err(|error| Failure::error(go::path_error("open", path, &error)))?;
    if has_checksum(&file)? {
        verify_checksum(&file)?;
    }
    // The directory is removed at once. The open file lives on, until the process ends in any way.
    let mut state = open(tempfile::tempdir().map_err(no_room)?.path()).map_err(no_room)?;
    copy(file, prefixes, &mut state)
        .map_err(|error| Failure::error(format!("cannot read the backup {path}: {error}")))?;
    Ok(BackupKeys(state))
}

fn open(directory: &Path) -> Result<State, instar_storage::StorageError> {
    let table = TableSpec { id: TABLE, name: "keys".to_owned(), kind: TableKind::Durable };
    State::open_with_cache(directory, &unsynced_files(), &[table], CACHE_BYTES)
}

fn copy(file: File, prefixes: &[Bytes], state: &mut State) -> Result<(), Box<dyn Error>> {
    let database = Database::open(file)?;
    database.verify()?;
    let mut rows = database.rows(b"key")?.ok_or("it has no bucket \"key\"")?;
    let mut overlay = state.overlay();
    let mut bytes = 0;
    while let Some((revision, value)) = rows.next()? {
        let revision = Revision::decode(revision).ok_or("it has an invalid revision")?;
        let key = KeyValue::decode(value)?.key;
        // The row that records a restore's revision has no key.
        if key.is_empty() || !prefixes.iter().any(|prefix| key.starts_with(prefix)) {
            continue;
        }
        if revision.is_tombstone {
            overlay.delete(TABLE, &key)?
        } else {
            overlay.put(TABLE, &key, value)?
        }
        bytes += key.len() + value.len();
        if bytes >= COMMIT_BYTES {
            state.commit(overlay.into_writes(), AppliedState::default())?;
            state.persist()?;
            overlay = state.overlay();
            bytes = 0;
        }
    }
    state.commit(overlay.into_writes(), AppliedState::default())?;
    Ok(())
}

impl BackupKeys {
    /// The first keys of a span, and whether it may have more.
    pub fn page(
        &self,
        (start, end): &Span,
        bytes_max: usize,
    ) -> Result<(Vec<KeyValue>, bool), Failure> {
        let end: &[u8] = if end[..] == [0] { &[] } else { end };
        let mut page = Vec::new();
        let mut bytes = 0;
        let scanned = self.0.view().scan(TABLE, start, end, false, &mut |_, value| {
            page.push(KeyValue::decode(value));
            bytes += value.len() + size_of::<KeyValue>();
            if bytes < bytes_max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        scanned.map_err(no_room)?;
        Ok((page.into_iter().collect::<Result<_, _>>().map_err(no_room)?, bytes >= bytes_max))
    }
}
