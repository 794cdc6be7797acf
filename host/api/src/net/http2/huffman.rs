//! Decodes HPACK's Huffman code (RFC 7541, appendix B).
//!
//! The code is canonical: sorted by length and then by byte, the codes count upwards, so their lengths alone define
//! them. The last code (EOS, 30 one bits) stands for no byte, and a prefix of it pads a string.

use std::sync::LazyLock;

/// The length in bits of each byte's code.
const LENGTHS: [u8; 256] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28,
    28, 28, 28, 28, 28, 28, 28, 28, 6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5,
    5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10, 13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7,
    7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6, 15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6,
    6, 5, 6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28, 20, 22, 20, 20, 22, 22, 22, 23, 22,
    23, 23, 23, 23, 23, 24, 23, 24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24, 22,
    21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23, 21, 21, 22, 21, 23, 22, 23, 23, 20,
    22, 22, 22, 23, 22, 22, 23, 26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25, 19,
    21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27, 20, 24, 20, 21, 22, 21, 21, 23, 22,
    22, 25, 25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26,
];

/// The codes of one length. They are written as the high bits of 32.
struct Group {
    length: u32,
    first: u32,
    /// The first code of the next group.
    end: u32,
    bytes: Vec<u8>,
}

/// In ascending order, which puts the most common bytes first.
static GROUPS: LazyLock<Vec<Group>> = LazyLock::new(|| {
    let mut groups = Vec::new();
    let mut first = 0;
    for length in 5..=30 {
        let has_length = |byte: &u8| u32::from(LENGTHS[usize::from(*byte)]) == length;
        let bytes: Vec<u8> = (0..=u8::MAX).filter(has_length).collect();
        let end = first + ((bytes.len() as u32) << (32 - length));
        groups.push(Group { length, first, end, bytes });
        first = end;
    }
    groups
});

/// Appends the decoded string to `text`. Returns `None` if `encoded` is invalid.
pub(super) fn decode(encoded: &[u8], text: &mut Vec<u8>) -> Option<()> {
    let groups = GROUPS.as_slice();
    let mut unread = encoded.iter();
    // The next `count` bits, as the high bits.
    let mut bits = 0_u64;
    let mut count = 0;
    loop {
        while count <= 48
            && let Some(byte) = unread.next()
        {
            bits |= u64::from(*byte) << (56 - count);
            count += 8;
        }
        let next = ((bits | u64::MAX >> count) >> 32) as u32;
        let Some(group) = groups.iter().find(|it| next < it.end) else {
            // Only ones are left, of which padding has at most 7.
            return (count < 8).then_some(());
        };
        count = u32::checked_sub(count, group.length)?;
        bits <<= group.length;
        text.push(group.bytes[((next - group.first) >> (32 - group.length)) as usize]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(encoded: &[u8]) -> Option<Vec<u8>> {
        let mut text = Vec::new();
        decode(encoded, &mut text).map(|()| text)
    }

    #[test]
    fn codes_leave_room_only_for_the_last_one() {
        assert_eq!(GROUPS.last().unwrap().end, u32::MAX << 2);
    }

    #[test]
    fn padding_is_up_to_seven_ones() {
        assert_eq!(decoded(b""), Some(Vec::new()));
        // The code of `0` is five zeros.
        assert_eq!(decoded(&[0b0000_0111]), Some(b"0".to_vec()));
        assert_eq!(decoded(&[0b0000_0110]), None);
        assert_eq!(decoded(&[0b0000_0111, 0xff]), None);
        assert_eq!(decoded(&[0xff, 0xff, 0xff, 0xfc, 0x00]), None);
    }
}
