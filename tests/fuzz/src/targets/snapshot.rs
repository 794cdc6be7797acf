//! The reader of snapshots, on any header and rows under a valid checksum.
//!
//! The size of reads and chunks must make no difference. An accepted file must hold exactly the
//! rows that are read from it, and so must a state that is built from it.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read};
use std::path::Path;

use instar_storage::snapshot::{self, SnapshotReader};
use instar_storage::testing::scratch;
use instar_storage::{
    AppliedState, State, StateFormat, StorageError, TableKind, TableSpec, unsynced_files,
};
use xxhash_rust::xxh3::xxh3_64;

use super::Target;
use crate::input::{join, parts, take};

pub const TARGET: Target = Target { name: "snapshot", max_bytes: 1024, seeds, check };

/// The offset of the lowest byte of the format's version.
const VERSION_AT: usize = 8;
/// The first part is the header, and each other one a row. With this kind of header, the snapshot
/// is also installed, which is slow.
const INSTALLED: u8 = 1;
/// The kinds of part after the header. Any other has a table ID, a key length, a key and a value.
const RAW_ROW: u8 = 0;
/// Bytes after the checksum.
const TRAILING: u8 = 1;
/// Like a row, with the value repeated so that it is stored in blocks.
const LARGE_ROW: u8 = 2;
const ROW: u8 = 3;

fn seeds() -> Vec<Vec<u8>> {
    let seed = |kind, format| {
        let applied = AppliedState { format, membership: "m".into(), ..AppliedState::default() };
        let applied = applied.encode();
        let mut head = b"INSTARSN\x02\0\0\0".to_vec();
        head.extend((applied.len() as u32).to_le_bytes());
        head.extend(applied);
        head.extend(b"\x02\0\0\0\x01\0\0\0\x03\0\0\0one\x02\0\0\0\x03\0\0\0two");
        let raw = row(2, b"c", b"");
        join(&[
            (kind, &head),
            (ROW, b"\x01\x01av"),
            (LARGE_ROW, b"\x01\x01bvalue"),
            (RAW_ROW, &raw),
        ])
    };
    vec![
        seed(0, StateFormat::V1),
        seed(INSTALLED, StateFormat::V1),
        seed(INSTALLED, StateFormat::V2),
        seed(INSTALLED, StateFormat::V3),
    ]
}

fn row(table: u32, key: &[u8], value: &[u8]) -> Vec<u8> {
    let head = [table, key.len() as u32, value.len() as u32].map(u32::to_le_bytes);
    [head.as_flattened(), key, value].concat()
}

fn check(input: &[u8]) -> bool {
    let mut parts = parts(input);
    let Some((kind, head)) = parts.next() else { return false };
    let (mut rows, mut count, mut trailing) = (Vec::new(), 0u64, &[][..]);
    for (kind, mut part) in parts {
        match kind {
            TRAILING => trailing = part,
            RAW_ROW => rows.extend(part),
            _ => {
                let [table, key_bytes] = take(&mut part);
                let (key, value) = part.split_at(part.len().min(key_bytes.into()));
                let value = value.repeat(if kind == LARGE_ROW { 500 } else { 1 });
                rows.extend(row(table.into(), key, &value));
            }
        }
        count += u64::from(kind != TRAILING);
    }
    let end = [&[0xff; 4][..], &count.to_le_bytes()].concat();
    let checksum = xxh3_64(&[&rows, head, &end].concat()).to_le_bytes();
    let file = [head, &rows, &end, &checksum, trailing].concat();

    let (size, name) = (file.len() as u64, Path::new("snapshot"));
    let verified = snapshot::verify_stream(&file[..], size, name);
    assert_eq!(verified, snapshot::verify_stream(ShortReads(&file), size, name));
    match verified {
        Ok(applied) => check_accepted(&file, &applied, &rows, kind == INSTALLED),
        Err(StorageError::Corrupt { .. }) => return false,
        Err(error) => panic!("{error}"),
    }
    true
}

fn check_accepted(file: &[u8], applied: &AppliedState, rows: &[u8], is_installed: bool) {
    let directory = scratch();
    let path = directory.path().join("snapshot");
    fs::write(&path, file).expect("write the file");
    let tables = check_content(&path, applied, rows);
    if !is_installed {
        return;
    }
    let names: BTreeSet<&str> = tables.iter().map(|table| table.name.as_str()).collect();
    let installed = State::replace(directory.path(), &path);
    assert_eq!(installed.is_ok(), names.len() == tables.len(), "{installed:?}");
    if installed.is_ok() {
        let state = State::open(directory.path(), &unsynced_files(), &tables).expect("the state");
        let mut plain = Vec::new();
        let written = snapshot::write_replacing(&state.view(), None, &mut plain);
        // Version 3 can have compressed values, which are checked only as they are read.
        if file[VERSION_AT] == 2 {
            written.expect("write a snapshot");
            fs::write(&path, plain).expect("write the file");
            assert_eq!(check_content(&path, applied, rows), tables);
        }
    }
}

/// Reads a file one row at a time. Returns its tables.
fn check_content(path: &Path, applied: &AppliedState, rows: &[u8]) -> Vec<TableSpec> {
    let mut reader = SnapshotReader::open(path).expect("a valid header");
    let (mut chunk, mut read) = (Default::default(), Vec::<u8>::new());
    while reader.next_rows(&mut chunk, 1).expect("valid rows") {
        read.extend_from_slice(chunk.bytes());
    }
    assert!(read == rows, "the rows differ");
    assert_eq!(reader.applied_state(), applied);
    let tables = reader.tables().iter().cloned();
    tables.map(|(id, name)| TableSpec { id, name, kind: TableKind::Durable }).collect()
}

/// Returns a third of what is asked for.
struct ShortReads<'a>(&'a [u8]);

impl Read for ShortReads<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let length = bytes.len().div_ceil(3);
        self.0.read(&mut bytes[..length])
    }
}
