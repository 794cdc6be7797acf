//! Reading, purging and recovering the log.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::limits::{LOG_FREE_SEGMENTS, LOG_SEARCHED_FRAME_BYTES};
use crate::testing::disk::{Backend, Disk, Faults};
use crate::{FileOpener, Log, LogBatch};

fn entries(indices: std::ops::Range<u64>) -> Vec<(u64, Bytes)> {
    indices.map(|index| (index, Bytes::from(index.to_string()))).collect()
}

/// Readers see exactly the unpurged entries, also after reopening.
#[test]
fn purge_removes_only_the_purged_entries() {
    let disk = Disk::default();
    let open = |disk: &Disk| Log::open(Path::new(""), &disk.opener()).expect("open the log");
    let (mut log, _) = open(&disk);
    log.write(&LogBatch { entries: entries(1..6_011), ..LogBatch::default() }).unwrap();
    let reader = log.reader();
    let purge_through = Some((6_000, Bytes::from_static(b"id")));
    log.write(&LogBatch { purge_through: purge_through.clone(), ..LogBatch::default() }).unwrap();
    let rest = entries(6_001..6_011);
    assert_eq!(reader.read(0..u64::MAX, usize::MAX).unwrap(), rest);
    assert_eq!(reader.read(0..6_000, usize::MAX).unwrap(), []);

    drop((log, reader));
    let (mut log, state) = open(&disk);
    assert_eq!((state.purged, state.last_index), (purge_through, Some(6_010)));
    let reader = log.reader();
    assert_eq!(reader.read(0..u64::MAX, usize::MAX).unwrap(), rest);

    // A purge ahead of the log, as after a snapshot.
    let purge_through = Some((12_000, Bytes::new()));
    log.write(&LogBatch { purge_through, ..LogBatch::default() }).unwrap();
    assert_eq!(reader.read(0..u64::MAX, usize::MAX).unwrap(), []);
    let appended = entries(12_001..12_003);
    log.write(&LogBatch { entries: appended.clone(), ..LogBatch::default() }).unwrap();
    assert_eq!(reader.read(0..u64::MAX, usize::MAX).unwrap(), appended);
    drop((log, reader));
    assert_eq!(open(&disk).1.last_index, Some(12_002));
}

/// A file that calls a function, once, with the offset of the next read, before that read.
#[derive(Clone, Default)]
struct Interrupted(Disk, Arc<Mutex<Option<Box<dyn FnOnce(u64) + Send>>>>);

impl std::fmt::Debug for Interrupted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Interrupted")
    }
}

impl Backend for Interrupted {
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        if let Some(interrupt) = self.1.lock().take() {
            interrupt(offset);
        }
        self.0.read(offset, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.0.write(offset, data)
    }
}

/// The read failed beyond the end of the file, and that error stopped the member.
#[test]
fn entry_that_is_cut_off_the_file_during_its_read_counts_as_purged() {
    const LAST: u64 = 2 * LOG_FREE_SEGMENTS as u64;
    let file = Interrupted::default();
    let opened = file.clone();
    let opener: FileOpener = Arc::new(move |_| Ok(Box::new(opened.clone())));
    let (mut log, _) =
        Log::open_with_segments(Path::new(""), &opener, Default::default(), 8 << 10).unwrap();
    // Each entry fills a segment.
    let append = |index| LogBatch {
        entries: vec![(index, Bytes::from(vec![0; 5_000]))],
        ..LogBatch::default()
    };
    let purge =
        |index| LogBatch { purge_through: Some((index, Bytes::new())), ..LogBatch::default() };
    (0..=LAST).try_for_each(|index| log.write(&append(index))).unwrap();
    log.write(&purge(1)).unwrap();
    log.write(&append(LAST + 1)).unwrap();

    let (reader, disk) = (log.reader(), file.0.clone());
    *file.1.lock() = Some(Box::new(move |offset| {
        log.write(&purge(LAST)).unwrap();
        assert!(disk.len().unwrap() <= offset, "the entry is still in the file");
    }));
    assert_eq!(reader.read(LAST..LAST + 1, usize::MAX).unwrap(), []);
}

/// A log that is purged as it grows stays at a few segments, and the file shrinks again after a
/// temporary peak.
#[test]
fn purged_segments_are_reused_and_released() {
    const SEGMENT_BYTES: u64 = 64 << 10;
    let disk = Disk::default();
    let (mut log, _) =
        Log::open_with_segments(Path::new(""), &disk.opener(), Default::default(), SEGMENT_BYTES)
            .expect("open the log");
    let mut index = 0u64;
    let mut append = |log: &mut Log, kept: u64| {
        let row = |index| (index, Bytes::from(vec![index as u8; 1000]));
        let entries = (index..index + 50).map(row).collect();
        index += 50;
        let purge_through = index.checked_sub(kept + 1).map(|index| (index, Bytes::new()));
        log.write(&LogBatch { entries, purge_through, ..LogBatch::default() }).unwrap();
    };
    for _ in 0..500 {
        append(&mut log, 100);
    }
    let steady = disk.current().len() as u64;
    assert!(steady <= 6 * SEGMENT_BYTES, "{steady} bytes");
    for _ in 0..500 {
        append(&mut log, u64::MAX - 1);
    }
    assert!(disk.current().len() as u64 > 500 * 50_000);
    for _ in 0..500 {
        append(&mut log, 100);
    }
    let cut = disk.current().len() as u64;
    assert!(cut <= (LOG_FREE_SEGMENTS as u64 + 6) * SEGMENT_BYTES, "{cut} bytes");
}

