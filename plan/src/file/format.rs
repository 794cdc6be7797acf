//! The JSON objects in a key file: those of an export, the output of `etcdctl get -w json`, and its elements.
//!
//! ```text
//! {"export":"begin","prefix":"/app/"}
//! {"key":"/app/name","value":"text"}
//! {"key_base64":"L2FwcC//","value_base64":"/w==","leased":true}
//! {"export":"end"}
//! ```
//!
//! A file has no revision, time or lease ID, so that the same data always gives the same file. The
//! last line has no count or checksum, so that users can edit the lines before it.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use proto::mvccpb::KeyValue;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

pub const END_LINE: &str = "{\"export\":\"end\"}\n";

pub fn begin_line(prefix: &[u8]) -> String {
    format!("{{\"export\":\"begin\",{}}}\n", field("prefix", prefix))
}

pub fn key_line(pair: &KeyValue) -> String {
    let leased = if pair.lease == 0 { "" } else { ",\"leased\":true" };
    format!("{{{},{}{leased}}}\n", field("key", &pair.key), field("value", &pair.value))
}

/// A field of an object: as text if it is UTF-8, and otherwise in base64.
pub fn field(name: &str, bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) => format!("\"{name}\":{}", Value::from(text)),
        Err(_) => format!("\"{name}_base64\":\"{}\"", STANDARD.encode(bytes)),
    }
}

/// The bytes of the field `name`, which has either form.
pub(super) fn bytes_of(
    name: &str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Bytes, String> {
    match (text, base64) {
        (Some(text), None) => Ok(text.into()),
        (None, Some(base64)) => decode(&format!("{name}_base64"), &base64),
        (Some(_), Some(_)) => Err(format!("it has both \"{name}\" and \"{name}_base64\"")),
        (None, None) => Err(format!("it has neither \"{name}\" nor \"{name}_base64\"")),
    }
}

pub(super) fn decode(name: &str, base64: &str) -> Result<Bytes, String> {
    let decoded = STANDARD.decode(base64);
    decoded.map(Bytes::from).map_err(|error| format!("\"{name}\" is not base64: {error}"))
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Marker {
    Begin,
    End,
}

/// The fields of every kind of object. An unknown one may be a misspelt `leased`.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Object {
    pub key: Option<String>,
    pub key_base64: Option<String>,
    pub value: Option<String>,
    pub value_base64: Option<String>,
    pub leased: Option<bool>,

    pub export: Option<Marker>,
    pub prefix: Option<String>,
    pub prefix_base64: Option<String>,

    pub header: Option<IgnoredAny>,
    pub kvs: Option<Vec<Object>>,
    pub more: Option<bool>,
    #[serde(rename = "count")]
    _count: Option<IgnoredAny>,

    #[serde(skip)]
    pub elements: Option<Vec<Object>>,

    /// The key's lease ID. It is a raw JSON value, because jq may have rounded the ID, and the JSON gateway
    /// quotes it. etcdctl omits the field for a key without a lease.
    pub lease: Option<Value>,
    create_revision: Option<IgnoredAny>,
    mod_revision: Option<IgnoredAny>,
    version: Option<IgnoredAny>,
}

impl Object {
    pub fn of_array(elements: Vec<Object>) -> Self {
        Self { elements: Some(elements), ..Self::default() }
    }

    /// Whether it is an element of `kvs`, whose `key` and `value` are in base64.
    pub fn is_element(&self) -> bool {
        self.lease.is_some()
            || self.create_revision.or(self.mod_revision).or(self.version).is_some()
    }
}
