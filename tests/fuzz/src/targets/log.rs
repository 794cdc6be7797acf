//! Recovery of the Raft log, from a file with valid checksums around any content, and then damage.
//!
//! A rejected file must stay as it is. An accepted one must have consecutive, readable entries,
//! read the same when it is opened again, and take a new entry.

use std::path::Path;

use bytes::Bytes;
use instar_storage::testing::disk::Disk;
use instar_storage::testing::{Extent, FILE_HEADER_BYTES, FileHeader, Record, SECTOR_BYTES};
use instar_storage::{Log, LogBatch, LogState, StorageError};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Target;
use crate::input::{join, parts, take};

pub const TARGET: Target = Target { name: "log", max_bytes: 1024, seeds, check };

const HEADER: FileHeader = FileHeader { segment_bytes: 4 * SECTOR_BYTES, salt: 7 };
/// The kinds of part. Any other is a frame with the next sequence number.
const SEGMENT: u8 = 0;
const SEAL: u8 = 1;
/// Sets the sequence number.
const SEQUENCE: u8 = 2;
/// A frame header with any fields.
const HEAD: u8 = 3;
const FLIP: u8 = 4;
const ZERO_SECTOR: u8 = 5;
const CUT: u8 = 6;
const FRAME: u8 = 7;

fn seeds() -> Vec<Vec<u8>> {
    let frame = |records: &[Record<'_>]| {
        let mut payload = Vec::new();
        records.iter().for_each(|record| record.encode(&mut payload));
        payload
    };
    let entry = |index| Record::Entry { index, row: b"row" };
    let first = frame(&[Record::Start { next_index: 0 }, entry(1), entry(2), Record::Vote(b"v")]);
    let second = frame(&[Record::Truncate { from: 2 }, entry(2), Record::Committed(b"c")]);
    let purge = Record::Purge { through: 2, id: b"id" };
    let third = frame(&[Record::Start { next_index: 3 }, entry(3), purge]);
    let long = frame(&[Record::Entry { index: 3, row: &[7; 500] }]);
    let (segment, seal): ((u8, &[u8]), (u8, &[u8])) = ((SEGMENT, b""), (SEAL, b""));
    vec![
        join(&[segment, (FRAME, &first), (FRAME, &second), segment, (FRAME, &third), seal]),
        join(&[segment, (SEQUENCE, &9u64.to_le_bytes()), (FRAME, &third), seal, segment]),
        join(&[segment, (FRAME, &first), seal, (FLIP, &[40, 2, 0])]),
        join(&[segment, (FRAME, &first), (FRAME, &long), (ZERO_SECTOR, &[0, 6])]),
    ]
}

fn check(input: &[u8]) -> bool {
    let file = build(input);
    let disk = Disk::holding(file.clone());
    let open = || Log::open(Path::new("in memory"), &disk.opener());
    let first = match open() {
        Ok((log, _)) => content(&log),
        Err(error) => {
            assert!(
                matches!(error, StorageError::Corrupt { .. } | StorageError::Unsupported { .. }),
                "{error}"
            );
            assert!(disk.current() == file, "a rejected log was modified");
            return false;
        }
    };
    let (mut log, state) = open().expect("the log was accepted before");
    assert_eq!(content(&log), first);
    // Raft never writes a purged index again. The segment of such an entry counts as free.
    let purged = state.purged.map(|(index, _)| index);
    if let Some(last) = state.last_index
        && first.1.iter().all(|(index, _)| Some(*index) > purged)
    {
        let entry = (last + 1, Bytes::from_static(b"new"));
        log.write(&LogBatch { entries: vec![entry.clone()], ..LogBatch::default() })
            .expect("the next entry");
        assert_eq!(content(&log).1, [first.1, vec![entry]].concat());
    }
    true
}

fn content(log: &Log) -> (LogState, Vec<(u64, Bytes)>) {
    let entries = log.reader().read(0..u64::MAX, usize::MAX).expect("readable entries");
    assert!(entries.windows(2).all(|pair| pair[0].0 + 1 == pair[1].0));
    assert_eq!(entries.last().map(|(index, _)| *index), log.state().last_index);
    (log.state(), entries)
}

fn build(input: &[u8]) -> Vec<u8> {
    let (mut file, mut sequence) = (HEADER.encode(), 1u64);
    let mut end = file.len();
    for (kind, mut part) in parts(input).take(24) {
        match kind {
            SEGMENT => {
                file.resize(end, 0);
                let bytes = HEADER.segment_bytes << (take::<1>(&mut part)[0] % 2);
                file.extend(HEADER.encode_segment(Extent { offset: end as u64, bytes }));
                end += bytes as usize;
            }
            SEAL => file.extend(HEADER.encode_seal(sequence)),
            SEQUENCE => sequence = u64::from_le_bytes(take(&mut part)),
            HEAD => {
                let fields = take::<24>(&mut part);
                file.extend(fields);
                file.extend(xxh3_64_with_seed(&fields, HEADER.salt).to_le_bytes());
            }
            FLIP | ZERO_SECTOR | CUT => {}
            _ => {
                file.extend(HEADER.encode_frame(sequence, part));
                file.extend(part);
                sequence = sequence.wrapping_add(1);
            }
        }
        file.resize(file.len().next_multiple_of(SECTOR_BYTES as usize), 0);
    }
    file.resize(end.max(file.len()), 0);
    parts(input).for_each(|part| damage(&mut file, part));
    file
}

fn damage(file: &mut Vec<u8>, (kind, mut part): (u8, &[u8])) {
    let offset = usize::from(u16::from_le_bytes(take(&mut part)));
    let at = (FILE_HEADER_BYTES as usize + offset) % file.len();
    let sector = SECTOR_BYTES as usize;
    match kind {
        FLIP => file[at] ^= 1 << (take::<1>(&mut part)[0] % 8),
        ZERO_SECTOR => file[at / sector * sector..].iter_mut().take(sector).for_each(|it| *it = 0),
        // An empty file would become a new log.
        CUT => file.truncate(at + 1),
        _ => {}
    }
}
