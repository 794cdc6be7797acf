//! The packed byte lists of `wit/3/machine.wit`: row changes, entries, outcomes and count requests.

use instar_storage::ChecksumRequest;

use super::outcome::UncheckedOutcome;
use crate::limits::ENTRY_EVENTS;
use crate::limits::{CHECKSUM_BYTES, CHECKSUM_ROWS};
use crate::{Entry, Rejection};

/// Decodes a packed list. Methods return `None` for malformed input.
pub struct Decoder<'a> {
    rest: &'a [u8],
}

/// An entry's changes and outcome.
pub struct EndedEntry<'a> {
    pub index: u64,
    pub changes: Decoder<'a>,
    pub unchecked: UncheckedOutcome,
}

/// One change in a `tables.write` call.
pub struct Change<'a> {
    pub table: u32,
    pub key: &'a [u8],
    /// `None` deletes the row.
    pub value: Option<&'a [u8]>,
}

/// The value length that marks a deletion.
const NO_VALUE: u32 = u32::MAX;

impl<'a> Decoder<'a> {
    pub fn new(rest: &'a [u8]) -> Self {
        Decoder { rest }
    }

    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// The number of bytes left.
    pub fn len(&self) -> usize {
        self.rest.len()
    }

    pub fn change(&mut self) -> Option<Change<'a>> {
        let [table, key_length, value_length] =
            [self.read_u32()?, self.read_u32()?, self.read_u32()?];
        let key = self.rest.split_off(..key_length as usize)?;
        let value = match value_length {
            NO_VALUE => None,
            length => Some(self.rest.split_off(..length as usize)?),
        };
        Some(Change { table, key, value })
    }

    pub fn ended(&mut self) -> Option<EndedEntry<'a>> {
        let index = self.read_u64()?;
        let changes = Decoder::new(self.bytes()?);
        let revision = self.read_u64()?;
        let task_pending = match self.read_u32()? {
            0 => false,
            1 => true,
            _ => return None,
        };
        let response = match (self.read_u32()?, self.bytes()?) {
            (0, body) => Ok(body.to_vec()),
            (code, message) => {
                Err(Rejection { code, message: str::from_utf8(message).ok()?.to_owned() })
            }
        };
        // One event over the limit is enough to fail the entry, and decoded events take more memory
        // than packed ones.
        let events = (0..self.read_u32()? as usize).take(ENTRY_EVENTS + 1);
        let events = events.map(|_| Some((self.read_u32()?, self.bytes()?.to_vec())));
        let events = events.collect::<Option<_>>()?;
        Some(EndedEntry {
            index,
            changes,
            unchecked: UncheckedOutcome { response, revision, events, task_pending },
        })
    }

    fn read_u64(&mut self) -> Option<u64> {
        let bytes = self.rest.split_off(..8)?;
        Some(u64::from_le_bytes(*bytes.first_chunk()?))
    }

    fn read_u32(&mut self) -> Option<u32> {
        let bytes = self.rest.split_off(..4)?;
        Some(u32::from_le_bytes(*bytes.first_chunk()?))
    }

    /// Reads a length-prefixed byte string.
    fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = self.read_u32()?;
        self.rest.split_off(..length as usize)
    }
}

/// Appends an entry to a packed list.
pub(crate) fn push_entry(entries: &mut Vec<u8>, Entry { index, time_ms, command }: &Entry) {
    entries.extend_from_slice(&index.to_le_bytes());
    entries.extend_from_slice(&time_ms.to_le_bytes());
    // The message size limits are far below 4 GiB.
    entries.extend_from_slice(&(command.len() as u32).to_le_bytes());
    entries.extend_from_slice(command);
}

/// A request for the number of rows that a range had at a revision.
///
/// Before version 3 of the interface, it is passed as an inverted range of `scan`.
pub struct CountAt<'a> {
    pub revision: u64,
    pub start: &'a [u8],
    pub end: &'a [u8],
}

