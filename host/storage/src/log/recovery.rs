//! Recovers the log from its file when it is opened.
//!
//! A power loss can tear the last frame. That frame was never acknowledged, and is dropped with a
//! warning. Any other defect is damage: an invalid frame that a newer frame or a seal follows, an
//! invalid one-sector frame (which cannot tear), or a missing entry that was not purged. A single
//! flipped bit is corrected (`correction`); other damage is an error.

use std::collections::VecDeque;

use redb::StorageBackend;

use super::batch::Meta;
use super::correction::Corrected;
use super::index::{Index, Row};
use super::layout::{Extent, FILE_HEADER_BYTES, FRAME_HEAD_BYTES, FileHeader, SECTOR_BYTES};
use super::record::{Record, Records};
use super::segments::{Segment, Segments};
use super::{FILE, corrupt, failed};
use crate::StorageError;

/// The result of recovery.
pub struct Recovered {
    pub header: FileHeader,
    pub segments: Segments,
    pub index: Index,
    pub meta: Meta,
    /// The sequence number of the last frame; 0 if there is none.
    pub sequence: u64,
    pub corrected_bits: usize,
}

/// A segment with at least one valid frame.
#[derive(Debug, Clone, Copy)]
struct ScannedSegment {
    extent: Extent,
    first_sequence: u64,
    last_sequence: u64,
    /// The offset after its last valid frame.
    end: u64,
}

pub fn recover(file: &dyn StorageBackend) -> Result<Recovered, StorageError> {
    let length = file.len().map_err(failed)?;
    let mut corrected = Corrected::new(file);
    let file = &mut corrected;
    let mut header = file.read(0, FILE_HEADER_BYTES.min(length))?;
    file.head(0, &mut header, |bytes| FileHeader::decode(bytes).is_ok());
    let header = FileHeader::decode(&header).map_err(corrupt)?;
    let (extents, end) = segments_of(file, &header, length)?;
    let mut found = Vec::new();
    for extent in &extents {
        found.extend(scan_segment(file, &header, *extent)?);
    }
    let chain = chain_of(found);
    let sequence = chain.last().map_or(0, |last| last.last_sequence);

    let mut replay = Replay::default();
    for segment in &chain {
        replay.segment(file, &header, segment)?;
    }
    if let Some(index) = replay.index.missing() {
        return Err(corrupt(format!("entry {index} is missing")));
    }
    if let Some(offset) = find_torn_frame(file, &header, &extents, &chain, (end, length))? {
        tracing::warn!(
            offset,
            last_index = replay.index.last_index(),
            "{FILE} ends with a torn frame, which is dropped; this is normal after a power loss \
             or a crash, and loses no acknowledged data; otherwise check the disk"
        );
    }
    let corrected_bits = corrected.write()?;
    let is_live = |extent: &Extent| chain.iter().any(|found| found.extent == *extent);
    let free = extents.into_iter().filter(|extent| !is_live(extent)).collect();
    let position = chain.last().map_or(0, |last| last.end);
    let mut segments = Segments::new(replay.live, free, end, position);
    segments.release(replay.meta.purged_index());
    let Replay { index, meta, .. } = replay;
    Ok(Recovered { header, segments, index, meta, sequence, corrected_bits })
}

/// Returns the file's segments, and the end of the last one. Anything after that was never used.
fn segments_of(
    file: &mut Corrected<'_>,
    header: &FileHeader,
    length: u64,
) -> Result<(Vec<Extent>, u64), StorageError> {
    let mut extents = Vec::new();
    let mut offset = FILE_HEADER_BYTES;
    while offset + SECTOR_BYTES <= length {
        let mut sector = file.read(offset, SECTOR_BYTES)?;
        file.head(offset, &mut sector, |bytes| header.decode_segment(bytes, offset).is_some());
        let Some(extent) = header.decode_segment(&sector, offset) else { break };
        if extent.bytes > length - offset {
            return Err(corrupt(format!("its segment at byte {offset} is truncated")));
        }
        offset = extent.end();
        extents.push(extent);
    }
    Ok((extents, offset))
}

/// Scans a segment's frames while they are valid and in sequence. Returns `None` if the first one
/// is invalid.
fn scan_segment(
    file: &mut Corrected<'_>,
    header: &FileHeader,
    extent: Extent,
) -> Result<Option<ScannedSegment>, StorageError> {
    let mut bytes = file.read(extent.offset, extent.bytes)?;
    let mut at = SECTOR_BYTES;
    let mut found: Option<ScannedSegment> = None;
    while let Some(rest) = bytes.get_mut(at as usize..) {
        let sequence = found.map(|found| found.last_sequence + 1);
        let Some((head, _)) = header.whole_frame(rest) else {
            match file.frame(header, (extent.offset + at, rest), sequence) {
                true => continue,
                false => break,
            }
        };
        if sequence.is_some_and(|sequence| head.sequence != sequence) {
            break;
        }
        at += head.frame_bytes();
        let first_sequence = found.map_or(head.sequence, |found| found.first_sequence);
        let end = extent.offset + at;
        found = Some(ScannedSegment { extent, first_sequence, last_sequence: head.sequence, end });
    }
    Ok(found)
}

