//! Snapshot files: the state as it is sent to a lagging member, and as a restore writes it.
//!
//! A snapshot is written from a view in one pass, with bounded memory. The reader checks every
//! length against a limit and the file size before using it, and verifies the checksum at the end.
//! Both also work on a stream. The format is in `docs/on-disk-format.md`.

use std::fs::File;
use std::io::{BufReader, BufWriter, ErrorKind, Read, Write};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate};
use xxhash_rust::xxh3::Xxh3;

use super::position::Position;
use crate::file::sync_directory;
use crate::limits;
use crate::private::create_private;
use crate::state::rows::chunk::{COMPRESSED, Chunk, ROW_HEAD_BYTES, encode_row, fields};
use crate::state::rows::value::Value;
use crate::state::views::view::View;
use crate::tables::{TableId, TableKind, TableSpec, Tables};
use crate::{AppliedState, StateFormat, StorageError};

const MAGIC: &[u8; 8] = b"INSTARSN";
/// The table ID that marks the end of the rows.
const END: u32 = u32::MAX;
const END_BYTES: usize = size_of::<TableId>();

/// What a snapshot's values can be.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Version {
    Plain = 2,
    /// Plain or compressed, as in the state file. Whatever reads state format 3 reads this too.
    Stored = 3,
    /// Like `Stored`, for a transfer only. It can have derived tables, and a checksum that can be continued
    /// from any `Position`.
    Resumable = 4,
}

impl Version {
    pub(crate) fn newest_for(applied_state: &AppliedState) -> Self {
        if applied_state.format >= StateFormat::V3 { Self::Stored } else { Self::Plain }
    }
}

/// The extension of a file that is read only once. Its disk space is released as it is read, so
/// that it and the state that is built from it need little more room than one of them.
pub const READ_ONCE_EXTENSION: &str = "once";
/// The extension of a state file whose snapshot has not fully arrived. A start keeps such a file.
pub const PARTIAL_EXTENSION: &str = "partial";

/// Writes a view to a new file, and syncs the file and its directory.
pub fn write(view: &View, path: &Path) -> Result<(), StorageError> {
    let failed = |error| StorageError::path(path, error);
    let file = create_private(path).map_err(failed)?;
    let mut sink = BufWriter::with_capacity(limits::FILE_WRITE_BYTES, &file);
    write_to(view, &mut sink).map_err(|error| match error {
        WriteError::Storage(error) => error,
        WriteError::Sink(error) => failed(error),
    })?;
    file.sync_all().map_err(failed)?;
    sync_directory(path).map_err(failed)
}

/// Writes a view to `sink` in small writes, and flushes it.
pub fn write_to(view: &View, sink: &mut impl Write) -> Result<(), WriteError> {
    write_version(view, Version::newest_for(view.applied_state()), None, sink)
}

/// A table, a key in it, and the value to write in place of that row's.
pub type Replacement<'a> = (TableId, &'a [u8], &'a [u8]);

/// Like `write_to`, with another value in one row. All values are plain, for a sink that compresses
/// them together.
pub fn write_replacing(
    view: &View,
    replacement: Option<Replacement<'_>>,
    sink: &mut impl Write,
) -> Result<(), WriteError> {
    write_version(view, Version::Plain, replacement, sink)
}

fn write_version(
    view: &View,
    version: Version,
    replacement: Option<Replacement<'_>>,
    sink: &mut impl Write,
) -> Result<(), WriteError> {
    let tables = view.durable_tables();
    let head = head(version, view.applied_state(), &tables);
    sink.write_all(&head)?;
    let mut writer = HashingWriter { inner: sink, sum: Xxh3::new() };
    let mut count = 0u64;
    for table in &tables {
        count += write_table(view, version, table.id, replacement, &mut writer)?;
    }
    let HashingWriter { inner: sink, sum } = writer;
    sink.write_all(&end(sum, &head, count))?;
    Ok(sink.flush()?)
}

/// The exact length of what `write_to` writes.
pub fn size(view: &View) -> Result<u64, StorageError> {
    let head = head(Version::Plain, view.applied_state(), &view.durable_tables());
    let framing_bytes = (head.len() + end(Xxh3::new(), &head, 0).len()) as u64;
    let totals = view.stored_totals()?;
    Ok(framing_bytes + totals.rows * ROW_HEAD_BYTES as u64 + totals.bytes)
}