impl<'a> CountAt<'a> {
    /// Decodes the arguments of `scan`. Returns `None` for an ordinary scan.
    pub fn parse(start: &'a [u8], end: &[u8], limit: u32) -> Option<Self> {
        if limit != 0 || end != [0] {
            return None;
        }
        let (revision, rest) = start.strip_prefix(b"instar:count-at")?.split_first_chunk()?;
        let (start_length, rest) = rest.split_first_chunk()?;
        let (start, end) = rest.split_at_checked(u32::from_le_bytes(*start_length) as usize)?;
        Some(CountAt { revision: u64::from_le_bytes(*revision), start, end })
    }
}

/// Decodes the arguments of a `scan` that asks for a checksum. Like [`CountAt`], that is an inverted
/// range.
pub fn checksum_request<'a>(
    start: &'a [u8],
    end: &[u8],
    limit: u32,
) -> Option<ChecksumRequest<'a>> {
    if limit != 0 || end != [0] {
        return None;
    }
    let (rows, rest) = start.strip_prefix(b"instar:checksum")?.split_first_chunk()?;
    let (bytes, rest) = rest.split_first_chunk()?;
    let (start_length, rest) = rest.split_first_chunk()?;
    let (start, end) = rest.split_at_checked(u32::from_le_bytes(*start_length) as usize)?;
    let rows = u32::from_le_bytes(*rows).min(CHECKSUM_ROWS);
    Some(ChecksumRequest {
        start,
        end,
        rows,
        bytes: u32::from_le_bytes(*bytes).min(CHECKSUM_BYTES),
    })
}

/// Whether the arguments of `scan` ask if an outcome may be compact. Like [`CountAt`], that is an
/// inverted range.
pub fn asks_for_compact_outcomes(start: &[u8], end: &[u8], limit: u32) -> bool {
    limit == 0 && end == [0] && start == b"instar:compact-outcomes"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcome_decodes_and_truncated_input_does_not() {
        let change = [&[1, 0, 0, 0, 1, 0, 0, 0, 2, 0, 0, 0][..], b"kvv"].concat();
        let event = [&[1, 0, 0, 0, 1, 0, 0, 0][..], b"k"].concat();
        let list = [
            &[9, 0, 0, 0, 0, 0, 0, 0][..],
            &[change.len() as u8, 0, 0, 0][..],
            &change[..],
            &[7, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0],
            &[0, 0, 0, 0, 4, 0, 0, 0],
            b"body",
            &[1, 0, 0, 0],
            &event,
        ]
        .concat();
        let mut packed = Decoder::new(&list);
        let EndedEntry { index, mut changes, unchecked } = packed.ended().expect("an outcome");
        assert!(packed.is_empty() && index == 9);
        let Change { table, key, value } = changes.change().expect("a change");
        assert_eq!((table, key, value), (1, &b"k"[..], Some(&b"vv"[..])));
        assert!(changes.is_empty());
        assert_eq!((unchecked.revision, unchecked.task_pending), (7, true));
        assert_eq!(unchecked.response.expect("a response"), b"body");
        assert_eq!(unchecked.events, [(1, b"k".to_vec())]);
        for length in 0..list.len() {
            assert!(Decoder::new(&list[..length]).ended().is_none(), "{length} bytes");
        }
    }

    #[test]
    fn only_a_well_formed_request_asks_for_a_count() {
        let request = b"instar:count-at\x07\0\0\0\0\0\0\0\x02\0\0\0abc";
        let CountAt { revision, start, end } = CountAt::parse(request, &[0], 0).expect("a request");
        assert_eq!((revision, start, end), (7, &b"ab"[..], &b"c"[..]));
        assert!(CountAt::parse(request, &[0], 1).is_none());
        assert!(CountAt::parse(request, b"", 0).is_none());
        for length in 0..request.len() - 1 {
            assert!(CountAt::parse(&request[..length], &[0], 0).is_none(), "{length}");
        }
    }
}
