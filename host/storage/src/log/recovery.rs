//! Reading the file of the log when it is opened.
//!
//! A power cut can leave the last frame torn: it was never acknowledged, and is dropped with a warning. Anything else that is
//! not whole is damage: a frame that is followed by a newer one or by a seal, a frame of one sector, which cannot tear, an entry
//! that is missing and was not purged. One flipped bit is corrected (`correction`); other damage is refused.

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

/// What the file held.
pub struct Recovered {
    pub header: FileHeader,
    pub segments: Segments,
    pub index: Index,
    pub meta: Meta,
    /// Of the last frame; 0 if there is none.
    pub sequence: u64,
    pub corrected_bits: usize,
}

/// A segment with at least one whole frame.
#[derive(Debug, Clone, Copy)]
struct Found {
    extent: Extent,
    first_sequence: u64,
    last_sequence: u64,
    /// Behind its last whole frame.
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
        found.extend(look_into(file, &header, *extent)?);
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
            "{FILE} ends with a torn frame, which is dropped; after a power cut or a crash this is normal, and loses nothing \
             that was acknowledged; otherwise check the disk"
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

/// The segments that the file is made of, and where the last one ends. What is behind it was never used.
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
            return Err(corrupt(format!("its segment at byte {offset} is cut short")));
        }
        offset = extent.end();
        extents.push(extent);
    }
    Ok((extents, offset))
}

/// Follows a segment's frames as far as they are whole and in sequence; none if not even the first one is.
fn look_into(
    file: &mut Corrected<'_>,
    header: &FileHeader,
    extent: Extent,
) -> Result<Option<Found>, StorageError> {
    let mut bytes = file.read(extent.offset, extent.bytes)?;
    let mut at = SECTOR_BYTES;
    let mut found: Option<Found> = None;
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
        found = Some(Found { extent, first_sequence, last_sequence: head.sequence, end });
    }
    Ok(found)
}

/// The newest segments that follow each other without a gap. Older ones hold nothing that is needed, or the replay
/// misses it.
fn chain_of(mut found: Vec<Found>) -> Vec<Found> {
    found.sort_by_key(|segment| segment.first_sequence);
    let follows = |pair: &[Found]| pair[0].last_sequence + 1 == pair[1].first_sequence;
    let begin = found.windows(2).rposition(|pair| !follows(pair)).map_or(0, |before| before + 1);
    found.split_off(begin)
}

/// Says the records of all segments again.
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
        found: &Found,
    ) -> Result<(), StorageError> {
        let bytes = file.read(found.extent.offset, found.end - found.extent.offset)?;
        let is_first = self.live.is_empty();
        self.live.push_back(Segment { extent: found.extent, last_index: None });
        let mut at = SECTOR_BYTES as usize;
        while let Some((head, payload)) = bytes.get(at..).and_then(|rest| header.whole_frame(rest))
        {
            let offset = found.extent.offset + (at + FRAME_HEAD_BYTES) as u64;
            for record in Records::of(payload) {
                let (row_at, record) = record.ok_or_else(|| {
                    corrupt(format!("its frame {} makes no sense", head.sequence))
                })?;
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

/// Where the frame that would follow the chain is, if there is a part of it.
///
/// # Errors
/// That frame is damaged, not torn. A frame or a seal is written when the frames before it are on disk: one that is newer
/// shows that a whole frame has been lost.
fn find_torn_frame(
    file: &Corrected<'_>,
    header: &FileHeader,
    extents: &[Extent],
    chain: &[Found],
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
                // A whole one is in a new segment whose head did not reach the disk.
                if head.frame_bytes() == SECTOR_BYTES && header.whole_frame(sector).is_none() {
                    return Err(corrupt(format!(
                        "frame {torn}, at byte {at}, has the wrong checksum"
                    )));
                }
                found = Some(at);
            } else if head.sequence > torn {
                let newer = head.sequence;
                return Err(corrupt(format!(
                    "frame {torn} is damaged or lost, but frame {newer} is there, at byte {at}"
                )));
            }
        }
    }
    Ok(found)
}
