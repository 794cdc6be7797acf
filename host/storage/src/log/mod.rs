//! The Raft log file (WAL). Entries are opaque bytes here: the Raft layer encodes them.
//!
//! ```text
//! file:     header | segment | segment | …            a segment starts with a one-sector header
//! segment:  head | frame | frame | … | seal | zeros, or older frames
//! frame:    head | records | Hamming code | zeros     numbered consecutively across segments
//! ```
//!
//! Each batch is one frame, one write and one fsync. It is atomic, and durable when `write`
//! returns. Segments whose entries are all purged are reused.
//!
//! Invariants:
//! - Once the last frame is durable, a marker (the *seal*) is written after it, so that later damage to the
//!   frame is not mistaken for a torn write. The seal is not synced, and the next frame overwrites it.
//! - Sectors with acknowledged data are not rewritten until that data is purged.
//! - The first `limits::LOG_FIXED_SEGMENTS` (the *fixed part*) keep their disk space, and the log stays within
//!   them while the disk has no room. It then needs no space that another program could take.
//! - The caller must purge only entries that the durable state (`State::persist`) covers. The log
//!   cannot check this.

mod batch;
mod correction;
mod hamming;
mod index;
pub(crate) mod layout;
pub(crate) mod record;
mod recovery;
mod segments;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use instar_env::{Bug, RarePath, tunable};
use parking_lot::Mutex;

pub use self::batch::LogBatch;
use self::batch::Meta;
use self::hamming::CODE_BYTES;
use self::index::{Gap, Index, Row};
use self::layout::{
    Extent, FILE_HEADER_BYTES, FRAME_HEAD_BYTES, FileHeader, SECTOR_BYTES, frame_bytes,
};
use self::record::Record;
use self::segments::Segments;
use crate::budget::{DataFile, DiskBudget, Purpose};
use crate::file::Backend;
use crate::file::forget_cached;
use crate::limits;
use crate::{FileOpener, StorageError};

pub(super) const FILE: &str = "log.wal";
/// The file's magic number.
pub(super) const MAGIC: &[u8; 8] = layout::FILE_MAGIC;

/// A summary of the log's content.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogState {
    pub vote: Option<Bytes>,
    pub committed: Option<Bytes>,
    pub purged: Option<(u64, Bytes)>,
    /// The index of the last entry; `None` if the log is empty or fully purged.
    pub last_index: Option<u64>,
}

impl LogState {
    /// Whether Raft has never written anything.
    pub fn is_untouched(&self) -> bool {
        self.vote.is_none() && self.purged.is_none() && self.last_index.is_none()
    }

    /// Whether the log holds at most the bootstrap entry that each member of a new cluster writes.
    pub fn has_only_bootstrap_entry(&self) -> bool {
        self.purged.is_none() && self.last_index.unwrap_or(0) == 0
    }
}

/// The writer of the log.
pub struct Log {
    path: PathBuf,
    shared: Arc<Shared>,
    header: FileHeader,
    segments: Segments,
    budget: DiskBudget,
    meta: Meta,
    /// The sequence number of the last frame.
    sequence: u64,
    /// A reusable buffer for encoding frames.
    buffer: Vec<u8>,
    /// A moving average over the last frames.
    mean_frame_bytes: u64,
    failure: Option<StorageError>,
    /// Whether a batch was written since the log was opened.
    has_written: bool,
    corrected_bits: usize,
    last_write_time: Duration,
}

struct Shared {
    file: Box<dyn Backend>,
    index: Mutex<Index>,
}

/// Reads the log concurrently with its writer.
#[derive(Clone)]
pub struct LogReader {
    shared: Arc<Shared>,
}

fn failed(error: impl std::fmt::Display) -> StorageError {
    StorageError::io(FILE, error)
}

fn corrupt(reason: impl std::fmt::Display) -> StorageError {
    StorageError::corrupt(FILE, reason)
}

impl std::fmt::Display for Gap {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "found entry {} where entry {} was expected", self.index, self.expected)
    }
}

impl Log {
    /// Opens or creates the log in a directory. An existing log is modified only to correct flipped
    /// bits.
    pub fn open(directory: &Path, opener: &FileOpener) -> Result<(Self, LogState), StorageError> {
        Self::open_within(directory, opener, DiskBudget::default())
    }