/// Returns the newest segments with consecutive frames. If an older segment held a needed entry,
/// the replay reports it as missing.
fn chain_of(mut found: Vec<ScannedSegment>) -> Vec<ScannedSegment> {
    found.sort_by_key(|segment| segment.first_sequence);
    let follows = |pair: &[ScannedSegment]| pair[0].last_sequence + 1 == pair[1].first_sequence;
    let begin = found.windows(2).rposition(|pair| !follows(pair)).map_or(0, |before| before + 1);
    found.split_off(begin)
}

/// Replays the records of all live segments.
#[derive(Default)]
struct Replay {
    live: VecDeque<Segment>,
    index: Index,
    meta: Meta,
}

impl Replay {
    fn segment(
        &mut self,
        file: &Corrected<'_>,
        header: &FileHeader,
        found: &ScannedSegment,
    ) -> Result<(), StorageError> {
        let bytes = file.read(found.extent.offset, found.end - found.extent.offset)?;
        let is_first = self.live.is_empty();
        self.live.push_back(Segment { extent: found.extent, last_index: None });
        let mut at = SECTOR_BYTES as usize;
        while let Some((head, payload)) = bytes.get(at..).and_then(|rest| header.whole_frame(rest))
        {
            let offset = found.extent.offset + (at + FRAME_HEAD_BYTES) as u64;
            for record in Records::of(payload) {
                let (row_at, record) = record
                    .ok_or_else(|| corrupt(format!("its frame {} is malformed", head.sequence)))?;
                self.record(&record, offset + row_at as u64, is_first && head.sequence > 1)?;
            }
            at += head.frame_bytes() as usize;
        }
        Ok(())
    }

    fn record(
        &mut self,
        record: &Record<'_>,
        offset: u64,
        has_predecessors: bool,
    ) -> Result<(), StorageError> {
        match *record {
            Record::Start { next_index } if has_predecessors => {
                self.index = Index::starting_at(next_index);
            }
            Record::Start { .. } => {}
            Record::Truncate { from } => self.index.truncate(from),
            Record::Entry { index, row } => {
                self.index.append(index, Row::new(offset, row)).map_err(corrupt)?;
                if let Some(segment) = self.live.back_mut() {
                    segment.last_index = segment.last_index.max(Some(index));
                }
            }
            Record::Purge { through, .. } => self.index.purge(through),
            Record::Vote(_) | Record::Committed(_) => {}
        }
        self.meta.note(record);
        Ok(())
    }
}

/// Returns the offset of a partial frame after the chain, if there is one.
///
/// # Errors
/// The frame is damaged rather than torn. A frame or seal is written only after all earlier frames
/// are durable, so a newer one proves that a complete frame was lost.
fn find_torn_frame(
    file: &Corrected<'_>,
    header: &FileHeader,
    extents: &[Extent],
    chain: &[ScannedSegment],
    (end, length): (u64, u64),
) -> Result<Option<u64>, StorageError> {
    let mut found = None;
    let last = chain.last();
    let torn = last.map_or(0, |last| last.last_sequence) + 1;
    let rest_of_last = last.map(|last| (last.end, last.extent.end()));
    let unused =
        extents.iter().filter(|extent| !chain.iter().any(|found| found.extent == **extent));
    let unused = unused.map(|extent| (extent.offset, extent.end()));
    for (from, to) in rest_of_last.into_iter().chain(unused).chain([(end, length)]) {
        let bytes = file.read(from, to - from)?;
        for (number, sector) in bytes.chunks(SECTOR_BYTES as usize).enumerate() {
            let Some(head) = header.decode_frame(sector) else { continue };
            let at = from + number as u64 * SECTOR_BYTES;
            if head.sequence == torn && !sector.starts_with(&header.encode_seal(torn)) {
                // A valid one-sector frame can be in a new segment whose header did not reach the
                // disk.
                if head.frame_bytes() == SECTOR_BYTES && header.whole_frame(sector).is_none() {
                    return Err(corrupt(format!(
                        "frame {torn}, at byte {at}, has the wrong checksum"
                    )));
                }
                found = Some(at);
            } else if head.sequence > torn {
                let newer = head.sequence;
                return Err(corrupt(format!(
                    "frame {torn} is damaged or lost, but frame {newer} exists at byte {at}"
                )));
            }
        }
    }
    Ok(found)
}
