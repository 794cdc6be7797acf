//! Snapshot files: the state as it is sent to a lagging member, and as a restore writes it.
//!
//! A snapshot is written from a view in one pass, with bounded memory. The reader checks every
//! length against a limit and the file size before using it, and verifies the checksum at the end.
//! The format is in `docs/on-disk-format.md`.

use std::fs::File;
use std::io::{BufReader, BufWriter, ErrorKind, Read, Write};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use instar_config::limits;
use xxhash_rust::xxh3::Xxh3;

use super::chunk::{Chunk, ROW_HEAD_BYTES, fields, row_head};
use super::view::View;
use crate::file::sync_directory;
use crate::private::create_private;
use crate::tables::{TableId, TableSpec, Tables};
use crate::{AppliedState, StorageError};

const MAGIC: &[u8; 8] = b"INSTARSN";
const VERSION: u32 = 2;
/// The table ID that marks the end of the rows.
const END: u32 = u32::MAX;
const END_BYTES: usize = size_of::<TableId>();

/// Writes a view to a new file, and syncs the file and its directory.
pub fn write(view: &View, path: &Path) -> Result<(), StorageError> {
    let failed = |error| StorageError::path(path, error);
    let file = create_private(path).map_err(failed)?;
    let mut inner = BufWriter::with_capacity(limits::FILE_WRITE_BYTES, file);
    let tables = view.durable_tables();
    let head = head(view.applied_state(), &tables);
    inner.write_all(&head).map_err(failed)?;
    let mut writer = HashingWriter { inner, sum: Xxh3::new() };

    let mut count = 0u64;
    for table in &tables {
        count += write_table(view, table.id, &mut writer).map_err(|error| match error {
            WriteError::Storage(error) => error,
            WriteError::File(error) => failed(error),
        })?;
    }
    let HashingWriter { mut inner, sum } = writer;
    inner.write_all(&end(sum, &head, count)).map_err(failed)?;
    inner.flush().map_err(failed)?;
    inner.get_ref().sync_all().map_err(failed)?;
    sync_directory(path).map_err(failed)
}

/// Encodes the header. Its length depends only on the membership and the tables.
pub(crate) fn head(applied_state: &AppliedState, tables: &[TableSpec]) -> Vec<u8> {
    let applied_state = applied_state.encode();
    let mut head = Vec::with_capacity(64 + applied_state.len());
    head.extend_from_slice(MAGIC);
    head.extend_from_slice(&VERSION.to_le_bytes());
    head.extend_from_slice(&(applied_state.len() as u32).to_le_bytes());
    head.extend_from_slice(&applied_state);
    head.extend_from_slice(&(tables.len() as u32).to_le_bytes());
    for table in tables {
        head.extend_from_slice(&table.id.to_le_bytes());
        head.extend_from_slice(&(table.name.len() as u32).to_le_bytes());
        head.extend_from_slice(table.name.as_bytes());
    }
    head
}

/// Encodes the trailer: the row count and the checksum. The checksum covers the rows (`sum`) first
/// and the header and trailer afterwards, so that the header can be written last and contain the
/// rows' digest.
pub(crate) fn end(mut sum: Xxh3, head: &[u8], rows: u64) -> Vec<u8> {
    let mut end = [&END.to_le_bytes()[..], &rows.to_le_bytes()].concat();
    sum.update(head);
    sum.update(&end);
    end.extend_from_slice(&sum.digest().to_le_bytes());
    end
}

enum WriteError {
    Storage(StorageError),
    File(std::io::Error),
}

fn write_table(view: &View, table: TableId, writer: &mut impl Write) -> Result<u64, WriteError> {
    let mut count = 0;
    let mut failure = None;
    view.scan(table, &[], &[], false, &mut |key, value| {
        count += 1;
        let written = writer
            .write_all(&row_head(table, key, value))
            .and_then(|()| writer.write_all(key))
            .and_then(|()| writer.write_all(value));
        match written {
            Ok(()) => ControlFlow::Continue(()),
            Err(error) => {
                failure = Some(error);
                ControlFlow::Break(())
            }
        }
    })
    .map_err(WriteError::Storage)?;
    failure.map_or(Ok(count), |error| Err(WriteError::File(error)))
}

