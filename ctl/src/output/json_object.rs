//! Writes JSON as Go does, with an object's fields in the order in which they are added.

use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// A JSON object builder.
pub struct Object(String);

impl Object {
    pub fn new() -> Self {
        Self(String::from("{"))
    }

    /// Adds a field whose value is already JSON, such as a number.
    pub fn raw(mut self, name: &str, json: impl std::fmt::Display) -> Self {
        if self.0.len() > 1 {
            self.0.push(',');
        }
        _ = write!(self.0, "\"{name}\":{json}");
        self
    }

    pub fn quoted(self, name: &str, text: &str) -> Self {
        self.raw(name, string(text.as_bytes()))
    }

    pub fn end(self) -> String {
        self.0 + "}"
    }
}

pub fn array(items: Vec<String>) -> String {
    format!("[{}]", items.join(","))
}

pub(super) fn base64(bytes: &[u8]) -> String {
    format!("\"{}\"", STANDARD.encode(bytes))
}

/// Encodes a string. Like Go, escapes HTML characters.
pub fn string(bytes: &[u8]) -> String {
    let mut json = String::from("\"");
    for c in String::from_utf8_lossy(bytes).chars() {
        _ = match c {
            '"' => json.write_str("\\\""),
            '\\' => json.write_str("\\\\"),
            '\n' => json.write_str("\\n"),
            '\r' => json.write_str("\\r"),
            '\t' => json.write_str("\\t"),
            '\u{8}' => json.write_str("\\b"),
            '\u{c}' => json.write_str("\\f"),
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' | ..' ' => {
                write!(json, "\\u{:04x}", u32::from(c))
            }
            c => json.write_char(c),
        };
    }
    json + "\""
}