    /// Like `open`, for a running member.
    pub fn open_within(
        directory: &Path,
        opener: &FileOpener,
        budget: DiskBudget,
    ) -> Result<(Self, LogState), StorageError> {
        let segment_bytes = tunable!(limits::LOG_SEGMENT_BYTES).min(budget.margin_bytes());
        Self::open_with_segments(directory, opener, budget, segment_bytes)
    }

    /// Like `open`, with the segment size for a new log, which must be a multiple of the sector
    /// size.
    pub(super) fn open_with_segments(
        directory: &Path,
        opener: &FileOpener,
        budget: DiskBudget,
        segment_bytes: u64,
    ) -> Result<(Self, LogState), StorageError> {
        let path = directory.join(FILE);
        let file = budget.opener(opener, Purpose::Essential(DataFile::Log))(&path)
            .map_err(|error| StorageError::path(&path, error))?;
        if file.len().map_err(failed)? == 0 {
            let header = FileHeader { segment_bytes, salt: rand::random() };
            file.write(0, &header.encode()).map_err(failed)?;
        }
        let recovered = recovery::recover(&*file)?;
        // A killed process may have left unsynced frames, which recovery has just accepted.
        file.sync_data().map_err(failed)?;
        if recovered.corrected_bits > 0 {
            RarePath::LogBitCorrected.reached();
        }
        let log = Self {
            path,
            shared: Arc::new(Shared { file, index: Mutex::new(recovered.index) }),
            header: recovered.header,
            segments: recovered.segments,
            budget,
            meta: recovered.meta,
            sequence: recovered.sequence,
            buffer: Vec::new(),
            mean_frame_bytes: 0,
            failure: None,
            has_written: false,
            corrected_bits: recovered.corrected_bits,
            last_write_time: Duration::ZERO,
        };
        log.report_unused();
        let state = log.state();
        Ok((log, state))
    }

    /// A summary of the current content.
    pub fn state(&self) -> LogState {
        let Meta { vote, committed, purged } = self.meta.clone();
        LogState { vote, committed, purged, last_index: self.shared.index.lock().last_index() }
    }

    pub fn budget(&self) -> &DiskBudget {
        &self.budget
    }

    /// How many flipped bits were corrected when the log was opened.
    pub fn corrected_bits(&self) -> usize {
        self.corrected_bits
    }

    /// How long the last batch took to write, without its fsync.
    pub fn last_write_time(&self) -> Duration {
        self.last_write_time
    }

    pub fn reader(&self) -> LogReader {
        LogReader { shared: self.shared.clone() }
    }

    /// Writes and syncs a batch. After a failure, all later calls fail with the same error.
    pub fn write(&mut self, batch: &LogBatch) -> Result<(), StorageError> {
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        let result = self.try_write(batch);
        if let Err(error) = &result {
            self.failure = Some(error.clone());
            forget_cached(&self.path);
        }
        result
    }