/// Encodes the header. Its length depends only on the membership and the tables.
pub(crate) fn head(
    version: Version,
    applied_state: &AppliedState,
    tables: &[TableSpec],
) -> Vec<u8> {
    let applied_state = applied_state.encode();
    let mut head = Vec::with_capacity(64 + applied_state.len());
    head.extend_from_slice(MAGIC);
    head.extend_from_slice(&(version as u32).to_le_bytes());
    head.extend_from_slice(&(applied_state.len() as u32).to_le_bytes());
    head.extend_from_slice(&applied_state);
    head.extend_from_slice(&(tables.len() as u32).to_le_bytes());
    for table in tables {
        head.extend_from_slice(&table.id.to_le_bytes());
        head.extend_from_slice(&(table.name.len() as u32).to_le_bytes());
        head.extend_from_slice(table.name.as_bytes());
        if version == Version::Resumable {
            head.push(u8::from(table.kind == TableKind::Derived));
        }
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

/// Why a snapshot could not be written.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Sink(#[from] std::io::Error),
}

fn write_table(
    view: &View,
    version: Version,
    table: TableId,
    replacement: Option<Replacement<'_>>,
    writer: &mut impl Write,
) -> Result<u64, WriteError> {
    let mut count = 0;
    let mut failure = None;
    let mut write = |key: &[u8], value: Value<'_>| {
        count += 1;
        let replaced = replacement.filter(|row| (row.0, row.1) == (table, key));
        let value = replaced.map_or(value, |row| Value::plain(row.2));
        match encode_row(table, key, value, |part| writer.write_all(part)) {
            Ok(()) => ControlFlow::Continue(()),
            Err(error) => {
                failure = Some(error);
                ControlFlow::Break(())
            }
        }
    };
    if version == Version::Plain {
        view.scan(table, &[], &[], false, &mut |key, value| write(key, Value::plain(value)))?;
    } else {
        view.scan_stored(table, &[], &mut write)?;
    }
    failure.map_or(Ok(count), |error| Err(WriteError::Sink(error)))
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
    let failed = |error| StorageError::path(path, error);
    let file = File::open(path).map_err(failed)?;
    verify_stream(BufReader::new(&file), file.metadata().map_err(failed)?.len(), path)
}

/// Like `verify`, for the first `size` bytes of `source`. Errors name `path`.
pub fn verify_stream(
    source: impl Read,
    size: u64,
    path: &Path,
) -> Result<AppliedState, StorageError> {
    let mut reader = SnapshotReader::new(source, size, path)?;
    let mut chunk = Chunk::default();
    while reader.next_rows(&mut chunk, limits::COPY_BYTES)? {}
    Ok(reader.applied_state)
}

/// A snapshot file that is read from its start to its end.
pub struct SnapshotFile {
    file: File,
    read_bytes: u64,
    /// The length of the hole at the start. `None` if the file is to be kept.
    released_bytes: Option<u64>,
}

impl Read for SnapshotFile {
    fn read(&mut self, bytes: &mut [u8]) -> std::io::Result<usize> {
        if let Some(released) = self.released_bytes
            && self.read_bytes - released >= limits::SNAPSHOT_RELEASE_BYTES
        {
            let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            let punched = fallocate(&self.file, hole, released, self.read_bytes - released);
            if let Err(error) = punched {
                tracing::info!(%error, "cannot release a snapshot's disk space while reading it");
            }
            self.released_bytes = punched.ok().map(|()| self.read_bytes);
        }
        let length = self.file.read(bytes)?;
        self.read_bytes += length as u64;
        Ok(length)
    }
}

/// Reads a snapshot sequentially.
pub struct SnapshotReader<R = BufReader<SnapshotFile>> {
    path: PathBuf,
    reader: R,
    /// The header and trailer, which are hashed after the rows.
    framing: Vec<u8>,
    /// The checksum of the rows before version 4.
    sum: Xxh3,
    position: Position,
    size: u64,
    version: Version,
    applied_state: AppliedState,
    tables: Vec<(TableId, String)>,
    derived_tables: Vec<TableId>,
    ended: bool,
}

