//! The JSON forms of arguments and results.

use std::time::{Duration, UNIX_EPOCH};

use base64::prelude::{BASE64_STANDARD, Engine};
use instar_sdk::Rejection;
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use serde_json::value::RawValue;

/// The last millisecond of the year 9999, after which RFC 3339 has no form.
pub(crate) const LAST_TIME_MS: u64 = 253_402_300_799_999;

/// Parses a procedure's argument. An empty one is an object without fields.
pub fn argument<'a, T: Deserialize<'a>>(json: &'a [u8]) -> Result<T, Rejection> {
    serde_json::from_slice(if json.is_empty() { b"{}" } else { json }).map_err(|error| {
        // The error may quote a long argument, and the host limits the length of a message.
        Rejection::invalid_argument(format!("invalid argument: {:.500}", error.to_string()))
    })
}

/// Serialises a call's result.
pub fn respond(result: &impl Serialize) -> Result<Vec<u8>, Rejection> {
    Ok(serde_json::to_vec(result)?)
}

/// Prepares stored JSON for a result. Its numbers and the order of its fields are kept, and it is
/// put on one line. Returns `None` if it is not JSON.
pub fn embed(json: &[u8]) -> Option<Box<RawValue>> {
    let value: &RawValue = serde_json::from_slice(json).ok()?;
    if json.contains(&b'\n') || json.contains(&b'\r') {
        // In valid JSON, a line break can only be white space.
        RawValue::from_string(value.get().replace(['\n', '\r'], "")).ok()
    } else {
        Some(value.to_owned())
    }
}

/// Formats milliseconds since 1970 as in RFC 3339. The texts sort in the same order as the times.
pub fn timestamp(time_ms: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_millis(time_ms.min(LAST_TIME_MS));
    humantime::format_rfc3339_millis(time).to_string()
}

/// A key or a value in a result: a string if it is text, and otherwise `{"base64":"…"}`. Either is
/// at most about twice as long as the bytes.
#[derive(Clone, Copy)]
pub struct Bytes<'a>(pub &'a [u8]);

impl Serialize for Bytes<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let is_binary = |byte: &u8| *byte < b' ' && !matches!(byte, b'\t' | b'\n' | b'\r');
        match str::from_utf8(self.0) {
            Ok(text) if !self.0.iter().any(is_binary) => serializer.serialize_str(text),
            _ => {
                let mut object = serializer.serialize_map(Some(1))?;
                object.serialize_entry("base64", &BASE64_STANDARD.encode(self.0))?;
                object.end()
            }
        }
    }
}

/// Reads what [`Bytes`] wrote.
pub struct OwnedBytes(pub Vec<u8>);

impl<'de> Deserialize<'de> for OwnedBytes {
    fn deserialize<D: Deserializer<'de>>(parser: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum Form {
            Text(String),
            Binary { base64: String },
        }
        match Form::deserialize(parser)? {
            Form::Text(text) => Ok(OwnedBytes(text.into_bytes())),
            Form::Binary { base64 } => {
                BASE64_STANDARD.decode(base64).map(OwnedBytes).map_err(de::Error::custom)
            }
        }
    }
}

/// A time in an argument, in the form that [`timestamp`] gives it.
pub struct Time(pub String);

impl<'de> Deserialize<'de> for Time {
    fn deserialize<D: Deserializer<'de>>(parser: D) -> Result<Self, D::Error> {
        let text = String::deserialize(parser)?;
        let expected = &"a time in UTC, such as \"2026-03-01T09:00:00Z\"";
        let time = humantime::parse_rfc3339(&text)
            .map_err(|_| de::Error::invalid_value(de::Unexpected::Str(&text), expected))?;
        Ok(Time(humantime::format_rfc3339_millis(time).to_string()))
    }
}
