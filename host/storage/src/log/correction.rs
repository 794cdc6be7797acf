//! Corrects single flipped bits while the log is opened, by trying each bit until the checksum
//! matches.
//!
//! The checksums have 64 bits, so a match is the original. This also distinguishes a flipped bit in
//! an unsealed last frame from a torn write. A torn frame that lacks just one bit is completed,
//! which is as safe as dropping it.
//!
//! Corrections stay in memory until the whole log has been accepted, so a rejected log is not
//! modified.

use instar_config::limits;
use redb::StorageBackend;

use super::layout::{FRAME_HEAD_BYTES, FileHeader};
use super::{FILE, failed};
use crate::StorageError;

/// The file with the corrections so far applied.
pub struct Corrected<'a> {
    file: &'a dyn StorageBackend,
    /// The offset of a byte, and its correct value.
    corrections: Vec<(u64, u8)>,
}

impl<'a> Corrected<'a> {
    pub fn new(file: &'a dyn StorageBackend) -> Self {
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
            let found = find_flip(bytes, 0..FRAME_HEAD_BYTES.min(bytes.len()), is_valid);
            self.corrections.extend(found.map(|at| (offset + at as u64, bytes[at])));
        }
    }

    /// Corrects the frame at the start of `bytes`, if flipping one bit makes it valid and it has
    /// the expected `sequence` (if given).
    pub fn frame(
        &mut self,
        header: &FileHeader,
        (offset, bytes): (u64, &mut [u8]),
        sequence: Option<u64>,
    ) -> bool {
        let is_expected = |found: u64| sequence.is_none_or(|sequence| sequence == found);
        let is_whole = |bytes: &[u8]| {
            header.whole_frame(bytes).is_some_and(|(it, _)| is_expected(it.sequence))
        };
        let suspect = match header.decode_frame(bytes) {
            None => 0..FRAME_HEAD_BYTES.min(bytes.len()),
            Some(head) if is_expected(head.sequence) && head.payload_bytes <= bytes.len() => {
                let next = bytes.get(head.frame_bytes() as usize..);
                let next = next.and_then(|next| header.decode_frame(next));
                let before_next = next.and_then(|next| next.sequence.checked_sub(1));
                let max_bytes = match before_next == Some(head.sequence) {
                    true => limits::LOG_CORRECTED_FRAME_BYTES,
                    false => limits::LOG_CORRECTED_LAST_FRAME_BYTES,
                };
                let end = FRAME_HEAD_BYTES + head.payload_bytes;
                if head.payload_bytes > max_bytes || end > bytes.len() {
                    return false;
                }
                FRAME_HEAD_BYTES..end
            }
            Some(_) => return false,
        };
        let found = find_flip(bytes, suspect, is_whole);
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

/// Flips the bit that makes the bytes valid, and returns its byte's position. If there is none, the
/// bytes are unchanged.
fn find_flip(
    bytes: &mut [u8],
    suspect: std::ops::Range<usize>,
    is_valid: impl Fn(&[u8]) -> bool,
) -> Option<usize> {
    for at in suspect {
        for bit in 0..8 {
            bytes[at] ^= 1 << bit;
            if is_valid(bytes) {
                return Some(at);
            }
            bytes[at] ^= 1 << bit;
        }
    }
    None
}