impl SnapshotReader {
    /// Opens a snapshot and reads its header. Nothing is verified until `next_rows` reaches the
    /// end. Reading the rows destroys a file with [`READ_ONCE_EXTENSION`].
    pub fn open(path: &Path) -> Result<Self, StorageError> {
        let failed = |error| StorageError::path(path, error);
        let is_read_once = path.extension().is_some_and(|it| it == READ_ONCE_EXTENSION);
        let file = File::options().read(true).write(is_read_once).open(path).map_err(failed)?;
        let size = file.metadata().map_err(failed)?.len();
        let file = SnapshotFile { file, read_bytes: 0, released_bytes: is_read_once.then_some(0) };
        Self::new(BufReader::with_capacity(1 << 20, file), size, path)
    }
}

impl<R: Read> SnapshotReader<R> {
    fn new(source: R, size: u64, path: &Path) -> Result<Self, StorageError> {
        let reader = Self::of_transfer(source, size, path)?;
        if reader.version == Version::Resumable {
            return Err(reader.bad("its version is 4, which only a transfer between members has"));
        }
        Ok(reader)
    }

    /// Also accepts version 4, whose rows include those of `derived_tables`.
    pub(crate) fn of_transfer(source: R, size: u64, path: &Path) -> Result<Self, StorageError> {
        let mut reader = Self {
            path: path.to_owned(),
            reader: source,
            framing: Vec::new(),
            sum: Xxh3::new(),
            position: Position::default(),
            size,
            version: Version::Plain,
            applied_state: AppliedState::default(),
            tables: Vec::new(),
            derived_tables: Vec::new(),
            ended: false,
        };
        reader.read_head()?;
        Ok(reader)
    }

    fn read_head(&mut self) -> Result<(), StorageError> {
        if &self.array::<8>()? != MAGIC {
            return Err(self.bad("it has the wrong magic number"));
        }
        self.version = match self.number()? {
            2 => Version::Plain,
            3 => Version::Stored,
            4 => Version::Resumable,
            other => return Err(self.bad(&format!("its version is {other}, expected 2 to 4"))),
        };
        let length = self.number()?;
        let applied_state = self.bytes(length, limits::SNAPSHOT_APPLIED_STATE_BYTES)?;
        self.applied_state = AppliedState::decode(&applied_state)
            .ok_or_else(|| self.bad("its applied state has an unsupported version"))?;
        if self.version != Version::Plain && self.applied_state.format < StateFormat::V3 {
            return Err(self.bad("its version is too new for its state format"));
        }
        let count = self.number()?;
        if count as usize > limits::STATE_TABLES {
            return Err(self.bad(&format!("{count} tables exceed the limit for a state")));
        }
        let mut last = None;
        for _ in 0..count {
            let id = self.number()?;
            let length = self.number()?;
            let name = self.bytes(length, limits::MACHINE_NAME_BYTES)?;
            let name =
                String::from_utf8(name).map_err(|_| self.bad("a table name is not UTF-8"))?;
            if id == END || last.replace(id) >= Some(id) {
                return Err(self.bad(&format!("table {id} is out of order")));
            }
            if self.version == Version::Resumable && self.array()? != [0] {
                self.derived_tables.push(id);
            } else {
                self.tables.push((id, name));
            }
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

    pub(crate) fn derived_tables(&self) -> &[TableId] {
        &self.derived_tables
    }

    /// The bytes of the header, until `has_ended`.
    pub(crate) fn head(&self) -> &[u8] {
        &self.framing
    }

    /// The position after the rows that `next_rows` has returned, until `has_ended`.
    pub(crate) fn position(&self) -> &Position {
        &self.position
    }

    /// Declares that the source has only the bytes after this position left.
    pub(crate) fn skip_to(&mut self, position: Position) {
        self.position = position;
    }

    /// Whether all rows have been read, and the checksum has matched.
    pub(crate) fn has_ended(&self) -> bool {
        self.ended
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
                self.framing.extend_from_slice(&head[..END_BYTES]);
                self.end()?;
                return Ok(!chunk.is_empty());
            }
            self.read(&mut head[END_BYTES..])?;
            let start = chunk.bytes().len();
            self.read_row(head, chunk)?;
            match self.version {
                Version::Resumable => self.position.chain(&chunk.bytes()[start..]),
                Version::Plain | Version::Stored => self.sum.update(&chunk.bytes()[start..]),
            }
        }
        Ok(!chunk.is_empty())
    }

