//! The Hamming code that follows a frame's records. It locates one flipped bit in linear time.
//!
//! The code is the XOR of the positions of all set bits, so a flip changes it by that bit's
//! position. It cannot show that the records are intact: only their checksum does.

pub const CODE_BYTES: usize = size_of::<u64>();

pub fn encode(records: &[u8]) -> [u8; CODE_BYTES] {
    code_of(records).to_le_bytes()
}

/// The position of the flipped bit, provided that `records` have exactly one.
pub fn locate(records: &[u8], code: [u8; CODE_BYTES]) -> Option<usize> {
    let position = usize::try_from(code_of(records) ^ u64::from_le_bytes(code)).ok()?;
    (position / 8 < records.len()).then_some(position)
}

/// Works on 64 bits at a time, because every write pays for it. A position is that of a word plus
/// that of a bit in the word, and the two parts can be computed separately.
fn code_of(records: &[u8]) -> u64 {
    let (words, rest) = records.as_chunks::<8>();
    let mut last = [0; 8];
    last[..rest.len()].copy_from_slice(rest);
    let words = words.iter().chain([&last]).map(|word| u64::from_le_bytes(*word));
    let (of_words, columns) = words.enumerate().fold((0, 0), |(code, columns), (number, word)| {
        let position = if word.count_ones() % 2 == 1 { number as u64 * 64 } else { 0 };
        (code ^ position, columns ^ word)
    });
    (0..64).filter(|bit| (columns >> bit) & 1 == 1).fold(of_words, |code, bit| code ^ bit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_is_the_xor_of_the_positions_of_the_set_bits() {
        let bytes: Vec<u8> = (0..200u32).map(|at| (at * at * 37 + 11) as u8).collect();
        for length in 0..bytes.len() {
            let set_bits = (0..length * 8).filter(|bit| (bytes[bit / 8] >> (bit % 8)) & 1 == 1);
            let expected = set_bits.fold(0, |code, bit| code ^ bit as u64);
            assert_eq!(encode(&bytes[..length]), expected.to_le_bytes(), "{length} bytes");
        }
    }

    #[test]
    fn position_beyond_the_records_is_rejected() {
        assert_eq!(locate(&[0; 3], 23u64.to_le_bytes()), Some(23));
        assert_eq!(locate(&[0; 3], 24u64.to_le_bytes()), None);
        assert_eq!(locate(&[], [0; CODE_BYTES]), None);
    }
}
