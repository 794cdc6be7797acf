//! Splits and joins DER values without interpreting them.

use x509_parser::asn1_rs::{Any, FromDer};

pub(super) const SEQUENCE: u8 = 0x30;

/// A value without its tag and length. `None` unless the bytes are exactly one value.
pub(super) fn contents(value: &[u8]) -> Option<&[u8]> {
    let (rest, value) = Any::from_der(value).ok()?;
    rest.is_empty().then_some(value.data)
}

/// The encoded elements of a constructed value. None of them is empty.
pub(super) fn elements(value: &[u8]) -> Option<Vec<&[u8]>> {
    let mut rest = contents(value)?;
    let mut elements = Vec::new();
    while !rest.is_empty() {
        let (next, _) = Any::from_der(rest).ok()?;
        elements.push(&rest[..rest.len() - next.len()]);
        rest = next;
    }
    Some(elements)
}

/// Encodes a value whose contents are the concatenation of `parts`.
pub(super) fn join(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let contents = parts.concat();
    let mut length: Vec<u8> =
        contents.len().to_be_bytes().into_iter().skip_while(|byte| *byte == 0).collect();
    match contents.len() {
        0 => length.push(0),
        1..0x80 => {}
        _ => length.insert(0, 0x80 | length.len() as u8),
    }
    [&[tag], &length[..], &contents].concat()
}
