//! Recovers the log from its file when it is opened.
//!
//! A power loss can tear the last frame. That frame was never acknowledged, and is dropped with a
//! warning. Any other defect is damage: an invalid frame that a newer frame or a seal follows, an
//! invalid one-sector frame (which cannot tear), or a missing entry that was not purged. A single
//! flipped bit is corrected (`correction`); other damage is an error.
//!
//! The log consists of the newest segments whose sequence numbers are contiguous, because a reused segment keeps its
//! old frames until they are overwritten. A malformed record, an index or sequence number of 2^63 or more, and a
//! truncated segment are damage too.
//!
//! A frame that has a seal is never dropped, but a power loss can lose the last seal. If that frame is damaged too, the
//! damage is recognised only if it is one flipped bit, or if the frame fits in one sector and its header is intact.
//! Otherwise an acknowledged frame is dropped, and a cluster of one member loses the entries in it. The scrub does not
//! cover the log.

use std::collections::VecDeque;

use super::batch::Meta;
use super::correction::Corrected;
use super::index::{Index, Row};
use super::layout::{
    Extent, FILE_HEADER_BYTES, FRAME_HEAD_BYTES, FileHeader, FrameHead, SECTOR_BYTES,
};
use super::record::{NUMBER_MAX, Record, Records};
use super::segments::{Segment, Segments};
use super::{FILE, corrupt, failed};
use crate::StorageError;
use crate::error::HeaderError;
use crate::file::Backend;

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
struct ScannedSegment {
    extent: Extent,
    first_sequence: u64,
    last_sequence: u64,
    /// The offset after its last valid frame.
    end: u64,
    steps: Vec<Step>,
    /// The last of each kind in this segment.
    meta: Meta,
}

/// What a record does to the index. Keeping these saves a second read of the file.
enum Step {
    Start { next_index: u64 },
    Truncate { from: u64 },
    Entry { index: u64, row: Row },
    Purge { through: u64 },
    Malformed { sequence: u64 },
}

impl ScannedSegment {
    /// Adds the frame that starts at `self.end`.
    fn add(&mut self, head: FrameHead, payload: &[u8]) {
        let offset = self.end + FRAME_HEAD_BYTES as u64;
        for record in Records::of(payload) {
            let Some((row_at, record)) = record else {
                self.steps.push(Step::Malformed { sequence: head.sequence });
                continue;
            };
            self.meta.note(&record);
            self.steps.push(match record {
                Record::Start { next_index } => Step::Start { next_index },
                Record::Truncate { from } => Step::Truncate { from },
                Record::Entry { index, row } => {
                    Step::Entry { index, row: Row::new(offset + row_at as u64, row) }
                }
                Record::Purge { through, .. } => Step::Purge { through },
                Record::Vote(_) | Record::Committed(_) => continue,
            });
        }
        self.last_sequence = head.sequence;
        self.end += head.frame_bytes();
    }
}

