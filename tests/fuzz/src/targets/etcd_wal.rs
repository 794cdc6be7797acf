//! The readers of etcd's WAL and `.snap` files, on records with valid checksums and any content,
//! next to a fixed database.
//!
//! The entries to replay must ascend from the database's position to the log's end. The zeros that
//! etcd preallocates must make no difference.

use std::fs;
use std::io::Cursor;
use std::path::Path;
use std::sync::LazyLock;

use bytes::Bytes;
use crc::{CRC_32_ISCSI, Crc};
use instar_etcd::member::{EtcdMember, Flags, Members, Position};
use instar_storage::testing::scratch;
use prost::encoding::uint64;

use super::Target;
use crate::input::{field, join, parts, take};

pub const TARGET: Target = Target { name: "etcd-wal", max_bytes: 1024, seeds, check };

static CRC_32C: Crc<u32> = Crc::<u32>::new(&CRC_32_ISCSI);
static DATABASE: LazyLock<Vec<u8>> = LazyLock::new(|| database().expect("a database"));
const APPLIED: Position = Position { term: 2, index: 3 };

/// The kinds of part. Any other is the type of a record, and 1 to 5 are etcd's.
const METADATA: u8 = 1;
const ENTRY: u8 = 2;
const HARD_STATE: u8 = 3;
const CRC: u8 = 4;
const SNAPSHOT: u8 = 5;
/// An entry's type, term and index in one byte each, and its data.
const SHORT_ENTRY: u8 = 6;
const NEXT_FILE: u8 = 7;
/// Bytes that are added to the file as they are.
const RAW: u8 = 8;
/// The content of the `.snap` file for index 2 of term 2.
const SNAP_FILE: u8 = 9;

