//! Revisions and their encoding as keys of the `key` table.
//!
//! The encoding matches etcd's (server/storage/mvcc/revision.go): main as 8 bytes big-endian, `_`,
//! sub as 8 bytes big-endian, and a trailing `t` for a tombstone. Byte order equals revision order.

/// The key length of a row that is not a tombstone.
pub const KEY_LENGTH: usize = 17;
/// The key length of a tombstone.
pub const TOMBSTONE_KEY_LENGTH: usize = 18;

const TOMBSTONE_MARK: u8 = b't';

/// Identifies a change by its transaction (`main`) and its position within it (`sub`). Neither is
/// negative.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Revision {
    pub main: i64,
    pub sub: i64,
}

impl Revision {
    /// The position after all changes of a main revision. A read at a position sees the changes
    /// below it.
    pub fn end_of(main: i64) -> Self {
        Revision { main, sub: i64::MAX }
    }

    pub fn is_end(self) -> bool {
        self.sub == i64::MAX
    }

    pub fn key(self) -> [u8; KEY_LENGTH] {
        let mut key = [b'_'; KEY_LENGTH];
        key[..8].copy_from_slice(&self.main.to_be_bytes());
        key[9..].copy_from_slice(&self.sub.to_be_bytes());
        key
    }

    pub fn tombstone_key(self) -> [u8; TOMBSTONE_KEY_LENGTH] {
        let mut key = [TOMBSTONE_MARK; TOMBSTONE_KEY_LENGTH];
        key[..KEY_LENGTH].copy_from_slice(&self.key());
        key
    }

    /// Decodes a key of the `key` table into its revision and tombstone flag. Returns `None` if it
    /// is malformed.
    pub fn parse(key: &[u8]) -> Option<(Revision, bool)> {
        let tombstone = match key.len() {
            KEY_LENGTH => false,
            TOMBSTONE_KEY_LENGTH if key[KEY_LENGTH] == TOMBSTONE_MARK => true,
            _ => return None,
        };
        let revision = Revision { main: number(key, 0)?, sub: number(key, 9)? };
        (key[8] == b'_' && revision.main >= 0 && revision.sub >= 0).then_some((revision, tombstone))
    }
}

/// Reads a big-endian `i64` at offset `at`. Returns `None` if `bytes` is too short.
pub fn number(bytes: &[u8], at: usize) -> Option<i64> {
    let number = bytes.get(at..at + 8)?;
    Some(i64::from_be_bytes(number.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_match_etcd_encoding() {
        let revision = Revision { main: 258, sub: 3 };
        assert_eq!(&revision.key(), b"\0\0\0\0\0\0\x01\x02_\0\0\0\0\0\0\0\x03");
        assert_eq!(&revision.tombstone_key(), b"\0\0\0\0\0\0\x01\x02_\0\0\0\0\0\0\0\x03t");
        assert_eq!(Revision::parse(&revision.key()), Some((revision, false)));
        assert_eq!(Revision::parse(&revision.tombstone_key()), Some((revision, true)));
    }

    #[test]
    fn malformed_keys_are_rejected() {
        let good = Revision { main: 1, sub: 0 }.tombstone_key();
        let mut cases = vec![vec![], good[..16].to_vec(), [&good[..], b"t"].concat()];
        for (position, byte) in [(0, 0x80), (8, b'-'), (9, 0x80), (17, b'x')] {
            let mut bad = good;
            bad[position] = byte;
            cases.push(bad.to_vec());
        }
        for case in cases {
            assert_eq!(Revision::parse(&case), None, "{case:?}");
        }
    }
}