/// A writer that hashes the bytes that it forwards.
struct HashingWriter<T> {
    inner: T,
    sum: Xxh3,
}

impl<T: Write> Write for HashingWriter<T> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let written = self.inner.write(bytes)?;
        self.sum.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.inner.flush()
    }
}

/// Reads and verifies a whole snapshot. Returns its applied state.
pub fn verify(path: &Path) -> Result<AppliedState, StorageError> {
    let mut reader = SnapshotReader::open(path)?;
    let mut chunk = Chunk::default();
    while reader.next_rows(&mut chunk, limits::ROW_CHUNK_BYTES)? {}
    Ok(reader.applied_state)
}

/// Reads a snapshot sequentially.
pub struct SnapshotReader {
    path: PathBuf,
    reader: BufReader<File>,
    /// The header and trailer, which are hashed after the rows.
    framing: Vec<u8>,
    sum: Xxh3,
    offset: u64,
    size: u64,
    rows: u64,
    applied_state: AppliedState,
    tables: Vec<(TableId, String)>,
    /// The table and key of the previous row, to check that rows ascend.
    last: Option<(TableId, Vec<u8>)>,
    ended: bool,
}

impl SnapshotReader {
    /// Opens a snapshot and reads its header. Nothing is verified until `next_rows` reaches the
    /// end.
    pub fn open(path: &Path) -> Result<Self, StorageError> {
        let failed = |error| StorageError::path(path, error);
        let file = File::open(path).map_err(failed)?;
        let size = file.metadata().map_err(failed)?.len();
        let mut reader = Self {
            path: path.to_owned(),
            reader: BufReader::with_capacity(1 << 20, file),
            framing: Vec::new(),
            sum: Xxh3::new(),
            offset: 0,
            size,
            rows: 0,
            applied_state: AppliedState::default(),
            tables: Vec::new(),
            last: None,
            ended: false,
        };
        reader.read_head()?;
        Ok(reader)
    }

    fn read_head(&mut self) -> Result<(), StorageError> {
        if &self.array::<8>()? != MAGIC {
            return Err(self.bad("it has the wrong magic number"));
        }
        let version = self.number()?;
        if version != VERSION {
            return Err(self.bad(&format!("its version is {version}, expected {VERSION}")));
        }
        let length = self.number()?;
        let applied_state = self.bytes(length, limits::SNAPSHOT_APPLIED_STATE_BYTES)?;
        self.applied_state = AppliedState::decode(&applied_state)
            .ok_or_else(|| self.bad("its applied state has an unsupported version"))?;
        let count = self.number()?;
        if count as usize > limits::STATE_TABLES {
            return Err(self.bad(&format!("{count} tables exceed the limit for a state")));
        }
        for _ in 0..count {
            let id = self.number()?;
            let length = self.number()?;
            let name = self.bytes(length, limits::MACHINE_NAME_BYTES)?;
            let name =
                String::from_utf8(name).map_err(|_| self.bad("a table name is not UTF-8"))?;
            if id == END || self.tables.last().is_some_and(|(last, _)| *last >= id) {
                return Err(self.bad(&format!("table {id} is out of order")));
            }
            self.tables.push((id, name));
        }
        Ok(())
    }

    pub fn applied_state(&self) -> &AppliedState {
        &self.applied_state
    }

    /// The IDs, ascending, and names of the durable tables.
    pub fn tables(&self) -> &[(TableId, String)] {
        &self.tables
    }

