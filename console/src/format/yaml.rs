//! Reads YAML with serde-saphyr, and writes it in block style.
//!
//! The writer is not serde-saphyr's, because serde cannot pass on a number as it is spelt: `1.10`
//! would become `1.1`, and long integers would be rounded. It quotes any string that a reader of
//! YAML 1.1 or 1.2 might take for something else.

use std::fmt;

use serde::de::{self, Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;
use serde_saphyr::NonFiniteFloatPolicy;

use super::node::{Node, Output};
use crate::limits;

/// Words that YAML 1.1 reads as booleans or null, and that some readers take for numbers.
const RESERVED: [&str; 12] =
    ["true", "false", "null", "yes", "no", "on", "off", "y", "n", "inf", "infinity", "nan"];
/// YAML requires the indicator `?` before a longer key.
const IMPLICIT_KEY_BYTES: usize = 1_000;

/// Returns the documents in a text, if it is YAML and all of them are mappings or sequences. Almost
/// any text is a valid scalar.
pub(super) fn read_collections(text: &str) -> Option<Vec<Node<'static>>> {
    if text.len() > limits::CONSOLE_YAML_BYTES {
        return None;
    }
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! {
            max_depth: limits::CONSOLE_FORMAT_DEPTH,
            // These include what aliases expand to.
            max_nodes: limits::CONSOLE_YAML_NODES,
            max_total_scalar_bytes: limits::CONSOLE_FORMAT_OUTPUT_BYTES,
        },
        strict_booleans: true,
        non_finite_float_policy: NonFiniteFloatPolicy::AsString,
        with_snippet: false,
    };
    let all: Vec<Node<'_>> = serde_saphyr::from_str_multiple_with_options(text, options).ok()?;
    all.iter().all(|document| !matches!(document, Node::Scalar(_))).then_some(all)
}

impl<'de> Deserialize<'de> for Node<'static> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(NodeVisitor)
    }
}

struct NodeVisitor;

fn scalar<E>(value: impl Into<Value>) -> Result<Node<'static>, E> {
    Ok(Node::Scalar(value.into().to_string().into()))
}

impl<'de> Visitor<'de> for NodeVisitor {
    type Value = Node<'static>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a value that JSON can represent")
    }

    fn visit_unit<E>(self) -> Result<Self::Value, E> {
        scalar(())
    }

    fn visit_none<E>(self) -> Result<Self::Value, E> {
        scalar(())
    }

    fn visit_bool<E>(self, value: bool) -> Result<Self::Value, E> {
        scalar(value)
    }

    fn visit_i64<E>(self, value: i64) -> Result<Self::Value, E> {
        scalar(value)
    }

    fn visit_u64<E>(self, value: u64) -> Result<Self::Value, E> {
        scalar(value)
    }

    fn visit_f64<E>(self, value: f64) -> Result<Self::Value, E> {
        scalar(value)
    }

    fn visit_str<E>(self, value: &str) -> Result<Self::Value, E> {
        scalar(value)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self::Value, A::Error> {
        let items = std::iter::from_fn(|| items.next_element().transpose());
        Ok(Node::List(items.collect::<Result<_, _>>()?))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut entries = Vec::new();
        while let Some((key, value)) = map.next_entry()? {
            let key = match key {
                Node::Scalar(key) if key.starts_with('"') => key,
                Node::Scalar(key) => format!("\"{key}\"").into(),
                _ => return Err(de::Error::custom("a key is a collection")),
            };
            entries.push((key, value));
        }
        Ok(Node::Map(entries))
    }
}

/// Returns `None` if the result is too large, or a string has an unpaired surrogate, which YAML
/// cannot represent.
pub(super) fn write(node: &Node<'_>) -> Option<String> {
    let mut output = Output::default();
    write_node(node, 0, &mut output)?;
    output.push("\n")?;
    Some(output.into_text())
}

/// Writes a node from the current position. Its further lines are indented by `depth` levels.
fn write_node(node: &Node<'_>, depth: usize, output: &mut Output) -> Option<()> {
    match node {
        Node::Scalar(token) if token.starts_with('"') => {
            let text: String = serde_json::from_str(token).ok()?;
            if depth > 0 && suits_block(&text) {
                write_block(&text, depth, output)
            } else {
                output.push(&one_line(text))
            }
        }
        Node::Scalar(token) => output.push(token),
        Node::List(items) if items.is_empty() => output.push("[]"),
        Node::Map(entries) if entries.is_empty() => output.push("{}"),
        Node::List(items) => items.iter().enumerate().try_for_each(|(index, item)| {
            if index > 0 {
                output.new_line(depth)?;
            }
            output.push("- ")?;
            write_node(item, depth + 1, output)
        }),
        Node::Map(entries) => entries.iter().enumerate().try_for_each(|(index, (key, value))| {
            if index > 0 {
                output.new_line(depth)?;
            }
            write_entry(key, value, depth, output)
        }),
    }
}

fn write_entry(key: &str, value: &Node<'_>, depth: usize, output: &mut Output) -> Option<()> {
    let key = one_line(serde_json::from_str(key).ok()?);
    if key.len() > IMPLICIT_KEY_BYTES {
        output.push("? ")?;
        output.push(&key)?;
        output.new_line(depth)?;
    } else {
        output.push(&key)?;
    }
    output.push(":")?;
    match value {
        Node::List(items) if !items.is_empty() => output.new_line(depth + 1),
        Node::Map(entries) if !entries.is_empty() => output.new_line(depth + 1),
        _ => output.push(" "),
    }?;
    write_node(value, depth + 1, output)
}

/// Whether YAML allows a character without an escape, and does not take it for a line break.
fn is_printable(character: char) -> bool {
    !character.is_control()
        && !matches!(character, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}

/// Whether a text has several lines, and a literal block without further indicators preserves it.
fn suits_block(text: &str) -> bool {
    let body = text.strip_suffix('\n').unwrap_or(text);
    body.contains('\n')
        && body.trim() == body
        && body.chars().all(|it| it == '\n' || is_printable(it))
}

fn write_block(text: &str, depth: usize, output: &mut Output) -> Option<()> {
    output.push(if text.ends_with('\n') { "|" } else { "|-" })?;
    text.lines().try_for_each(|line| {
        output.new_line(if line.is_empty() { 0 } else { depth })?;
        output.push(line)
    })
}

/// A plain scalar if that is unambiguous, and otherwise a double-quoted one.
fn one_line(text: String) -> String {
    let is_plain = text.starts_with(|it: char| it.is_alphabetic() || it == '/')
        && text.chars().all(|it| it.is_alphanumeric() || " _-./:@=+,()".contains(it))
        && !text.ends_with([' ', ':'])
        && !text.contains(": ")
        && !RESERVED.iter().any(|word| word.eq_ignore_ascii_case(&text));
    if is_plain {
        return text;
    }
    let mut quoted = String::from('"');
    for character in text.chars() {
        match character {
            '"' | '\\' | '\n' | '\r' | '\t' => quoted.extend(character.escape_default()),
            _ if is_printable(character) => quoted.push(character),
            _ => quoted.push_str(&format!("\\u{:04x}", u32::from(character))),
        }
    }
    quoted + "\""
}
