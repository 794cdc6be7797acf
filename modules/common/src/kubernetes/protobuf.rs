//! Reads decoded protobuf with serde, so that it passes the same checks of types as JSON.

use std::time::{Duration, UNIX_EPOCH};

use instar_kubernetes::Value;
use serde::de::value::{Error, MapDeserializer, SeqDeserializer};
use serde::de::{Deserialize, Deserializer, IntoDeserializer, Visitor};

use super::{Metadata, Object};
use crate::json::LAST_TIME_MS;

pub fn read(value: &[u8]) -> Option<Object> {
    let object = instar_kubernetes::Object::read(value)?;
    Some(Object {
        api_version: object.api_version.to_owned(),
        kind: object.kind.to_owned(),
        metadata: Metadata::deserialize(Decoded(object.metadata()?)).ok()?,
    })
}

struct Decoded<'a>(Value<'a>);

impl<'de> Deserializer<'de> for Decoded<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Flag(flag) => visitor.visit_bool(flag),
            Value::Number(number) => visitor.visit_i64(number),
            Value::Time(seconds) => visitor.visit_string(time(seconds)),
            Value::Text(text) => visitor.visit_borrowed_str(text),
            // The API server stores any bytes in an annotation.
            Value::Bytes(bytes) => visitor.visit_str(&String::from_utf8_lossy(bytes)),
            Value::List(items) => {
                SeqDeserializer::new(items.into_iter().map(Decoded)).deserialize_any(visitor)
            }
            Value::Map(fields) => {
                let fields = fields.into_iter().map(|(name, value)| (name, Decoded(value)));
                MapDeserializer::new(fields).deserialize_any(visitor)
            }
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit
        unit_struct newtype_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}

impl<'de> IntoDeserializer<'de> for Decoded<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// A long grace period can give a deletion any time, so one without this form is not an error.
fn time(seconds: i64) -> String {
    let seconds = u64::try_from(seconds).unwrap_or(0).min(LAST_TIME_MS / 1_000);
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(seconds)).to_string()
}
