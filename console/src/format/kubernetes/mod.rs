//! Reads an object in Kubernetes' protobuf encoding: a magic number, then a `runtime.Unknown` that
//! wraps the object.
//!
//! Protobuf carries no field names. `schema` has those of the common fields. Every other field is
//! shown by its number, with a guessed type, so that a diff shows a change to any kind of object.
//! Only `managedFields` and empty fields are left out.

mod schema;

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use instar_config::limits;
use prost::encoding::{WireType, decode_key, decode_varint};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use self::schema::{Schema, Type};
use super::node::Node;

const MAGIC: &[u8] = b"k8s\0";

/// Returns `None` if the value is not such an object.
pub(super) fn read(value: &[u8]) -> Option<Node<'static>> {
    let value = Some(value).filter(|value| value.len() <= limits::CONSOLE_KUBERNETES_BYTES)?;
    let unknown = Field::Bytes(value.strip_prefix(MAGIC)?);
    let type_meta = unknown.get(1)?;
    let api_version = type_meta.get(1)?.text()?;
    let kind = type_meta.get(2)?.text()?;
    let mut object =
        vec![(quoted("apiVersion"), string(api_version)), (quoted("kind"), string(kind))];
    // Each level of messages can add a list.
    let depth = limits::CONSOLE_FORMAT_DEPTH / 2 - 2;
    match node(unknown.get(2)?, &Type::Message(schema::of_kind(kind)), depth) {
        Node::Map(fields) => object.extend(fields),
        malformed => object.push((quoted("raw"), malformed)),
    }
    Some(Node::Map(object))
}

#[derive(Clone, Copy, PartialEq)]
enum Field<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

impl<'a> Field<'a> {
    /// The values of each field number, if this is a message.
    fn fields(self) -> Option<BTreeMap<u32, Vec<Field<'a>>>> {
        let Field::Bytes(mut rest) = self else { return None };
        let mut fields = BTreeMap::<_, Vec<_>>::new();
        while !rest.is_empty() {
            let (number, wire_type) = decode_key(&mut rest).ok()?;
            let length = match wire_type {
                WireType::Varint => None,
                WireType::LengthDelimited => usize::try_from(decode_varint(&mut rest).ok()?).ok(),
                WireType::SixtyFourBit => Some(8),
                _ => return None,
            };
            fields.entry(number).or_default().push(match length {
                Some(length) => Field::Bytes(rest.split_off(..length)?),
                None => Field::Number(decode_varint(&mut rest).ok()?),
            });
        }
        Some(fields)
    }

    fn get(self, number: u32) -> Option<Field<'a>> {
        self.fields()?.remove(&number)?.pop()
    }

    fn text(self) -> Option<&'a str> {
        let Field::Bytes(bytes) = self else { return None };
        std::str::from_utf8(bytes).ok()
    }

    /// Kubernetes also encodes most fields that are not set.
    fn is_empty(self) -> bool {
        matches!(self, Field::Number(0) | Field::Bytes([]))
    }
}

/// A field that does not have its expected type is shown like an unknown one.
fn node(field: Field<'_>, expected: &Type, depth: usize) -> Node<'static> {
    let typed = match (expected, field) {
        (Type::Flag, Field::Number(number)) => Some(Node::Scalar((number != 0).to_string().into())),
        (Type::Text, _) => field.text().map(string),
        (Type::Quantity, _) => field.get(1).and_then(Field::text).map(string),
        (Type::Time, _) => time(field),
        (Type::Message(schema), _) => message(field, schema, depth),
        _ => None,
    };
    typed.unwrap_or_else(|| match field {
        Field::Number(number) => Node::Scalar(number.cast_signed().to_string().into()),
        Field::Bytes(bytes) => {
            // Nearly every message has a control character in its first tag or length.
            let plain = field.text().filter(|text| !text.contains(char::is_control)).map(string);
            let guessed = plain.or_else(|| message(field, &[], depth));
            guessed.unwrap_or_else(|| {
                field.text().map_or_else(|| string(&STANDARD.encode(bytes)), string)
            })
        }
    })
}

fn message(field: Field<'_>, schema: Schema, depth: usize) -> Option<Node<'static>> {
    let depth = depth.checked_sub(1)?;
    let mut shown = Vec::new();
    for (number, values) in field.fields()? {
        let known = schema.iter().find(|(it, ..)| *it == number);
        let name =
            known.map_or_else(|| format!("field{number}"), |(_, name, _)| (*name).to_owned());
        let list = |item| Node::List(values.iter().map(|it| node(*it, item, depth)).collect());
        let value = match (known.map_or(&Type::Unknown, |(.., it)| it), &values[..]) {
            (Type::Hidden, _) => continue,
            (Type::List(item), _) => list(item),
            (Type::Map(item), _) => {
                map(&values, item, depth).unwrap_or_else(|| list(&Type::Unknown))
            }
            (Type::Optional(item), [only]) => node(*only, item, depth),
            (_, [only]) if only.is_empty() => continue,
            (expected, [only]) => node(*only, expected, depth),
            (expected, _) => list(expected),
        };
        if value != Node::Map(Vec::new()) {
            shown.push((quoted(&name), value));
        }
    }
    Some(Node::Map(shown))
}

fn map(entries: &[Field<'_>], item: &Type, depth: usize) -> Option<Node<'static>> {
    let entry = |it: &Field<'_>| Some((quoted(it.get(1)?.text()?), node(it.get(2)?, item, depth)));
    entries.iter().map(entry).collect::<Option<_>>().map(Node::Map)
}

fn time(field: Field<'_>) -> Option<Node<'static>> {
    let Field::Number(seconds) = field.get(1)? else { return None };
    let time = OffsetDateTime::from_unix_timestamp(seconds.cast_signed()).ok()?;
    Some(string(&time.format(&Rfc3339).ok()?))
}

fn quoted(text: &str) -> std::borrow::Cow<'static, str> {
    serde_json::Value::from(text).to_string().into()
}

fn string(text: &str) -> Node<'static> {
    Node::Scalar(quoted(text))
}