/// The last frame was acknowledged too, so damage to it must not be dropped silently as a torn
/// write.
#[test]
fn damaged_sector_is_rejected() {
    const SEGMENT_BYTES: u64 = 8 << 10;
    let disk = Disk::default();
    let open = |disk: &Disk| {
        Log::open_with_segments(Path::new(""), &disk.opener(), Default::default(), SEGMENT_BYTES)
    };
    let (mut log, _) = open(&disk).expect("open the log");
    for index in 0..60 {
        let vote = (index == 3).then(|| Bytes::from_static(b"a vote"));
        let entries = vec![(index, Bytes::from(vec![7; 700]))];
        log.write(&LogBatch { entries, vote, ..LogBatch::default() }).unwrap();
    }
    drop(log);
    let whole = disk.current();
    let used = whole.len() - whole.iter().rev().take_while(|byte| **byte == 0).count();
    let seal = used.next_multiple_of(512) - 512;
    let mut rejected = 0;
    for sector in (0..seal).step_by(512) {
        let mut damaged = whole.clone();
        damaged[sector..sector + 512].fill(0x55);
        match open(&Disk::holding(damaged)) {
            Err(error) => {
                assert!(error.to_string().contains("is damaged"), "{error}");
                rejected += 1;
            }
            // The header's padding, or unused space at the end of a segment.
            Ok((_, state)) => assert_eq!(state.last_index, Some(59), "sector {sector}"),
        }
    }
    assert!(rejected > 100, "{rejected} sectors were found damaged");
    let mut torn = whole.clone();
    torn[seal - 512..].fill(0);
    let (_, state) = open(&Disk::holding(torn)).expect("the last frame may be torn");
    assert_eq!(state.last_index, Some(58));
}

/// Returns a log with three frames, the last with an entry of `last_bytes`, and the offset of its
/// seal.
fn three_frames(last_bytes: usize) -> (Vec<u8>, usize) {
    let disk = Disk::default();
    let (mut log, _) =
        Log::open_with_segments(Path::new(""), &disk.opener(), Default::default(), 8 << 10)
            .unwrap();
    for (index, bytes) in [(0, 10), (1, 10), (2, last_bytes)] {
        let entries = vec![(index, Bytes::from(vec![7; bytes]))];
        log.write(&LogBatch { entries, ..LogBatch::default() }).unwrap();
    }
    let file = disk.current();
    let seal = file.iter().rposition(|byte| *byte != 0).unwrap() / 512 * 512;
    (file, seal)
}

/// The offset after the last entry of a log from `three_frames`.
fn end_of_last_entry(file: &[u8], last_bytes: usize) -> usize {
    file.windows(100).position(|bytes| bytes == [7; 100]).unwrap() + last_bytes
}

/// Earlier versions write no seals and no Hamming codes, and a power loss may drop the last seal.
#[test]
fn one_flipped_bit_is_corrected_with_or_without_a_seal() {
    for (has_code, has_seal) in [(true, true), (true, false), (false, true), (false, false)] {
        let (mut whole, seal) = three_frames(600);
        let code = end_of_last_entry(&whole, 600);
        if !has_code {
            whole[code..seal].fill(0);
        }
        if !has_seal {
            whole[seal..].fill(0);
        }
        for at in (0..seal).filter(|at| whole[*at] != 0 || at % 512 < 32).step_by(3) {
            let mut damaged = whole.clone();
            damaged[at] ^= 1 << (at % 8);
            let disk = Disk::holding(damaged);
            let (log, _) = Log::open(Path::new(""), &disk.opener()).expect("it is corrected");
            let read = log.reader().read(0..u64::MAX, usize::MAX).unwrap();
            let rows: Vec<_> = read.into_iter().map(|(_, row)| row).collect();
            assert_eq!(rows, [&[7; 10][..], &[7; 10], &[7; 600]], "byte {at}");
            // A flipped bit in a code or in padding is harmless, and remains.
            let is_restored = disk.with_content(|it| it.durable() == whole);
            assert_eq!(log.corrected_bits(), usize::from(is_restored), "byte {at}");
        }
    }
}

