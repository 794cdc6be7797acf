//! Reads the outer fields of a protobuf message without decoding it. It stops at a field that is
//! malformed, or neither a varint nor length-delimited.

use prost::encoding::{WireType, decode_key, decode_varint};

/// Iterates over a message's field numbers, with the contents of length-delimited fields.
pub struct Fields<'a>(pub &'a [u8]);

impl<'a> Fields<'a> {
    /// The value of a varint field. 0 if it is missing.
    pub fn number(mut self, wanted: u32) -> u64 {
        let mut fields = std::iter::from_fn(|| self.field());
        fields.find(|(number, ..)| *number == wanted).map_or(0, |(_, value, _)| value)
    }

    /// The next field's number, its value or length, and its content.
    fn field(&mut self) -> Option<(u32, u64, &'a [u8])> {
        let (number, wire_type) = decode_key(&mut self.0).ok()?;
        let value = decode_varint(&mut self.0).ok()?;
        match wire_type {
            WireType::Varint => Some((number, value, &[])),
            WireType::LengthDelimited => {
                let (content, rest) = self.0.split_at_checked(usize::try_from(value).ok()?)?;
                self.0 = rest;
                Some((number, value, content))
            }
            _ => None,
        }
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = (u32, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        self.field().map(|(number, _, content)| (number, content))
    }
}
