//! Corrects single flipped bits while the log is opened, by trying bits until the checksum
//! matches. A frame's Hamming code says which bit of its records to try.
//!
//! The checksums have 64 bits, so bytes that match after a correction are the original bytes. This also
//! distinguishes a flipped bit in an unsealed last frame from a torn write. If a torn frame differs from the
//! complete one in just one bit, it is completed, which is as safe as dropping it.
//!
//! Corrections stay in memory until the whole log has been accepted, so a rejected log is not
//! modified.

use std::ops::Range;

use instar_env::Bug;

use super::layout::{FRAME_HEAD_BYTES, FileHeader, FrameHead};
use super::{FILE, failed, hamming};
use crate::StorageError;
use crate::file::Backend;
use crate::limits;

/// The file with the corrections so far applied.
pub struct Corrected<'a> {
    file: &'a dyn Backend,
    /// The offset of a byte, and its correct value.
    corrections: Vec<(u64, u8)>,
}

impl<'a> Corrected<'a> {
    pub fn new(file: &'a dyn Backend) -> Self {
        Self { file, corrections: Vec::new() }
    }

    pub fn read(&self, offset: u64, bytes: u64) -> Result<Vec<u8>, StorageError> {
        let mut buffer = vec![0; bytes as usize];
        self.file.read(offset, &mut buffer).map_err(failed)?;
        for (at, value) in &self.corrections {
            if (offset..offset + bytes).contains(at) {
                buffer[(at - offset) as usize] = *value;
            }
        }
        Ok(buffer)
    }

    /// Corrects `bytes`, read at `offset`, if flipping one bit in the first 32 bytes makes them
    /// valid. File and segment headers have that length.
    pub fn head(&mut self, offset: u64, bytes: &mut [u8], is_valid: impl Fn(&[u8]) -> bool) {
        if !is_valid(bytes) {
            let found = find_flip(bytes, head_bits(bytes), is_valid);
            self.corrections.extend(found.map(|at| (offset + at as u64, bytes[at])));
        }
    }

    /// Corrects the frame at the start of `bytes`, if flipping one bit makes it valid and it has
    /// the expected `sequence` (if given).
    pub fn frame(
        &mut self,
        header: &FileHeader,
        offset: u64,
        bytes: &mut [u8],
        sequence: Option<u64>,
    ) -> bool {
        let is_expected = |found: u64| sequence.is_none_or(|sequence| sequence == found);
        let is_whole = |bytes: &[u8]| {
            header.whole_frame(bytes).is_some_and(|(it, _)| is_expected(it.sequence))
        };
        let found = match header.decode_frame(bytes) {
            None => find_flip(bytes, head_bits(bytes), is_whole),
            Some(head)
                if is_expected(head.sequence) && head.frame_bytes() <= bytes.len() as u64 =>
            {
                let suspects = located_bit(head, bytes).into_iter();
                let suspects = suspects.chain(searched_bits(header, head, bytes));
                find_flip(bytes, suspects, is_whole)
            }
            Some(_) => None,
        };
        self.corrections.extend(found.map(|at| (offset + at as u64, bytes[at])));
        found.is_some()
    }

    /// Writes the corrections to the file. The caller syncs it. Returns their number.
    pub fn write(self) -> Result<usize, StorageError> {
        for &(offset, value) in &self.corrections {
            self.file.write(offset, &[value]).map_err(failed)?;
            tracing::warn!(offset, "{FILE} is damaged: corrected one flipped bit; check the disk");
        }
        Ok(self.corrections.len())
    }
}

fn head_bits(bytes: &[u8]) -> Range<usize> {
    0..FRAME_HEAD_BYTES.min(bytes.len()) * 8
}

/// The bit that the frame's Hamming code points to.
fn located_bit(head: FrameHead, frame: &[u8]) -> Option<usize> {
    let (payload, padding) = frame[FRAME_HEAD_BYTES..].split_at(head.payload_bytes);
    let bit = hamming::locate(payload, *padding.first_chunk()?)?;
    (!Bug::HammingCodeIgnored.is_planted()).then_some(FRAME_HEAD_BYTES * 8 + bit)
}

/// All bits of the payload, unless trying them takes too long. Frames that older releases wrote
/// have no Hamming code.
fn searched_bits(header: &FileHeader, head: FrameHead, frame: &[u8]) -> Range<usize> {
    let next = header.decode_frame(&frame[head.frame_bytes() as usize..]);
    let before_next = next.and_then(|next| next.sequence.checked_sub(1));
    let max_bytes = if before_next == Some(head.sequence) {
        limits::LOG_SEARCHED_FRAME_BYTES
    } else {
        limits::LOG_SEARCHED_LAST_FRAME_BYTES
    };
    let bytes = if head.payload_bytes <= max_bytes { head.payload_bytes } else { 0 };
    FRAME_HEAD_BYTES * 8..(FRAME_HEAD_BYTES + bytes) * 8
}

/// Flips the bit among `suspects` that makes the bytes valid, and returns its byte's position. If
/// there is none, the bytes are unchanged.
fn find_flip(
    bytes: &mut [u8],
    suspects: impl Iterator<Item = usize>,
    is_valid: impl Fn(&[u8]) -> bool,
) -> Option<usize> {
    for bit in suspects {
        let at = bit / 8;
        let mask = 1 << (bit % 8);
        bytes[at] ^= mask;
        if is_valid(bytes) {
            return Some(at);
        }
        bytes[at] ^= mask;
    }
    None
}
