//! Inputs that consist of parts, from which a target builds a file or a stream with valid lengths
//! and checksums. A separator, unlike a length, stays valid when bytes are inserted or removed.

const SEPARATOR: &[u8] = b"\n##\n";

/// Each part's first byte, which says what the part is, and its other bytes.
pub fn parts(input: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    let mut rest = input;
    std::iter::from_fn(move || {
        let (kind, after) = rest.split_first()?;
        let end = after.windows(SEPARATOR.len()).position(|window| window == SEPARATOR);
        let (part, after) = after.split_at(end.unwrap_or(after.len()));
        rest = after.get(SEPARATOR.len()..).unwrap_or_default();
        Some((*kind, part))
    })
}

/// The inverse of [`parts`].
pub fn join(parts: &[(u8, &[u8])]) -> Vec<u8> {
    let parts = parts.iter().map(|(kind, part)| [&[*kind], *part].concat());
    parts.collect::<Vec<_>>().join(SEPARATOR)
}

/// Removes the first bytes of `input`. Missing ones are zero.
pub fn take<const N: usize>(input: &mut &[u8]) -> [u8; N] {
    let (head, rest) = input.split_at(N.min(input.len()));
    *input = rest;
    let mut bytes = [0; N];
    bytes[..head.len()].copy_from_slice(head);
    bytes
}

/// A length-delimited protobuf field.
pub fn field(number: u32, content: &[u8]) -> Vec<u8> {
    let mut field = Vec::new();
    prost::encoding::bytes::encode(number, &content.to_vec(), &mut field);
    field
}