    fn try_write(&mut self, batch: &LogBatch) -> Result<(), StorageError> {
        self.shared.index.lock().check(batch.truncate_from, &batch.entries).map_err(corrupt)?;
        // Not in `open`, because a start takes any change of the file for the work of another process.
        if !std::mem::replace(&mut self.has_written, true) {
            self.budget.allocate_log(self.fixed_end()).map_err(failed)?;
        }
        let mut frame = std::mem::take(&mut self.buffer);
        frame.clear();
        frame.resize(FRAME_HEAD_BYTES, 0);
        let mut payload_bytes = batch.records().map(|record| record.bytes()).sum::<usize>();
        let with_seal = |payload_bytes| frame_bytes(payload_bytes + CODE_BYTES) + SECTOR_BYTES;
        self.mean_frame_bytes = (15 * self.mean_frame_bytes + payload_bytes as u64) / 16;
        let must_move = self.budget.log_room_bytes() == 0
            && self.segments.can_move_before(self.fixed_end(), with_seal(payload_bytes));
        if must_move || !self.segments.has_room(with_seal(payload_bytes)) {
            self.encode_start(&mut frame);
            payload_bytes += frame.len() - FRAME_HEAD_BYTES;
            self.begin_segment(with_seal(payload_bytes))?;
        }
        let rows = encode(batch, &mut frame, self.segments.position());
        assert_eq!(frame.len(), FRAME_HEAD_BYTES + payload_bytes, "wrong log frame size");
        self.finish_frame(&mut frame);
        assert!(
            self.segments.has_room(frame.len() as u64 + SECTOR_BYTES),
            "log frame would overwrite the next segment"
        );
        assert!(
            self.segments.position().is_multiple_of(SECTOR_BYTES),
            "log frame would share a sector with acknowledged data"
        );
        debug_assert_eq!(
            self.header.whole_frame(&frame).map(|(head, _)| head.sequence),
            Some(self.sequence + 1),
            "recovery would not accept the log frame"
        );

        let started = Instant::now();
        let syncs_late = Bug::AckBeforeFsync.is_planted();
        if syncs_late {
            self.shared.file.sync_data().map_err(failed)?;
        }
        self.shared.file.write(self.segments.position(), &frame).map_err(failed)?;
        self.last_write_time = started.elapsed();
        if !syncs_late {
            self.shared.file.sync_data().map_err(failed)?;
        }
        self.sequence += 1;
        self.segments.wrote(frame.len() as u64, batch.entries.last().map(|(index, _)| *index));
        let seal = self.header.encode_seal(self.sequence + 1);
        self.shared.file.write(self.segments.position(), &seal).map_err(failed)?;
        if frame.capacity() <= limits::LOG_BUFFER_BYTES {
            self.buffer = frame;
        }
        self.record_durable(batch, &rows)
    }

    /// Encodes a segment's first records: the metadata that must survive the reuse of earlier
    /// segments.
    fn encode_start(&self, frame: &mut Vec<u8>) {
        let next_index = self.shared.index.lock().next_index();
        let start = Record::Start { next_index };
        std::iter::once(start).chain(self.meta.records()).for_each(|record| record.encode(frame));
    }

    /// Adds the header, the Hamming code and the padding to a frame's records.
    fn finish_frame(&self, frame: &mut Vec<u8>) {
        // Readers of format 1 derive a frame's size from its records, so the code must fit in the
        // padding. If it does not, the records are extended into the next sector.
        let payload_bytes = frame.len() - FRAME_HEAD_BYTES;
        let padded_bytes = frame_bytes(payload_bytes + CODE_BYTES);
        if frame_bytes(payload_bytes) < padded_bytes {
            Record::FILLER.encode(frame);
        }
        let (head, payload) = frame.split_at_mut(FRAME_HEAD_BYTES);
        assert_eq!(frame_bytes(payload.len()), padded_bytes, "wrong log frame padding");
        head.copy_from_slice(&self.header.encode_frame(self.sequence + 1, payload));
        let code = hamming::encode(payload);
        frame.extend_from_slice(&code);
        frame.resize(padded_bytes as usize, 0);
    }

    /// Switches to a segment with room for a frame of this size.
    fn begin_segment(&mut self, frame_bytes: u64) -> Result<(), StorageError> {
        let extent = match self.segments.take_free(frame_bytes) {
            Some(extent) => {
                RarePath::LogSegmentReused.reached();
                extent
            }
            None => self.grow(frame_bytes)?,
        };
        self.segments.begin(extent);
        Ok(())
    }

    /// The offset at which the fixed part ends.
    fn fixed_end(&self) -> u64 {
        let segment_bytes = self.header.segment_bytes.min(self.budget.margin_bytes());
        FILE_HEADER_BYTES + limits::LOG_FIXED_SEGMENTS * segment_bytes
    }

    /// The offset up to which the log keeps its free segments for itself.
    fn kept_end(&self) -> u64 {
        self.fixed_end().max(if self.budget.loses_holes() { self.segments.end() } else { 0 })
    }

    fn report_unused(&self) {
        let length = self.segments.end().max(self.kept_end());
        self.budget.set_unused(DataFile::Log, length, self.segments.unused_from(self.kept_end()));
        self.report_spare();
    }

    fn report_spare(&self) {
        self.budget.set_log_spare_bytes(self.segments.spare_before(self.kept_end()));
    }

