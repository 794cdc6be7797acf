//! The extra buckets of an Instar backup, which hold modules and state machines.
//!
//! They are *stale* if the file's keys are at a different revision than the manifest records, which
//! means that etcd has served the file since. Rows are validated as they are read, and are returned
//! in table and key order.

use std::slice;

use bolt::{Database, Rows, Source};
use guest_kv::tables::{DESCRIPTIONS, LEASE_GRANT, META, Table, TableKind};
use instar_config::{Environment, StateFormat};
use instar_storage::backup::extra_buckets::{
    self, BUCKET, FIRST_MACHINE, FORMAT, MANIFEST, Manifest, TableRecord,
};
use instar_storage::backup::{Place, place_of_meta_row};
use instar_storage::host_table::{HOST_TABLE, SLOTS_ROW, digest_name, with_host_tables};
use instar_storage::{TableSpec, component_digest};
use prost::Message;
use proto::instar::log::Slots;

use super::error::{BackupError, ExtraFault};
use super::{BoxError, RowSink};

/// Which extra buckets to restore: the value of `--extra-buckets`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExtraSelection {
    /// All of them, unless they are stale.
    Current,
    /// Modules with their grants and rows, even if stale. The cluster runs the built-in state
    /// machine.
    Modules,
    /// All of them, even if stale.
    All,
    None,
}

/// The extra buckets of a file, or the part of them that is restored.
#[derive(Clone, Debug)]
pub struct Extra {
    pub manifest: Manifest,
    pub first_machine: Option<Vec<u8>>,
    /// The revision of the file's keys.
    pub file_revision: u64,
    keeps_machine: bool,
}

impl Extra {
    /// Returns `None` if the file has no extra buckets.
    pub(super) fn read<S: Source>(
        database: &Database<S>,
        file_revision: impl FnOnce() -> Result<u64, BackupError>,
    ) -> Result<Option<Self>, BackupError> {
        let Some(mut rows) = database.rows(BUCKET.as_bytes())? else { return Ok(None) };
        let mut manifest = Err(ExtraFault::NoManifest);
        let mut first_machine = None;
        while let Some((key, value)) = rows.next()? {
            match key {
                MANIFEST => manifest = parse(value),
                FIRST_MACHINE => first_machine = Some(value.to_vec()),
                _ => {}
            }
        }
        let failed = |fault| BackupError::Extra { bucket: BUCKET.to_owned(), fault };
        let manifest = manifest.map_err(failed)?;
        check_tables(&manifest.tables).map_err(failed)?;
        let digest = first_machine.as_ref().map(|it| digest_name(&component_digest(it)));
        if digest.is_some_and(|digest| digest != manifest.machine) {
            return Err(failed(ExtraFault::FirstMachine));
        }
        let file_revision = file_revision()?;
        Ok(Some(Self { manifest, first_machine, file_revision, keeps_machine: true }))
    }

    pub fn is_stale(&self) -> bool {
        self.manifest.revision != self.file_revision
    }

    /// Returns the part to restore, if any.
    pub fn select(mut self, selection: ExtraSelection) -> Option<Self> {
        match selection {
            ExtraSelection::None => return None,
            ExtraSelection::Current if self.is_stale() => return None,
            ExtraSelection::Current | ExtraSelection::All => {}
            ExtraSelection::Modules => {
                self.manifest.tables.retain(|table| [LEASE_GRANT, HOST_TABLE].contains(&table.id));
                self.first_machine = None;
                self.keeps_machine = false;
            }
        }
        Some(self)
    }

    /// The format that the saved execution environment asks for.
    pub(super) fn state_format<S: Source>(
        &self,
        database: &Database<S>,
    ) -> Result<StateFormat, BackupError> {
        let host = self.manifest.tables.iter().find(|table| table.id == HOST_TABLE);
        let first_row = host.map(|it| OpenTable::new(database, it)?.next()).transpose()?.flatten();
        // Slots that are malformed are reported with the rows, and an unknown environment when the server starts.
        let slots = first_row.filter(|(key, _)| key == SLOTS_ROW);
        let slots = slots.and_then(|(_, value)| Slots::decode(&*value).ok()).unwrap_or_default();
        Ok(Environment::parse(&slots.environment).map(StateFormat::of).unwrap_or_default())
    }

    /// The tables that the restored state needs in addition to those of the built-in state machine.
    pub fn added_tables(&self) -> impl Iterator<Item = TableSpec> {
        let is_added = |table: &&TableRecord| DESCRIPTIONS.iter().all(|it| it.table != table.id);
        let kind = instar_storage::TableKind::Durable;
        let spec = move |it: &TableRecord| TableSpec { id: it.id, name: it.name.clone(), kind };
        self.manifest.tables.iter().filter(is_added).map(spec)
    }
}

fn parse(manifest: &[u8]) -> Result<Manifest, ExtraFault> {
    let invalid = |error: serde_json::Error| ExtraFault::Manifest(error.to_string());
    let manifest: serde_json::Value = serde_json::from_slice(manifest).map_err(invalid)?;
    match manifest["format"].as_u64() {
        Some(format) if format != FORMAT => Err(ExtraFault::Format(format)),
        _ => serde_json::from_value(manifest).map_err(invalid),
    }
}