pub fn recover(file: &dyn Backend) -> Result<Recovered, StorageError> {
    let length = file.len().map_err(failed)?;
    let mut corrected = Corrected::new(file);
    let file = &mut corrected;
    let mut header = file.read(0, FILE_HEADER_BYTES.min(length))?;
    file.head(0, &mut header, |bytes| FileHeader::decode(bytes).is_ok());
    let header = FileHeader::decode(&header).map_err(|error| match error {
        HeaderError::Invalid(reason) => corrupt(reason),
        HeaderError::UnsupportedVersion => {
            StorageError::Unsupported { file: super::FILE.to_owned() }
        }
    })?;
    let (extents, end) = segments_of(file, &header, length)?;
    let mut found = Vec::new();
    for extent in &extents {
        found.extend(scan_segment(file, &header, *extent)?);
    }
    let chain = chain_of(found);
    let sequence = chain.last().map_or(0, |last| last.last_sequence);

    let mut replay = Replay::default();
    for segment in &chain {
        replay.segment(segment)?;
    }
    if let Some(index) = replay.index.missing() {
        return Err(corrupt(format!("entry {index} is missing")));
    }
    if let Some(offset) = find_torn_frame(file, &header, &extents, &chain, end, length)? {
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
        let sequence = found.as_ref().map(|found| found.last_sequence + 1);
        let Some((head, payload)) = header.whole_frame(rest) else {
            let is_corrected = file.frame(header, extent.offset + at, rest, sequence);
            if is_corrected {
                continue;
            }
            break;
        };
        if sequence.is_some_and(|sequence| head.sequence != sequence) {
            break;
        }
        if head.sequence > NUMBER_MAX {
            return Err(corrupt(format!("its frame {} is malformed", head.sequence)));
        }
        let segment = found.get_or_insert_with(|| ScannedSegment {
            extent,
            first_sequence: head.sequence,
            last_sequence: head.sequence,
            end: extent.offset + at,
            steps: Vec::new(),
            meta: Meta::default(),
        });
        segment.add(head, payload);
        at += head.frame_bytes();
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
    fn segment(&mut self, found: &ScannedSegment) -> Result<(), StorageError> {
        let has_predecessors = self.live.is_empty() && found.first_sequence > 1;
        let mut last_index = None;
        for step in &found.steps {
            match *step {
                Step::Start { next_index } if has_predecessors => {
                    self.index = Index::starting_at(next_index);
                }
                Step::Start { .. } => {}
                Step::Truncate { from } => self.index.truncate(from),
                Step::Entry { index, row } => {
                    self.index.append(index, row).map_err(corrupt)?;
                    last_index = last_index.max(Some(index));
                }
                Step::Purge { through } => self.index.purge(through),
                Step::Malformed { sequence } => {
                    return Err(corrupt(format!("its frame {sequence} is malformed")));
                }
            }
        }
        self.live.push_back(Segment { extent: found.extent, last_index });
        found.meta.records().for_each(|record| self.meta.note(&record));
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
    end: u64,
    length: u64,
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

#[cfg(test)]
mod tests {
    use std::path::Path;

    use xxhash_rust::xxh3::xxh3_64_with_seed;

    use super::*;
    use crate::testing::disk::Disk;
    use crate::{Log, LogState};

    const HEADER: FileHeader = FileHeader { segment_bytes: 4 * SECTOR_BYTES, salt: 7 };

    /// Opens a log of one segment that starts with `frame`.
    fn open(frame: &[u8]) -> Result<LogState, StorageError> {
        let extent = Extent { offset: FILE_HEADER_BYTES, bytes: HEADER.segment_bytes };
        let mut file = [&HEADER.encode()[..], &HEADER.encode_segment(extent), frame].concat();
        file.resize(extent.end() as usize, 0);
        Log::open(Path::new(""), &Disk::holding(file).opener()).map(|(_, state)| state)
    }

    fn frame(sequence: u64, index: u64) -> Vec<u8> {
        let mut payload = Vec::new();
        Record::Entry { index, row: b"row" }.encode(&mut payload);
        [&HEADER.encode_frame(sequence, &payload)[..], &payload].concat()
    }

    #[test]
    fn numbers_that_would_overflow_are_rejected() {
        assert_eq!(open(&frame(NUMBER_MAX, NUMBER_MAX)).unwrap().last_index, Some(NUMBER_MAX));
        for frame in [frame(u64::MAX, 1), frame(1, u64::MAX)] {
            let error = open(&frame).expect_err("it is rejected");
            assert!(error.to_string().contains("is malformed"), "{error}");
        }
    }

    #[test]
    fn last_frame_of_any_length_can_be_torn() {
        for length in [1 << 20, u64::MAX] {
            let mut head = [length, 1, 0].map(u64::to_le_bytes).concat();
            head.extend(xxh3_64_with_seed(&head, HEADER.salt).to_le_bytes());
            assert_eq!(open(&head), Ok(LogState::default()), "{length}");
        }
    }
}
