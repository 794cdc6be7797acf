//! The keys of the `key` bucket.

/// A key of the `key` bucket: `main`, `_`, `sub`, and `t` for a tombstone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Revision {
    pub main: i64,
    pub sub: i64,
    pub is_tombstone: bool,
}

impl Revision {
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let is_tombstone = match bytes.get(17..)? {
            b"" => false,
            b"t" => true,
            _ => return None,
        };
        let number = |at: usize| {
            let bytes = bytes.get(at..at + 8)?;
            i64::try_from(u64::from_be_bytes(bytes.try_into().ok()?)).ok()
        };
        if bytes[8] != b'_' {
            return None;
        }
        Some(Self { main: number(0)?, sub: number(9)?, is_tombstone })
    }

    /// Encodes sub-revision 0 of `main`, without the tombstone marker.
    pub fn first_of(main: i64) -> Vec<u8> {
        [&main.to_be_bytes()[..], b"_", &[0; 8]].concat()
    }
}
