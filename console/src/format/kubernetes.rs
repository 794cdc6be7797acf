//! Converts an object in Kubernetes' protobuf encoding to a document tree, to be shown like JSON.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use instar_kubernetes::{Object, Value};
use jiff::Timestamp;

use super::node::Node;
use crate::limits;

/// Returns `None` if the value is not such an object.
pub(super) fn read(value: &[u8]) -> Option<Node<'static>> {
    if value.len() > limits::CONSOLE_KUBERNETES_BYTES {
        return None;
    }
    let object = Object::read(value)?;
    let mut shown = vec![
        (quoted("apiVersion"), string(object.api_version)),
        (quoted("kind"), string(object.kind)),
    ];
    // Each level of messages can add a list.
    match node(&object.fields(limits::CONSOLE_FORMAT_DEPTH / 2 - 2)) {
        Node::Map(fields) => shown.extend(fields),
        malformed => shown.push((quoted("raw"), malformed)),
    }
    Some(Node::Map(shown))
}

fn node(value: &Value<'_>) -> Node<'static> {
    match value {
        Value::Flag(flag) => Node::Scalar(flag.to_string().into()),
        Value::Number(number) => Node::Scalar(number.to_string().into()),
        Value::Time(seconds) => time(*seconds).unwrap_or_else(|| node(&Value::Number(*seconds))),
        Value::Text(text) => string(text),
        Value::Bytes(bytes) => string(&STANDARD.encode(bytes)),
        Value::List(items) => Node::List(items.iter().map(node).collect()),
        Value::Map(fields) => {
            Node::Map(fields.iter().map(|(name, value)| (quoted(name), node(value))).collect())
        }
    }
}

fn time(seconds: i64) -> Option<Node<'static>> {
    Some(string(&Timestamp::from_second(seconds).ok()?.to_string()))
}

fn quoted(text: &str) -> Cow<'static, str> {
    serde_json::Value::from(text).to_string().into()
}

fn string(text: &str) -> Node<'static> {
    Node::Scalar(quoted(text))
}