    /// Appends a segment to the file. Its header is written only after its zeros are durable, so a
    /// file that is shorter than its headers say has been truncated.
    fn grow(&mut self, frame_bytes: u64) -> Result<Extent, StorageError> {
        static ZEROS: [u8; 64 << 10] = [0; 64 << 10];
        let file = &self.shared.file;
        let extent = self.segments.behind_end(self.header.segment_bytes, frame_bytes);
        let mut offset = extent.offset;
        let is_allocated = extent.end() <= self.fixed_end().min(file.len().map_err(failed)?);
        if !is_allocated
            && (self.mean_frame_bytes >= limits::LOG_UNFILLED_FRAME_BYTES
                || self.budget.log_room_bytes() < extent.bytes)
        {
            // A hole reads as zeros too, and takes space only as frames are written.
            file.set_len(extent.offset).map_err(failed)?;
            file.set_len(extent.end()).map_err(failed)?;
            offset = extent.end();
        }
        while offset < extent.end() {
            let bytes = (extent.end() - offset).min(ZEROS.len() as u64);
            file.write(offset, &ZEROS[..bytes as usize]).map_err(failed)?;
            offset += bytes;
        }
        file.sync_data().map_err(failed)?;
        file.write(extent.offset, &self.header.encode_segment(extent)).map_err(failed)?;
        self.segments.grew(extent);
        Ok(extent)
    }

    /// Updates the in-memory state after a batch is durable. Only then may the segments that it
    /// purges be reused.
    fn record_durable(
        &mut self,
        batch: &LogBatch,
        rows: &[(u64, Row)],
    ) -> Result<(), StorageError> {
        batch.records().for_each(|record| self.meta.note(&record));
        let mut index = self.shared.index.lock();
        if let Some(from) = batch.truncate_from {
            index.truncate(from);
        }
        for (entry, row) in rows {
            index.append(*entry, *row).map_err(corrupt)?;
        }
        if let Some((last, _)) = batch.entries.last() {
            assert_eq!(index.last_index(), Some(*last), "the log does not end with its last batch");
        }
        self.report_spare();
        let Some((through, _)) = batch.purge_through else { return Ok(()) };
        index.purge(through);
        drop(index);
        self.segments.release(Some(through));
        let end = self.segments.cut();
        self.report_unused();
        end.map_or(Ok(()), |end| self.shared.file.set_len(end).map_err(failed))
    }
}

/// Appends a batch to a frame that will be written at `position`. Returns the locations of its
/// entries.
fn encode(batch: &LogBatch, frame: &mut Vec<u8>, position: u64) -> Vec<(u64, Row)> {
    let mut rows = Vec::with_capacity(batch.entries.len());
    for record in batch.records() {
        record.encode(frame);
        if let Record::Entry { index, row } = record {
            let offset = position + (frame.len() - row.len()) as u64;
            rows.push((index, Row::new(offset, row)));
        }
    }
    rows
}

impl Shared {
    fn read(&self, row: Row) -> Result<Bytes, StorageError> {
        let mut bytes = vec![0; row.bytes as usize];
        self.file.read(row.offset, &mut bytes).map_err(failed)?;
        Ok(bytes.into())
    }
}

impl LogReader {
    /// Calls `visit` with the index and size of every entry, in order. Writes block meanwhile.
    pub fn visit_sizes(&self, mut visit: impl FnMut(u64, u64)) {
        self.shared.index.lock().sizes().for_each(|(index, bytes)| visit(index, bytes));
    }

    /// Reads the entries of a range, up to about `max_bytes`; at least one if the range has any.
    pub fn read(
        &self,
        range: Range<u64>,
        max_bytes: usize,
    ) -> Result<Vec<(u64, Bytes)>, StorageError> {
        let found = self.shared.index.lock().rows(range, max_bytes);
        let mut rows = Vec::with_capacity(found.len());
        for (index, row) in found {
            match self.shared.read(row) {
                Ok(bytes) if row.is(&bytes) => rows.push((index, bytes)),
                // The entry and its predecessors were purged concurrently, and the segment has been
                // reused or cut off the file.
                _ if !self.shared.index.lock().has(index) => rows.clear(),
                Ok(_) => {
                    return Err(corrupt(format!(
                        "entry {index} has the wrong checksum; restart the member, which corrects \
                         the log or reports what to do"
                    )));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(rows)
    }
}