/// Such a frame was acknowledged, and is too long to try each of its bits. The sizes leave every
/// possible amount of padding.
#[test]
fn one_flipped_bit_is_corrected_in_a_long_frame_without_a_seal() {
    for bytes in (LOG_SEARCHED_FRAME_BYTES..).take(512).chain([4 << 20]) {
        let (mut whole, seal) = three_frames(bytes);
        whole[seal..].fill(0);
        let end = end_of_last_entry(&whole, bytes);
        for at in [end - bytes - 1, end - bytes / 3, end - 1] {
            let disk = Disk::holding(whole.clone());
            disk.flip(at, 1 << (bytes % 8));
            let (log, state) = Log::open(Path::new(""), &disk.opener()).expect("it is corrected");
            assert_eq!((state.last_index, log.corrected_bits()), (Some(2), 1), "{bytes} bytes");
            assert!(disk.with_content(|it| it.durable() == whole), "byte {at} of {bytes}");
        }
    }
}

#[test]
fn uncorrectable_last_frame_is_rejected_unless_torn() {
    let assert_rejected = |file: Vec<u8>| {
        let disk = Disk::holding(file.clone());
        let error = Log::open(Path::new(""), &disk.opener()).err().expect("it is rejected");
        assert!(error.to_string().contains("log.wal is damaged"), "{error}");
        assert!(disk.current() == file, "the file was modified");
    };
    let (mut large, seal) = three_frames(LOG_SEARCHED_FRAME_BYTES);
    large[seal - 1_000] ^= 1;
    let mut two_bits = large.clone();
    two_bits[seal - 2_000] ^= 1;
    assert_rejected(two_bits);
    // A frame of an older release, without a Hamming code.
    let code = end_of_last_entry(&large, LOG_SEARCHED_FRAME_BYTES);
    large[code..seal].fill(0);
    assert_rejected(large);
    let (mut one_sector, seal) = three_frames(100);
    one_sector[seal..].fill(0);
    one_sector[seal - 512 + 60] ^= 3;
    assert_rejected(one_sector);
}

/// Client data may look like log frames.
#[test]
fn entries_that_look_like_frames_are_preserved() {
    let disk = Disk::default();
    let (mut log, _) = Log::open(Path::new(""), &disk.opener()).expect("open the log");
    log.write(&LogBatch { entries: entries(0..3), ..LogBatch::default() }).unwrap();
    let image = Bytes::from(disk.current()[..16 << 10].to_vec());
    for index in 3..6 {
        let entries = vec![(index, image.clone())];
        log.write(&LogBatch { entries, ..LogBatch::default() }).unwrap();
    }
    drop(log);
    let (log, state) = Log::open(Path::new(""), &disk.opener()).expect("it opens");
    assert_eq!(state.last_index, Some(5));
    assert_eq!(log.reader().read(4..5, usize::MAX).unwrap(), [(4, image)]);
}

#[test]
fn entries_with_a_gap_are_rejected() {
    let disk = Disk::default();
    let (mut log, _) = Log::open(Path::new(""), &disk.opener()).expect("open the log");
    log.write(&LogBatch { entries: entries(0..3), ..LogBatch::default() }).unwrap();
    let gap = LogBatch { entries: entries(4..5), ..LogBatch::default() };
    let error = log.write(&gap).expect_err("entry 3 is missing");
    assert!(error.to_string().contains("found entry 4 where entry 3 was expected"), "{error}");
}

#[test]
fn read_honours_max_bytes_but_returns_at_least_one_entry() {
    let disk = Disk::default();
    let (mut log, _) = Log::open(Path::new(""), &disk.opener()).expect("open the log");
    log.write(&LogBatch { entries: entries(10..100), ..LogBatch::default() }).unwrap();
    let read = |from, to, bytes| {
        let rows = log.reader().read(from..to, bytes).unwrap();
        rows.into_iter().map(|(index, _)| index).collect::<Vec<_>>()
    };
    assert_eq!(read(20, 90, 0), [20]);
    assert_eq!(read(20, 90, 6), [20, 21, 22]);
    assert_eq!(read(20, 23, 1000), [20, 21, 22]);
    assert!(read(30, 20, 1000).is_empty());
    assert!(read(100, u64::MAX, 1000).is_empty());
}

#[test]
fn only_a_segment_for_small_frames_is_filled_with_zeros() {
    for (bytes, is_filled) in [(100, true), (16 * crate::limits::LOG_UNFILLED_FRAME_BYTES, false)] {
        let disk = Disk::default();
        let (mut log, _) = Log::open(Path::new(""), &disk.opener()).unwrap();
        // The zeros take 64 writes.
        disk.set_faults(Faults { operations_left: Some(16), ..Faults::default() });
        let entries = vec![(1, Bytes::from(vec![7; bytes as usize]))];
        assert_eq!(log.write(&LogBatch { entries, ..LogBatch::default() }).is_err(), is_filled);
        let (_, found) = Log::open(Path::new(""), &Disk::holding(disk.current()).opener()).unwrap();
        assert_eq!(found.last_index, if is_filled { None } else { Some(1) });
    }
}