    /// Replaces the content of `chunk` with the next rows: at most `max_bytes` plus one row.
    /// Returns false, with an empty chunk, once all rows have been read and the checksum has
    /// matched.
    pub fn next_rows(&mut self, chunk: &mut Chunk, max_bytes: usize) -> Result<bool, StorageError> {
        chunk.clear();
        while chunk.bytes().len() < max_bytes && !self.ended {
            let mut head = [0; ROW_HEAD_BYTES];
            self.read(&mut head[..END_BYTES])?;
            if head[..END_BYTES] == END.to_le_bytes() {
                self.sum.update(chunk.bytes());
                self.framing.extend_from_slice(&head[..END_BYTES]);
                self.end()?;
                return Ok(!chunk.is_empty());
            }
            self.read(&mut head[END_BYTES..])?;
            self.read_row(head, chunk)?;
        }
        self.sum.update(chunk.bytes());
        Ok(!chunk.is_empty())
    }

    fn read_row(
        &mut self,
        head: [u8; ROW_HEAD_BYTES],
        chunk: &mut Chunk,
    ) -> Result<(), StorageError> {
        let [table, key_bytes, value_bytes] = fields(&head);
        let key_bytes = self.check_length(key_bytes, limits::SNAPSHOT_FIELD_BYTES)?;
        let value_bytes = self.check_length(value_bytes, limits::SNAPSHOT_FIELD_BYTES)?;
        let content = chunk.push_row(head, key_bytes + value_bytes);
        self.read(content)?;
        self.check_order(table, &content[..key_bytes])?;
        self.rows += 1;
        Ok(())
    }

    fn check_order(&mut self, table: TableId, key: &[u8]) -> Result<(), StorageError> {
        if !self.tables.iter().any(|(id, _)| *id == table) {
            return Err(self.bad(&format!("a row belongs to undeclared table {table}")));
        }
        let ascends = self
            .last
            .as_ref()
            .is_none_or(|(last, before)| (*last, before.as_slice()) < (table, key));
        if !ascends {
            return Err(self.bad("its rows are out of order"));
        }
        let last = self.last.get_or_insert_default();
        last.0 = table;
        last.1.clear();
        last.1.extend_from_slice(key);
        Ok(())
    }

    fn end(&mut self) -> Result<(), StorageError> {
        let count = u64::from_le_bytes(self.array()?);
        if count != self.rows {
            return Err(
                self.bad(&format!("it has {} rows, but its trailer says {count}", self.rows))
            );
        }
        self.sum.update(&self.framing);
        let expected = self.sum.digest();
        let found = u64::from_le_bytes(self.array()?);
        if found != expected {
            return Err(self.bad("its checksum is wrong"));
        }
        if self.offset != self.size {
            return Err(self.bad("it has trailing data"));
        }
        self.ended = true;
        Ok(())
    }

    fn number(&mut self) -> Result<u32, StorageError> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], StorageError> {
        let mut bytes = [0; N];
        self.fill(&mut bytes)?;
        Ok(bytes)
    }

    fn bytes(&mut self, length: u32, limit: usize) -> Result<Vec<u8>, StorageError> {
        let mut bytes = vec![0; self.check_length(length, limit)?];
        self.fill(&mut bytes)?;
        Ok(bytes)
    }

    /// Rejects a length that exceeds `limit` or the rest of the file.
    fn check_length(&self, length: u32, limit: usize) -> Result<usize, StorageError> {
        let length = length as usize;
        if length > limit || self.offset + length as u64 > self.size {
            return Err(self.bad(&format!("length {length} exceeds the file size or the limit")));
        }
        Ok(length)
    }

    /// Reads a part of the header or trailer.
    fn fill(&mut self, bytes: &mut [u8]) -> Result<(), StorageError> {
        self.read(bytes)?;
        self.framing.extend_from_slice(bytes);
        Ok(())
    }

    fn read(&mut self, bytes: &mut [u8]) -> Result<(), StorageError> {
        self.reader.read_exact(bytes).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => self.bad("it is truncated"),
            _ => StorageError::path(&self.path, error),
        })?;
        self.offset += bytes.len() as u64;
        Ok(())
    }

    pub(super) fn bad(&self, reason: &str) -> StorageError {
        let file = self.path.display().to_string();
        StorageError::Corrupt { file, reason: format!("at byte {}: {reason}", self.offset) }
    }
}
