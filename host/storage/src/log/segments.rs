//! Tracks which segments of the log file are live and which can be reused.
//!
//! A segment becomes free only when the frame that purges it is durable. The file grows by whole
//! segments of zeros and is rarely truncated: overwriting costs one disk flush, while growing also
//! costs a file system journal commit.

use std::collections::VecDeque;
use std::ops::Range;

use super::layout::{Extent, FILE_HEADER_BYTES, SECTOR_BYTES};
use crate::limits;

/// A part of the file that holds frames.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Segment {
    pub extent: Extent,
    /// The highest entry index ever written to it.
    pub last_index: Option<u64>,
}

#[derive(Debug, Clone)]
pub struct Segments {
    /// In frame order. The last one is being written.
    live: VecDeque<Segment>,
    free: Vec<Extent>,
    /// Where the last segment of the file ends.
    end: u64,
    /// Where the next frame goes.
    position: u64,
}

impl Segments {
    /// `position` is the end of the last live segment's frames.
    pub fn new(live: VecDeque<Segment>, free: Vec<Extent>, end: u64, position: u64) -> Self {
        Self { live, free, end: end.max(FILE_HEADER_BYTES), position }
    }

    pub fn position(&self) -> u64 {
        self.position
    }

    pub fn end(&self) -> u64 {
        self.end
    }

    /// The free segments from this offset on, without their heads, which recovery needs.
    pub fn unused_from(&self, offset: u64) -> Vec<Range<u64>> {
        let free = self.free.iter().filter(|extent| extent.offset >= offset);
        free.map(|extent| extent.offset + SECTOR_BYTES..extent.end()).collect()
    }

    /// The bytes before this offset that new frames can use, including those behind the last segment.
    pub fn spare_before(&self, offset: u64) -> u64 {
        let rest = self.live.back().map(|last| (last.extent, last.extent.end() - self.position));
        let parts = self.free.iter().map(|extent| (*extent, extent.bytes)).chain(rest);
        let parts = parts.filter(|(extent, _)| extent.offset < offset);
        parts.map(|(_, bytes)| bytes).sum::<u64>() + offset.saturating_sub(self.end)
    }

    /// Whether the current segment starts at or after this offset, and a free one before it fits the frame.
    pub fn can_move_before(&self, offset: u64, frame_bytes: u64) -> bool {
        let fits = |free: &Extent| free.offset < offset && free.bytes >= SECTOR_BYTES + frame_bytes;
        self.live.back().is_some_and(|last| last.extent.offset >= offset)
            && self.free.iter().any(fits)
    }

    /// Whether the current segment has room for a frame of this size.
    pub fn has_room(&self, frame_bytes: u64) -> bool {
        self.live.back().is_some_and(|segment| self.position + frame_bytes <= segment.extent.end())
    }

    /// Takes the first free segment that fits a frame of this size. Returns `None` if the file must
    /// grow.
    pub fn take_free(&mut self, frame_bytes: u64) -> Option<Extent> {
        let needed = SECTOR_BYTES + frame_bytes;
        let fits = self.free.iter().enumerate().filter(|(_, extent)| extent.bytes >= needed);
        let (first, _) = fits.min_by_key(|(_, extent)| extent.offset)?;
        Some(self.free.swap_remove(first))
    }

    /// The extent at the end of the file for a new segment that fits a frame of this size.
    pub fn behind_end(&self, segment_bytes: u64, frame_bytes: u64) -> Extent {
        let bytes = (SECTOR_BYTES + frame_bytes).next_multiple_of(segment_bytes);
        Extent { offset: self.end, bytes }
    }

    /// Records that the file grew by this extent.
    pub fn grew(&mut self, extent: Extent) {
        self.end = extent.end();
    }

    /// Makes this the current segment.
    pub fn begin(&mut self, extent: Extent) {
        let overlaps =
            |live: &Segment| live.extent.offset < extent.end() && extent.offset < live.extent.end();
        assert!(!self.live.iter().any(overlaps), "a new log segment would overwrite a live one");
        assert!(extent.end() <= self.end, "a new log segment is not within the file");
        self.position = extent.offset + SECTOR_BYTES;
        self.live.push_back(Segment { extent, last_index: None });
    }

    /// Records a written frame. `last_index` is its highest entry index.
    pub fn wrote(&mut self, frame_bytes: u64, last_index: Option<u64>) {
        self.position += frame_bytes;
        if let Some(segment) = self.live.back_mut() {
            segment.last_index = segment.last_index.max(last_index);
        }
    }

    /// Frees the segments that hold only entries up to `purged`. The purge must be durable.
    pub fn release(&mut self, purged: Option<u64>) {
        while self.live.len() > 1
            && let Some(first) = self.live.pop_front_if(|first| first.last_index <= purged)
        {
            self.free.push(first.extent);
        }
    }

    /// Drops excess free segments at the end of the file. Returns the length to truncate the file
    /// to, if it shrinks. A large excess takes several calls, because writes wait for the
    /// truncation, which can take a second per gigabyte.
    pub fn cut(&mut self) -> Option<u64> {
        let before = self.end;
        let kept = self.free.len().saturating_sub(limits::LOG_FREE_SEGMENTS);
        while self.free.len() > kept.max(limits::LOG_FREE_SEGMENTS)
            && let Some(last) = self.free.iter().position(|extent| extent.end() == self.end)
        {
            self.end = self.free.swap_remove(last).offset;
        }
        if self.end == before {
            return None;
        }
        let is_cut = |live: &Segment| live.extent.end() > self.end;
        assert!(!self.live.iter().any(is_cut), "truncating the log would cut off a live segment");
        Some(self.end)
    }
}
