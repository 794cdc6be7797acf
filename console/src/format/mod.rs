//! Recognises the format of a value, and renders structured values as indented JSON and as YAML.
//!
//! ```text
//! JSON ─────────────────┐          ┌─> json::write
//! Kubernetes ───────────┼─> Node ──┤
//! YAML ─────────────────┘          └─> yaml::write
//! ```
//!
//! A rendering that would exceed a limit is left out, and the page shows the value as it is.

mod json;
mod kubernetes;
mod node;
#[cfg(test)]
mod tests;
mod yaml;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Response;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::message::{self, Body};

#[derive(Deserialize)]
struct Request {
    /// In base64. The gateway's JSON omits an empty value.
    #[serde(default)]
    value: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Kind {
    Json,
    Yaml,
    Kubernetes,
    Text,
    Binary,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
struct Formatted {
    kind: Kind,
    #[serde(skip_serializing_if = "Option::is_none")]
    json: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    yaml: Option<String>,
}

pub(crate) fn respond(request: &[u8]) -> Result<Response<Body>, Error> {
    let Request { value } = serde_json::from_slice(request).map_err(Error::invalid)?;
    message::json(&format(&STANDARD.decode(value).map_err(Error::invalid)?))
}

fn format(value: &[u8]) -> Formatted {
    let plain = |kind| Formatted { kind, json: None, yaml: None };
    let Some(inflated) = instar_kubernetes::decompressed(value) else { return plain(Kind::Binary) };
    if let Some(object) = kubernetes::read(&inflated) {
        return rendered(Kind::Kubernetes, Some(object));
    }
    // A compressed custom resource is JSON, but cannot be edited as that.
    if let std::borrow::Cow::Owned(inflated) = &inflated {
        return rendered(Kind::Kubernetes, str::from_utf8(inflated).ok().and_then(json::read));
    }
    let Ok(text) = std::str::from_utf8(value) else { return plain(Kind::Binary) };
    if json::is_valid(text) {
        return rendered(Kind::Json, json::read(text));
    }
    if text.contains(|it: char| it.is_control() && !matches!(it, '\t' | '\n' | '\r')) {
        return plain(Kind::Binary);
    }
    let json = match yaml::read_collections(text).as_deref() {
        None | Some([]) => return plain(Kind::Text),
        Some([document]) => json::write(document),
        // JSON has no form for several documents.
        Some(_) => None,
    };
    Formatted { kind: Kind::Yaml, json, yaml: Some(text.to_owned()) }
}

fn rendered(kind: Kind, node: Option<node::Node<'_>>) -> Formatted {
    let json = node.as_ref().and_then(json::write);
    let yaml = node.as_ref().and_then(yaml::write);
    Formatted { kind, json, yaml }
}
