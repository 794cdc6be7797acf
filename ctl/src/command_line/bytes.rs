//! Lossless conversion between raw argument bytes and strings.
//!
//! Keys and values may be arbitrary bytes, while all other arguments are text. Arguments are
//! therefore held as strings, in which each byte that is not valid UTF-8 maps to one of the last
//! 256 code points (private use). Commands call `to_bytes` to recover a key or value.

use bytes::Bytes;

const FIRST: u32 = char::MAX as u32 - 0xff;

/// Encodes arbitrary bytes as a string.
pub fn from_bytes(bytes: &[u8]) -> String {
    let mut word = String::with_capacity(bytes.len());
    let push_raw = |word: &mut String, bytes: &[u8]| {
        word.extend(bytes.iter().filter_map(|byte| char::from_u32(FIRST + u32::from(*byte))));
    };
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if u32::from(c) < FIRST {
                word.push(c)
            } else {
                // Escape it, or it would decode as a single byte.
                push_raw(&mut word, c.encode_utf8(&mut [0; 4]).as_bytes())
            }
        }
        push_raw(&mut word, chunk.invalid());
    }
    word
}

/// The inverse of `from_bytes`.
pub fn to_bytes(word: &str) -> Bytes {
    let mut bytes = Vec::with_capacity(word.len());
    for c in word.chars() {
        match u32::from(c).checked_sub(FIRST).map(u8::try_from) {
            Some(Ok(byte)) => bytes.push(byte),
            _ => bytes.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    bytes.into()
}

/// Whether the string has no escaped bytes.
pub fn is_text(word: &str) -> bool {
    word.chars().all(|c| u32::from(c) < FIRST)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arbitrary_bytes_round_trip() {
        for (bytes, text) in [
            (&b""[..], true),
            ("g\u{fc}\u{1f980}\u{10feff}".as_bytes(), true),
            (b"\xff", false),
            (b"a\xc3\xffb\x80", false),
            (b"\0\xf0\x9f\x98", false),
            ("\u{10ff41}\u{10ffff}".as_bytes(), false),
        ] {
            let word = from_bytes(bytes);
            assert_eq!((&to_bytes(&word)[..], is_text(&word)), (bytes, text), "{word:?}");
        }
    }
}
