//! The summary of a Kubernetes object in an audit record. It omits annotations, because
//! `kubectl apply` copies the whole object into an annotation, and the object may be a Secret.

use std::collections::BTreeMap;

use common::Budget;
use common::kubernetes::{self, Unreadable};
use instar_sdk::Rejection;
use serde::{Deserialize, Serialize};

/// The JSON of one summary, and of those of one request.
const OBJECT_BYTES: usize = 4_096;
const REQUEST_OBJECT_BYTES: usize = 256 << 10;

#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Summary {
    api_version: String,
    pub kind: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    pub name: String,
    uid: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    deletion_timestamp: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty", skip_deserializing)]
    labels: BTreeMap<String, String>,
}

/// The fields that a value adds to its record.
#[derive(Default)]
pub struct Described {
    pub object: Option<Summary>,
    pub unreadable: Option<Unreadable>,
    pub is_truncated: bool,
}

/// The bytes and fuel that are left for summarising the objects of one request.
pub struct Objects {
    bytes: usize,
    fuel: Budget,
}

impl Objects {
    pub fn new() -> Objects {
        Objects { bytes: REQUEST_OBJECT_BYTES, fuel: Budget::start() }
    }

    pub fn describe(&mut self, value: &[u8]) -> Result<Described, Rejection> {
        let left_out = Described { is_truncated: true, ..Described::default() };
        if self.fuel.is_used() {
            return Ok(left_out);
        }
        let kubernetes::Object { api_version, kind, metadata } =
            match kubernetes::Object::read(value) {
                Ok(object) => object,
                Err(why) => return Ok(Described { unreadable: Some(why), ..Described::default() }),
            };
        let kubernetes::Metadata { namespace, name, uid, deletion_timestamp, labels, .. } =
            metadata;
        let mut summary =
            Summary { api_version, kind, namespace, name, uid, deletion_timestamp, labels };
        for is_truncated in [false, true] {
            let bytes = serde_json::to_vec(&summary)?.len();
            if bytes <= OBJECT_BYTES.min(self.bytes) {
                self.bytes -= bytes;
                return Ok(Described { object: Some(summary), unreadable: None, is_truncated });
            }
            summary.labels.clear();
        }
        Ok(left_out)
    }
}
