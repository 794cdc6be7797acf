//! The kind and metadata of a Kubernetes object, in one form for protobuf and for JSON.
//!
//! All other fields are left out in both encodings. The protobuf decoder knows only a few of them,
//! so a rule that tested for such a field would pass where it should fail.

mod protobuf;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

use instar_kubernetes::MAGIC;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

use crate::config::{Scalar, keyword, scalar};

/// The names of the fields of [`Object`] and of [`Metadata`].
pub const FIELDS: [&str; 3] = ["apiVersion", "kind", "metadata"];
pub const METADATA_FIELDS: [&str; 11] = [
    "name",
    "generateName",
    "namespace",
    "uid",
    "generation",
    "creationTimestamp",
    "deletionTimestamp",
    "labels",
    "annotations",
    "ownerReferences",
    "finalizers",
];
/// The first bytes of a value that the API server encrypted.
const ENCRYPTED: &[u8] = b"k8s:enc:";

/// The setting `format`: how a module reads values.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Format {
    #[default]
    Plain,
    Kubernetes,
}

impl Scalar for Format {
    const EXPECTED: &'static str = "`plain` or `kubernetes`";

    fn parse(text: &str) -> Result<Self, Option<&'static str>> {
        keyword(text, &[("plain", Format::Plain), ("kubernetes", Format::Kubernetes)])
    }
}

impl<'de> Deserialize<'de> for Format {
    fn deserialize<D: Deserializer<'de>>(parser: D) -> Result<Self, D::Error> {
        scalar(parser)
    }
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Object {
    pub api_version: String,
    pub kind: String,
    pub metadata: Metadata,
}

/// All fields but the times always exist, so that an expression need not test for them.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Metadata {
    pub name: String,
    generate_name: String,
    pub namespace: String,
    pub uid: String,
    generation: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    creation_timestamp: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deletion_timestamp: Option<String>,
    #[serde(deserialize_with = "null_as_empty")]
    pub labels: BTreeMap<String, String>,
    #[serde(deserialize_with = "null_as_empty")]
    annotations: BTreeMap<String, String>,
    #[serde(deserialize_with = "null_as_empty")]
    owner_references: Vec<Owner>,
    #[serde(deserialize_with = "null_as_empty")]
    finalizers: Vec<String>,
}

/// Go writes an unset map or list as `null`.
fn null_as_empty<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    parser: D,
) -> Result<T, D::Error> {
    Ok(Option::deserialize(parser)?.unwrap_or_default())
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
struct Owner {
    api_version: String,
    kind: String,
    name: String,
    uid: String,
    controller: bool,
    block_owner_deletion: bool,
}

/// Why a value's kind and metadata cannot be read. The message never quotes the value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Unreadable {
    Encrypted,
    Malformed,
}

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Unreadable::Encrypted => "encrypted by the API server",
            Unreadable::Malformed => "not a Kubernetes object in protobuf or JSON",
        })
    }
}

impl Object {
    pub fn read(value: &[u8]) -> Result<Object, Unreadable> {
        if value.starts_with(ENCRYPTED) {
            return Err(Unreadable::Encrypted);
        }
        let value = &*instar_kubernetes::decompressed(value).ok_or(Unreadable::Malformed)?;
        let object = if value.starts_with(MAGIC) { protobuf::read(value) } else { json(value) };
        object.ok_or(Unreadable::Malformed)
    }

    /// Whether the object's deletion has begun. A deletion cannot be cancelled.
    pub fn is_terminating(&self) -> bool {
        self.metadata.deletion_timestamp.is_some()
    }

    /// The kind and metadata of a value, as a JSON document.
    pub fn read_as_json(value: &[u8]) -> Result<Vec<u8>, Unreadable> {
        serde_json::to_vec(&Object::read(value)?).map_err(|_| Unreadable::Malformed)
    }
}

/// Serde would also take an array for a struct.
fn json<'a, T: Deserialize<'a>>(value: &'a [u8]) -> Option<T> {
    if !value.trim_ascii_start().starts_with(b"{") {
        return None;
    }
    serde_json::from_str(str::from_utf8(value).ok()?).ok()
}

/// The size of an object without `status` and `metadata.managedFields`, which Kubernetes maintains.
pub fn declared_bytes(value: &[u8]) -> Option<usize> {
    type Fields<'a> = BTreeMap<String, &'a RawValue>;
    let sum = |fields: &Fields<'_>, except: &[&str]| -> usize {
        let kept = fields.iter().filter(|(name, _)| !except.contains(&name.as_str()));
        kept.map(|(name, value)| name.len() + value.get().len()).sum()
    };
    let value = &*instar_kubernetes::decompressed(value)?;
    if value.starts_with(MAGIC) {
        return instar_kubernetes::Object::read(value)?.declared_bytes();
    }
    let object: Fields<'_> = json(value)?;
    let metadata = json(object.get("metadata")?.get().as_bytes())?;
    // A number takes no room in protobuf's sum either.
    Some(sum(&object, &["metadata", "status"]) + sum(&metadata, &["managedFields", "generation"]))
}