    fn read_row(
        &mut self,
        head: [u8; ROW_HEAD_BYTES],
        chunk: &mut Chunk,
    ) -> Result<(), StorageError> {
        let [table, key_bytes, value_bytes] = fields(&head);
        let key_bytes = self.check_length(key_bytes, limits::SNAPSHOT_FIELD_BYTES)?;
        let may_be_compressed =
            self.version != Version::Plain && !self.derived_tables.contains(&table);
        let is_compressed = may_be_compressed && value_bytes & COMPRESSED != 0;
        let value_bytes = if is_compressed { value_bytes & !COMPRESSED } else { value_bytes };
        let value_bytes = self.check_length(value_bytes, limits::SNAPSHOT_FIELD_BYTES)?;
        let content = chunk.push_row(head, key_bytes + value_bytes);
        self.read(content)?;
        let (key, value) = content.split_at(key_bytes);
        let is_too_long = |value: Value<'_>| value.plain_bytes() > limits::SNAPSHOT_FIELD_BYTES;
        if is_compressed && Value::decode_compressed(value).is_none_or(is_too_long) {
            return Err(self.bad("a compressed value has an invalid length"));
        }
        self.check_order(table, key)?;
        self.position.rows += 1;
        Ok(())
    }

    fn check_order(&mut self, table: TableId, key: &[u8]) -> Result<(), StorageError> {
        if !self.tables.iter().any(|(id, _)| *id == table) && !self.derived_tables.contains(&table)
        {
            return Err(self.bad(&format!("a row belongs to undeclared table {table}")));
        }
        let last = &mut self.position;
        if last.rows > 0 && (last.table, last.key.as_slice()) >= (table, key) {
            return Err(self.bad("its rows are out of order"));
        }
        last.table = table;
        key.clone_into(&mut last.key);
        Ok(())
    }