/// Checks that the tables can coexist with those of the built-in state machine and the host.
fn check_tables(tables: &[TableRecord]) -> Result<(), ExtraFault> {
    let host = with_host_tables(&[]);
    let host = host.iter().map(|table| (table.id, table.name.as_str(), true));
    let built_in = DESCRIPTIONS.iter().map(|it| (it.table, it.name, it.kind == TableKind::Durable));
    let known: Vec<_> = built_in.chain(host).collect();
    for (at, TableRecord { id, name, .. }) in tables.iter().enumerate() {
        let collides = known.iter().any(|&(known_id, known_name, is_durable)| {
            (known_id == *id || known_name == name)
                && !(known_id == *id && known_name == name && is_durable)
        });
        let is_repeated = tables[..at].iter().any(|it| it.id >= *id || it.name == *name);
        let fits = at < crate::limits::STATE_TABLES
            && *id <= HOST_TABLE
            && name.len() <= crate::limits::MACHINE_NAME_BYTES;
        if collides || is_repeated || !fits || !extra_buckets::has_bucket(name) {
            return Err(ExtraFault::Table { id: *id, name: name.clone() });
        }
    }
    Ok(())
}

/// A cursor over the rows of the extra buckets, to merge them with the rows of etcd's buckets.
pub(super) struct ExtraRows<'a, S> {
    database: &'a Database<S>,
    /// The IDs of the file's leases, ascending.
    leases: &'a [u64],
    keeps_machine: bool,
    tables: slice::Iter<'a, TableRecord>,
    open: Option<OpenTable<'a, S>>,
    /// The next row to emit.
    next: Option<(Table, Vec<u8>, Vec<u8>)>,
}

impl<'a, S: Source> ExtraRows<'a, S> {
    pub fn new(
        database: &'a Database<S>,
        extra: Option<&'a Extra>,
        leases: &'a [u64],
    ) -> Result<Self, BackupError> {
        let tables = extra.map(|extra| extra.manifest.tables.iter()).unwrap_or_default();
        let keeps_machine = extra.is_some_and(|extra| extra.keeps_machine);
        let mut rows = Self { database, leases, keeps_machine, tables, open: None, next: None };
        rows.advance()?;
        Ok(rows)
    }

    /// Emits the rows that sort before this table and key.
    pub fn emit_before(&mut self, end: (Table, &[u8]), sink: RowSink<'_>) -> Result<(), BoxError> {
        while let Some((table, key, value)) = self.next.take_if(|row| (row.0, &row.1[..]) < end) {
            sink(table, &key, &value)?;
            self.advance()?;
        }
        Ok(())
    }

    /// Emits the remaining rows.
    pub fn finish(mut self, sink: RowSink<'_>) -> Result<(), BackupError> {
        self.emit_before((Table::MAX, &[]), sink).map_err(BackupError::Sink)
    }

    fn advance(&mut self) -> Result<(), BackupError> {
        while self.next.is_none() {
            let Some(open) = &mut self.open else {
                let Some(record) = self.tables.next() else { break };
                self.open = Some(OpenTable::new(self.database, record)?);
                continue;
            };
            let record = open.record;
            let Some((key, value)) = open.next()? else {
                self.open = None;
                continue;
            };
            let value = self.restored(record.id, &key, value).map_err(|it| failed(record, it))?;
            self.next = value.map(|value| (record.id, key, value));
        }
        Ok(())
    }

    /// Returns the value to restore for a row, or `None` to skip the row.
    fn restored(
        &self,
        table: Table,
        key: &[u8],
        value: Vec<u8>,
    ) -> Result<Option<Vec<u8>>, ExtraFault> {
        match table {
            LEASE_GRANT => {
                let id = match key.try_into() {
                    Ok(id) if value.len() == size_of::<u64>() => u64::from_be_bytes(id),
                    _ => return Err(ExtraFault::Unreadable("a lease's grant")),
                };
                // etcd revokes a lease without keys without a new revision, so even current buckets
                // may refer to a deleted lease.
                Ok(self.leases.binary_search(&id).is_ok().then_some(value))
            }
            META if place_of_meta_row(key) == Place::Nowhere => Ok(None),
            HOST_TABLE if key == SLOTS_ROW => {
                let slots = Slots::decode(&*value);
                let slots = slots.map_err(|_| ExtraFault::Unreadable("the machine slots"))?;
                let built_in = Slots { environment: slots.environment, ..Slots::default() };
                Ok(Some(if self.keeps_machine { value } else { built_in.encode_to_vec() }))
            }
            _ => Ok(Some(value)),
        }
    }
}

/// A cursor over the bucket of one table.
struct OpenTable<'a, S> {
    record: &'a TableRecord,
    rows: Rows<'a, S>,
    count: u64,
    last_key: Option<Vec<u8>>,
}

impl<'a, S: Source> OpenTable<'a, S> {
    fn new(database: &'a Database<S>, record: &'a TableRecord) -> Result<Self, BackupError> {
        let rows = database.rows(record.bucket().as_bytes())?;
        let rows = rows.ok_or_else(|| failed(record, ExtraFault::Missing))?;
        Ok(Self { record, rows, count: 0, last_key: None })
    }

    fn next(&mut self) -> Result<Option<(Vec<u8>, Vec<u8>)>, BackupError> {
        let record = self.record;
        let number = self.count;
        let Some((_, packed)) = self.rows.next()? else {
            let fault = ExtraFault::Count { found: number, recorded: record.rows };
            return if number == record.rows { Ok(None) } else { Err(failed(record, fault)) };
        };
        let ascends = |key: &[u8]| self.last_key.as_deref().is_none_or(|last| last < key);
        let row =
            extra_buckets::unpack(packed).filter(|row| ascends(row.0) && record.may_hold(row.0));
        let (key, value) = row.ok_or_else(|| failed(record, ExtraFault::Row(number)))?;
        self.count += 1;
        self.last_key = Some(key.to_vec());
        Ok(Some((key.to_vec(), value.to_vec())))
    }
}

fn failed(table: &TableRecord, fault: ExtraFault) -> BackupError {
    BackupError::Extra { bucket: table.bucket(), fault }
}
