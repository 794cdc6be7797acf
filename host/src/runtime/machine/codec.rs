//! Lists that cross the boundary as bytes, as `wit/machine.wit` describes them: rows to write, entries, and what came of them.

use instar_config::limits::ENTRY_EVENTS;

use super::outcome::Claim;
use crate::runtime::{Entry, Rejection};

/// What is left of such a list. Where it is none, what is read from it is none.
pub(crate) struct Packed<'a> {
    rest: &'a [u8],
}

/// What came of an entry.
pub(crate) struct Ended<'a> {
    pub index: u64,
    pub changes: Packed<'a>,
    /// What the machine says of it.
    pub claim: Claim,
}

/// One of the changes that `tables.write` makes.
pub(crate) struct Change<'a> {
    pub table: u32,
    pub key: &'a [u8],
    /// None removes the row.
    pub value: Option<&'a [u8]>,
}

/// Stands for the length of a value that there is none of.
const NO_VALUE: u32 = u32::MAX;

impl<'a> Packed<'a> {
    pub fn new(rest: &'a [u8]) -> Self {
        Packed { rest }
    }

    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// How many bytes are left.
    pub fn len(&self) -> usize {
        self.rest.len()
    }

    pub fn change(&mut self) -> Option<Change<'a>> {
        let [table, key_length, value_length] = [self.number()?, self.number()?, self.number()?];
        let key = self.rest.split_off(..key_length as usize)?;
        let value = match value_length {
            NO_VALUE => None,
            length => Some(self.rest.split_off(..length as usize)?),
        };
        Some(Change { table, key, value })
    }

    pub fn ended(&mut self) -> Option<Ended<'a>> {
        let index = self.long_number()?;
        let changes = Packed::new(self.bytes()?);
        let revision = self.long_number()?;
        let task_pending = match self.number()? {
            0 => false,
            1 => true,
            _ => return None,
        };
        let response = match (self.number()?, self.bytes()?) {
            (0, body) => Ok(body.to_vec()),
            (code, message) => {
                Err(Rejection { code, message: str::from_utf8(message).ok()?.to_owned() })
            }
        };
        // One more than may be is enough to refuse them all: in the host they take more memory than here.
        let events = (0..self.number()? as usize).take(ENTRY_EVENTS + 1);
        let events = events.map(|_| Some((self.number()?, self.bytes()?.to_vec())));
        let events = events.collect::<Option<_>>()?;
        Some(Ended { index, changes, claim: Claim { response, revision, events, task_pending } })
    }

    fn long_number(&mut self) -> Option<u64> {
        let bytes = self.rest.split_off(..8)?;
        Some(u64::from_le_bytes(*bytes.first_chunk()?))
    }

    fn number(&mut self) -> Option<u32> {
        let bytes = self.rest.split_off(..4)?;
        Some(u32::from_le_bytes(*bytes.first_chunk()?))
    }

    /// A length, and so many bytes.
    fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = self.number()?;
        self.rest.split_off(..length as usize)
    }
}

/// Packs an entry behind others.
pub(crate) fn push_entry(entries: &mut Vec<u8>, Entry { index, time_ms, command }: &Entry) {
    entries.extend_from_slice(&index.to_le_bytes());
    entries.extend_from_slice(&time_ms.to_le_bytes());
    // It is within the limits on a message, which are far below 4 GiB.
    entries.extend_from_slice(&(command.len() as u32).to_le_bytes());
    entries.extend_from_slice(command);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outcome_is_read_or_is_none() {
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
        let mut packed = Packed::new(&list);
        let Ended { index, mut changes, claim } = packed.ended().expect("an outcome");
        assert!(packed.is_empty() && index == 9);
        let Change { table, key, value } = changes.change().expect("a change");
        assert_eq!((table, key, value), (1, &b"k"[..], Some(&b"vv"[..])));
        assert!(changes.is_empty());
        assert_eq!((claim.revision, claim.task_pending), (7, true));
        assert_eq!(claim.response.expect("a response"), b"body");
        assert_eq!(claim.events, [(1, b"k".to_vec())]);
        for length in 0..list.len() {
            assert!(Packed::new(&list[..length]).ended().is_none(), "{length} bytes");
        }
    }
}