fn member(id: u64, more: &str) -> Vec<u8> {
    format!(r#"{{"id":{id},"peerURLs":["http://m{id}"]{more}}}"#).into()
}

fn database() -> Result<Vec<u8>, Box<dyn std::error::Error>> {
    let mut writer = bolt::Writer::seeking(Cursor::new(Vec::new()))?;
    writer.bucket(b"members")?;
    for id in 1..=3 {
        writer.row(id.to_string().as_bytes(), &member(id, ""))?;
    }
    writer.bucket(b"meta")?;
    writer.row(b"consistent_index", &APPLIED.index.to_be_bytes())?;
    writer.row(b"term", &APPLIED.term.to_be_bytes())?;
    Ok(writer.finish_seeking()?.1.into_inner())
}

/// Varint fields, numbered from 1.
fn numbers(values: &[u64]) -> Vec<u8> {
    let mut message = Vec::new();
    (1..).zip(values).for_each(|(number, value)| uint64::encode(number, value, &mut message));
    message
}

fn seeds() -> Vec<Vec<u8>> {
    let entry = |kind, index, data: &[u8]| [&[kind, 2, index], data].concat();
    let change = |index, kind, more| {
        entry(1, index, &[numbers(&[0, kind, 4]), field(4, &member(4, more))].concat())
    };
    let (metadata, put) = (numbers(&[1, 9]), field(4, &field(1, b"key")));
    let v2 = [field(2, b"PUT"), field(3, b"/0/members/2/attributes"), field(4, br#"{"name":"b"}"#)];
    let store = br#"{"Root":{"Children":{"0":{"Children":{"members":{"Children":{"1":{"Children":
        {"raftAttributes":{"Value":"{\"peerURLs\":[\"u\"]}"}}}}}}}}}}"#;
    let snap = [field(1, store), field(2, &field(1, &field(1, &[1, 2, 3])))].concat();
    let first = entry(1, 1, &[numbers(&[0, 0, 1]), field(4, &member(1, ""))].concat());
    vec![
        join(&[
            (SNAP_FILE, &snap),
            (CRC, b""),
            (METADATA, &metadata),
            (SNAPSHOT, &[numbers(&[2, 2]), field(3, &field(1, &[1, 2, 3]))].concat()),
            (SHORT_ENTRY, &entry(0, 3, &put)),
            (ENTRY, &[numbers(&[0, 2, 4]), field(4, &put)].concat()),
            (HARD_STATE, &numbers(&[2, 1, 4])),
            (NEXT_FILE, b""),
            (CRC, b""),
            (SHORT_ENTRY, &entry(0, 5, &v2.concat())),
            (RAW, b"\x10\0\0\0\0\0\0\0torn"),
        ]),
        join(&[
            (METADATA, &metadata),
            (SHORT_ENTRY, &first),
            (SHORT_ENTRY, &entry(0, 2, b"")),
            (SHORT_ENTRY, &entry(0, 3, b"")),
            (SHORT_ENTRY, &change(4, 3, r#","isLearner":true"#)),
            (SHORT_ENTRY, &change(5, 0, r#","isPromote":true"#)),
            (SHORT_ENTRY, &change(6, 1, "")),
            (SHORT_ENTRY, &entry(0, 7, &field(1300, &field(1, b"3.6.0")))),
            (HARD_STATE, &numbers(&[2, 1, 5])),
        ]),
    ]
}

fn check(input: &[u8]) -> bool {
    let directory = scratch();
    fs::write(directory.path().join("db"), &*DATABASE).expect("write the database");
    if let Some((_, snap)) = parts(input).find(|(kind, _)| *kind == SNAP_FILE) {
        let file = [numbers(&[CRC_32C.checksum(snap).into()]), field(2, snap)].concat();
        let name = "0000000000000002-0000000000000002.snap";
        fs::write(directory.path().join(name), file).expect("write the snapshot");
    }
    let mut files = build(input);
    let first = read(directory.path(), &files);
    // Zeros would complete a raw part that is a partial record.
    if parts(input).all(|(kind, _)| kind != RAW) {
        files.iter_mut().for_each(|file| file.extend([0; 100]));
        assert_eq!(read(directory.path(), &files), first);
    }
    first.is_ok()
}

fn build(input: &[u8]) -> Vec<Vec<u8>> {
    let (mut files, mut file, mut checksum) = (Vec::new(), Vec::new(), CRC_32C.digest());
    for (kind, mut part) in parts(input).take(32) {
        let (kind, data) = match kind {
            NEXT_FILE => {
                files.push(std::mem::take(&mut file));
                continue;
            }
            SNAP_FILE => continue,
            RAW => {
                file.extend(part);
                continue;
            }
            SHORT_ENTRY => {
                let head = numbers(&take::<3>(&mut part).map(u64::from));
                (ENTRY, [head, field(4, part)].concat())
            }
            CRC => (CRC, Vec::new()),
            _ => (kind, part.to_vec()),
        };
        checksum.update(&data);
        let head = numbers(&[kind.into(), checksum.clone().finalize().into()]);
        let record = [head, field(3, &data)].concat();
        let padding = record.len().next_multiple_of(8) - record.len();
        let flags = if padding == 0 { 0 } else { 0x80 | padding as u64 };
        file.extend((record.len() as u64 | flags << 56).to_le_bytes());
        file.extend([record, vec![0; padding]].concat());
    }
    files.push(file);
    files
}

/// The log's end, the members and the commands to replay; or why the directory is refused.
fn read(directory: &Path, files: &[Vec<u8>]) -> Result<(Position, Members, Vec<Bytes>), String> {
    for (number, file) in files.iter().enumerate() {
        let name = format!("{number:016x}-0000000000000000.wal");
        fs::write(directory.join(name), file).expect("write a WAL file");
    }
    let flags = Flags { max_learners: 1, force_new_cluster: false };
    let member = EtcdMember::read(directory, directory, flags).map_err(|it| it.to_string())?;
    let mut previous = APPLIED.index;
    for write in &member.writes {
        assert!(previous < write.index && write.index <= member.last.index);
        previous = write.index;
    }
    assert!((APPLIED.index..=member.last.index).contains(&member.commit_index));
    assert!(member.term >= member.last.term);
    assert_eq!(member.configs.last(), Some(&member.members.voters()));
    assert!(member.members.removed.iter().all(|id| !member.members.present.contains_key(id)));
    let commands = member.writes.iter().map(|write| write.command(1)).collect();
    Ok((member.last, member.members, commands))
}
