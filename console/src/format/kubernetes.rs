//! Reads the type and metadata of an object in Kubernetes' protobuf encoding: a magic number, then
//! a `runtime.Unknown` that wraps the object. The rest would need the schema of each kind.
//!
//! Field numbers are those of k8s.io/apimachinery, in pkg/runtime and pkg/apis/meta/v1.

use std::collections::BTreeMap;

use instar_config::limits;
use prost::Message;
use serde::{Serialize, Serializer};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

const MAGIC: &[u8] = b"k8s\0";

/// Returns the object's `apiVersion`, `kind` and `metadata` as JSON, or `None` if the value is not
/// such an object.
pub(super) fn summary(value: &[u8]) -> Option<String> {
    let Unknown { type_meta, raw } = Unknown::decode(value.strip_prefix(MAGIC)?).ok()?;
    let TypeMeta { api_version, kind } = type_meta.filter(|it| !it.kind.is_empty())?;
    // A few kinds have something else in the first field.
    let metadata = Object::decode(&raw[..])
        .ok()
        .and_then(|object| object.metadata)
        .filter(|metadata| metadata.len() <= limits::CONSOLE_KUBERNETES_METADATA_BYTES)
        .and_then(|metadata| ObjectMeta::decode(&metadata[..]).ok());
    serde_json::to_string(&Summary { api_version, kind, metadata }).ok()
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Summary {
    api_version: String,
    kind: String,
    #[serde(skip_serializing_if = "is_default")]
    metadata: Option<ObjectMeta>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Kubernetes encodes an unset time as an empty message.
fn is_unset(time: &Option<Time>) -> bool {
    time.as_ref().is_none_or(is_default)
}

#[derive(Message)]
struct Unknown {
    #[prost(message, optional, tag = "1")]
    type_meta: Option<TypeMeta>,
    #[prost(bytes = "vec", tag = "2")]
    raw: Vec<u8>,
}

#[derive(Message)]
struct TypeMeta {
    #[prost(string, tag = "1")]
    api_version: String,
    #[prost(string, tag = "2")]
    kind: String,
}

#[derive(Message)]
struct Object {
    #[prost(bytes = "vec", optional, tag = "1")]
    metadata: Option<Vec<u8>>,
}

#[derive(PartialEq, Message, Serialize)]
#[serde(rename_all = "camelCase")]
struct ObjectMeta {
    #[prost(string, tag = "1")]
    #[serde(skip_serializing_if = "is_default")]
    name: String,
    #[prost(string, tag = "2")]
    #[serde(skip_serializing_if = "is_default")]
    generate_name: String,
    #[prost(string, tag = "3")]
    #[serde(skip_serializing_if = "is_default")]
    namespace: String,
    #[prost(string, tag = "5")]
    #[serde(skip_serializing_if = "is_default")]
    uid: String,
    #[prost(int64, tag = "7")]
    #[serde(skip_serializing_if = "is_default")]
    generation: i64,
    #[prost(message, optional, tag = "8")]
    #[serde(skip_serializing_if = "is_unset")]
    creation_timestamp: Option<Time>,
    #[prost(message, optional, tag = "9")]
    #[serde(skip_serializing_if = "is_unset")]
    deletion_timestamp: Option<Time>,
    #[prost(btree_map = "string, string", tag = "11")]
    #[serde(skip_serializing_if = "is_default")]
    labels: BTreeMap<String, String>,
    #[prost(btree_map = "string, string", tag = "12")]
    #[serde(skip_serializing_if = "is_default")]
    annotations: BTreeMap<String, String>,
    #[prost(message, repeated, tag = "13")]
    #[serde(skip_serializing_if = "is_default")]
    owner_references: Vec<OwnerReference>,
    #[prost(string, repeated, tag = "14")]
    #[serde(skip_serializing_if = "is_default")]
    finalizers: Vec<String>,
}

#[derive(PartialEq, Message, Serialize)]
#[serde(rename_all = "camelCase")]
struct OwnerReference {
    #[prost(string, tag = "5")]
    api_version: String,
    #[prost(string, tag = "1")]
    kind: String,
    #[prost(string, tag = "3")]
    name: String,
    #[prost(string, tag = "4")]
    uid: String,
    #[prost(bool, optional, tag = "6")]
    #[serde(skip_serializing_if = "is_default")]
    controller: Option<bool>,
    #[prost(bool, optional, tag = "7")]
    #[serde(skip_serializing_if = "is_default")]
    block_owner_deletion: Option<bool>,
}

#[derive(PartialEq, Message)]
struct Time {
    #[prost(int64, tag = "1")]
    seconds: i64,
}

impl Serialize for Time {
    /// RFC 3339, or the number of seconds if that cannot represent the year.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let time = OffsetDateTime::from_unix_timestamp(self.seconds).ok();
        match time.and_then(|time| time.format(&Rfc3339).ok()) {
            Some(text) => serializer.serialize_str(&text),
            None => serializer.serialize_i64(self.seconds),
        }
    }
}