    fn end(&mut self) -> Result<(), StorageError> {
        let count = u64::from_le_bytes(self.array()?);
        let rows = self.position.rows;
        if count != rows {
            return Err(self.bad(&format!("it has {rows} rows, but its trailer says {count}")));
        }
        if self.version == Version::Resumable {
            self.sum = self.position.checksum_of_rows();
        }
        self.sum.update(&self.framing);
        let expected = self.sum.digest();
        let found = u64::from_le_bytes(self.array()?);
        if found != expected {
            return Err(self.bad("its checksum is wrong"));
        }
        if self.position.offset != self.size {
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
        if length > limit || self.position.offset + length as u64 > self.size {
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
        self.position.offset += bytes.len() as u64;
        Ok(())
    }

    pub(crate) fn bad(&self, reason: &str) -> StorageError {
        let file = self.path.display().to_string();
        StorageError::Corrupt {
            file,
            reason: format!("at byte {}: {reason}", self.position.offset),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;
    use crate::{State, TableKind, in_memory};

    /// Small batches stay in the write buffer, where they hide rows of the file.
    #[test]
    fn size_is_exact_for_stored_packed_and_buffered_rows() {
        for format in [StateFormat::V1, StateFormat::V2, StateFormat::V3] {
            let table = TableSpec { id: 1, name: "rows".into(), kind: TableKind::Durable };
            let mut state = State::open(Path::new(""), &in_memory(), &[table]).unwrap();
            let stored = (0..20).map(|key| (key, Some(usize::from(key) * 700))).collect();
            let buffered = vec![(3, Some(5)), (4, None), (30, Some(900)), (31, None)];
            for batch in [Vec::new(), stored, buffered] {
                let mut overlay = state.overlay();
                for (key, length) in batch {
                    match length {
                        Some(length) => overlay.put(1, &[key], &vec![key; length]).unwrap(),
                        None => overlay.delete(1, &[key]).unwrap(),
                    }
                }
                let applied_state = AppliedState { format, ..AppliedState::default() };
                let view = state.commit(overlay.into_writes(), applied_state).unwrap();
                let mut bytes = Vec::new();
                write_to(&view, &mut bytes).unwrap();
                assert_eq!(size(&view), Ok(bytes.len() as u64));
            }
        }
    }

    /// Returns a state of format 3 with plain rows, a compressed one and a buffered one.
    fn compressible(directory: &Path) -> State {
        let table = TableSpec { id: 1, name: "rows".into(), kind: TableKind::Durable };
        let mut state = State::open(directory, &in_memory(), &[table]).unwrap();
        // Too many rows for the write buffer, which would hold the long value plain.
        let short = (10..10 + limits::SMALL_BATCH_ROWS as u8).map(|key| (key, 20));
        for batch in [short.chain([(2, 1 << 20)]).collect(), vec![(3, 600)]] {
            let mut overlay = state.overlay();
            for (key, length) in batch {
                overlay.put(1, &[key], &vec![key; length]).unwrap();
            }
            let applied_state = AppliedState { format: StateFormat::V3, ..AppliedState::default() };
            state.commit(overlay.into_writes(), applied_state).unwrap();
        }
        state
    }

    fn plain_snapshot(view: &View) -> Vec<u8> {
        let mut bytes = Vec::new();
        write_replacing(view, None, &mut bytes).unwrap();
        bytes
    }

    #[test]
    fn compressed_values_are_sent_and_installed_as_they_are() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("snapshot");
        let sender = compressible(directory.path());
        let sent = sender.view();
        write(&sent, &path).unwrap();
        let length = path.metadata().unwrap().len();
        assert!(length < 10_000, "{length} bytes");
        assert_eq!(size(&sent), Ok(length));

        State::replace(directory.path(), &path).unwrap();
        let tables = sent.durable_tables();
        let received = State::open(directory.path(), &crate::unsynced_files(), &tables).unwrap();
        let received = received.view();
        assert!(plain_snapshot(&received) == plain_snapshot(&sent), "the rows differ");
        assert_eq!(received.size().in_use_bytes(), sent.size().in_use_bytes());
        write(&received, &directory.path().join("again")).unwrap();
        assert_eq!(size(&received), Ok(directory.path().join("again").metadata().unwrap().len()));
    }

    #[test]
    fn compressed_value_needs_valid_lengths_and_the_formats_that_have_them() {
        let tables = [TableSpec { id: 1, name: "rows".into(), kind: TableKind::Durable }];
        let verified = |version, format, plain_length: u32, bytes: &[u8]| {
            let head = head(version, &AppliedState { format, ..AppliedState::default() }, &tables);
            let (mut rows, mut sum) = (Chunk::default(), Xxh3::new());
            rows.push_stored(
                1,
                b"key",
                Value { bytes, plain_length: Some(plain_length), crc: None },
            );
            sum.update(rows.bytes());
            let file = [&head, rows.bytes(), &end(sum, &head, 1)].concat();
            verify_stream(&file[..], file.len() as u64, Path::new("snapshot")).is_ok()
        };
        let longest = limits::SNAPSHOT_FIELD_BYTES as u32;
        assert!(verified(Version::Stored, StateFormat::V3, longest, b"block"));
        assert!(!verified(Version::Stored, StateFormat::V3, longest + 1, b"block"));
        assert!(!verified(Version::Stored, StateFormat::V3, 9, b"block"));
        assert!(!verified(Version::Stored, StateFormat::V3, 600, b""));
        assert!(!verified(Version::Stored, StateFormat::V2, 600, b"block"));
        assert!(!verified(Version::Plain, StateFormat::V3, 600, b"block"));
    }

    #[test]
    fn only_a_received_file_shrinks_as_it_is_read() {
        const VALUE_BYTES: usize = 1 << 20;
        let rows = limits::SNAPSHOT_RELEASE_BYTES / VALUE_BYTES as u64 + 3;
        let directory = tempfile::tempdir().unwrap();
        let table = TableSpec { id: 1, name: "rows".into(), kind: TableKind::Durable };
        let mut state = State::open(directory.path(), &in_memory(), &[table]).unwrap();
        let mut overlay = state.overlay();
        for row in 0..rows {
            overlay.put(1, &row.to_be_bytes(), &vec![7; VALUE_BYTES]).unwrap();
        }
        let view = state.commit(overlay.into_writes(), AppliedState::default()).unwrap();
        let mut path = directory.path().join("snapshot");
        write(&view, &path).unwrap();
        let length = path.metadata().unwrap().len();

        for extension in ["restored", READ_ONCE_EXTENSION] {
            std::fs::rename(&path, path.with_extension(extension)).unwrap();
            path.set_extension(extension);
            let (mut reader, mut chunk) = (SnapshotReader::open(&path).unwrap(), Chunk::default());
            while reader.next_rows(&mut chunk, VALUE_BYTES).unwrap() {}
            let has_shrunk = path.metadata().unwrap().blocks() * 512 < length / 2;
            assert_eq!(has_shrunk, extension == READ_ONCE_EXTENSION);
        }
    }
}
