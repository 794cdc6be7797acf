//! Splits protobuf messages into fields. A message is accepted only if all of it is well formed.

const VARINT: u64 = 0;
const SIXTY_FOUR_BIT: u64 = 1;
pub(crate) const LENGTH_DELIMITED: u64 = 2;

#[derive(Clone, Copy)]
pub(crate) enum Field<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

impl<'a> Field<'a> {
    /// The fields with their numbers, in the order of the encoding, if this is a message.
    pub(crate) fn fields(self) -> Option<Vec<(u32, Field<'a>)>> {
        let mut fields = Vec::new();
        self.visit(|number, field| fields.push((number, field)))?;
        Some(fields)
    }

    /// The last field with this number.
    pub(crate) fn get(self, wanted: u32) -> Option<Field<'a>> {
        let mut found = None;
        self.visit(|number, field| {
            if number == wanted {
                found = Some(field);
            }
        })?;
        found
    }

    pub(crate) fn text(self) -> Option<&'a str> {
        let Field::Bytes(bytes) = self else { return None };
        str::from_utf8(bytes).ok()
    }

    /// Kubernetes also encodes most fields that are not set.
    pub(crate) fn is_empty(self) -> bool {
        matches!(self, Field::Number(0) | Field::Bytes([]))
    }

    fn visit(self, mut visitor: impl FnMut(u32, Field<'a>)) -> Option<()> {
        let Field::Bytes(mut rest) = self else { return None };
        while !rest.is_empty() {
            let tag = u32::try_from(varint(&mut rest)?).ok()?;
            let field = match u64::from(tag & 7) {
                VARINT => Field::Number(varint(&mut rest)?),
                SIXTY_FOUR_BIT => Field::Bytes(rest.split_off(..8)?),
                LENGTH_DELIMITED => {
                    let length = usize::try_from(varint(&mut rest)?).ok()?;
                    Field::Bytes(rest.split_off(..length)?)
                }
                _ => return None,
            };
            match tag >> 3 {
                0 => return None,
                number => visitor(number, field),
            }
        }
        Some(())
    }
}

fn varint(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *rest.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}
