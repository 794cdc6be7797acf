//! Decodes an object in Kubernetes' protobuf encoding: a magic number, then a `runtime.Unknown` that
//! wraps the object. The console and the standard modules share it.
//!
//! Protobuf carries no field names. `schema` has those of the common fields. Every other field is
//! named by its number, with a guessed type, so that a diff shows a change to any kind of object.
//! Only `managedFields` and empty fields are left out.

mod compression;
mod schema;
pub mod testing;
mod wire;

use std::borrow::Cow;

pub use compression::decompressed;
use schema::{MANAGED_FIELDS, METADATA, STATUS, Schema, Type};
use wire::Field;

/// The first bytes of an object.
pub const MAGIC: &[u8] = b"k8s\0";
/// The levels of messages in the metadata: itself, and an owner.
const METADATA_DEPTH: usize = 2;

/// A decoded field.
#[derive(Debug, PartialEq, Eq)]
pub enum Value<'a> {
    Flag(bool),
    Number(i64),
    /// Seconds since 1970.
    Time(i64),
    Text(&'a str),
    /// Neither UTF-8 nor a message.
    Bytes(&'a [u8]),
    List(Vec<Value<'a>>),
    Map(Vec<(Cow<'a, str>, Value<'a>)>),
}

/// An object whose fields are not decoded yet.
pub struct Object<'a> {
    pub api_version: &'a str,
    pub kind: &'a str,
    raw: Field<'a>,
}

impl<'a> Object<'a> {
    /// Returns `None` if the value is not such an object.
    pub fn read(value: &'a [u8]) -> Option<Object<'a>> {
        let unknown = Field::Bytes(value.strip_prefix(MAGIC)?);
        let type_meta = unknown.get(1)?;
        let (api_version, kind) = (type_meta.get(1)?.text()?, type_meta.get(2)?.text()?);
        Some(Object { api_version, kind, raw: unknown.get(2)? })
    }

    /// All fields, through `depth` levels of messages. It is a map unless the object is malformed.
    pub fn fields(&self, depth: usize) -> Value<'a> {
        decode(self.raw, &Type::Message(schema::of_kind(self.kind)), depth)
    }

    /// The field `metadata`, or `None` if it is missing or the object is malformed.
    pub fn metadata(&self) -> Option<Value<'a>> {
        message(self.raw.get(METADATA.0)?, schema::OBJECT_META, METADATA_DEPTH)
    }

    /// The length of all fields but `status` and `metadata.managedFields`.
    pub fn declared_bytes(&self) -> Option<usize> {
        let length = |field| match field {
            Field::Number(_) => 0,
            Field::Bytes(bytes) => bytes.len(),
        };
        let mut bytes = 0;
        for (number, field) in self.raw.fields()? {
            if number == METADATA.0 {
                let kept = field.fields()?.into_iter().filter(|it| it.0 != MANAGED_FIELDS);
                bytes += kept.map(|(_, field)| length(field)).sum::<usize>();
            } else if number != STATUS || !schema::WITH_STATUS.contains(&self.kind) {
                bytes += length(field);
            }
        }
        Some(bytes)
    }
}

/// A field that does not have its expected type is decoded like an unknown one.
fn decode<'a>(field: Field<'a>, expected: &Type, depth: usize) -> Value<'a> {
    let typed = match (expected, field) {
        (Type::Flag, Field::Number(number)) => Some(Value::Flag(number != 0)),
        (Type::Text, Field::Bytes(bytes)) => Some(text_or_bytes(bytes)),
        (Type::Quantity, _) => field.get(1).and_then(Field::text).map(Value::Text),
        (Type::Time, _) => time(field),
        (Type::Message(schema), _) => message(field, schema, depth),
        _ => None,
    };
    typed.unwrap_or_else(|| guess(field, depth))
}

fn guess(field: Field<'_>, depth: usize) -> Value<'_> {
    match (field, field.text()) {
        (Field::Number(number), _) => Value::Number(number.cast_signed()),
        // Nearly every message has a control character in its first tag or length.
        (_, Some(text)) if !text.contains(char::is_control) => Value::Text(text),
        (Field::Bytes(bytes), _) => {
            message(field, &[], depth).unwrap_or_else(|| text_or_bytes(bytes))
        }
    }
}

fn text_or_bytes(bytes: &[u8]) -> Value<'_> {
    str::from_utf8(bytes).map_or(Value::Bytes(bytes), Value::Text)
}

fn message<'a>(field: Field<'a>, schema: Schema, depth: usize) -> Option<Value<'a>> {
    let depth = depth.checked_sub(1)?;
    let (mut fields, mut decoded) = (field.fields()?, Vec::new());
    fields.sort_by_key(|(number, _)| *number);
    for values in fields.chunk_by(|one, next| one.0 == next.0) {
        let number = values[0].0;
        let known = schema.iter().find(|(it, ..)| *it == number);
        let list = |item| Value::List(values.iter().map(|it| decode(it.1, item, depth)).collect());
        let value = match (known.map_or(&Type::Unknown, |(.., it)| it), values) {
            (Type::Hidden, _) => continue,
            (Type::List(item), _) => list(item),
            (Type::Map(item), _) => {
                map(values, item, depth).unwrap_or_else(|| list(&Type::Unknown))
            }
            (Type::Optional(item), [(_, only)]) => decode(*only, item, depth),
            (_, [(_, only)]) if only.is_empty() => continue,
            (expected, [(_, only)]) => decode(*only, expected, depth),
            (expected, _) => list(expected),
        };
        if value != Value::Map(Vec::new()) {
            let name = known.map_or_else(|| format!("field{number}").into(), |it| it.1.into());
            decoded.push((name, value));
        }
    }
    Some(Value::Map(decoded))
}

fn map<'a>(entries: &[(u32, Field<'a>)], item: &Type, depth: usize) -> Option<Value<'a>> {
    let entry = |(_, it): &(u32, Field<'a>)| {
        Some((it.get(1)?.text()?.into(), decode(it.get(2)?, item, depth)))
    };
    entries.iter().map(entry).collect::<Option<_>>().map(Value::Map)
}

fn time(field: Field<'_>) -> Option<Value<'static>> {
    let Field::Number(seconds) = field.get(1)? else { return None };
    Some(Value::Time(seconds.cast_signed()))
}
