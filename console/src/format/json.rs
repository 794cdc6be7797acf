//! Reads and writes JSON, changing nothing but white space. serde_json validates the text, so this
//! module only has to find where tokens end.

use serde::de::IgnoredAny;

use super::node::{Node, Output};
use crate::limits;

pub(super) fn is_valid(text: &str) -> bool {
    serde_json::from_str::<IgnoredAny>(text).is_ok()
}

/// Reads valid JSON. Returns `None` if it is too deep or has too many values.
pub(super) fn read(text: &str) -> Option<Node<'_>> {
    let mut reader = Reader { rest: text, nodes_left: limits::CONSOLE_FORMAT_NODES };
    let first = reader.token()?;
    reader.node(first, limits::CONSOLE_FORMAT_DEPTH)
}

struct Reader<'a> {
    rest: &'a str,
    nodes_left: usize,
}

impl<'a> Reader<'a> {
    /// The next bracket or scalar. In valid JSON, commas and colons carry no information.
    fn token(&mut self) -> Option<&'a str> {
        let is_separator = |it: char| it.is_ascii_whitespace() || it == ',' || it == ':';
        let text = self.rest.trim_start_matches(is_separator);
        let length = match text.as_bytes() {
            [] => return None,
            [b'[' | b']' | b'{' | b'}', ..] => 1,
            [b'"', string @ ..] => {
                let mut is_escaped = false;
                let is_end = |byte: &u8| {
                    let was_escaped = is_escaped;
                    is_escaped = !was_escaped && *byte == b'\\';
                    !was_escaped && *byte == b'"'
                };
                string.iter().position(is_end)? + 2
            }
            _ => text.find(|it| is_separator(it) || it == ']' || it == '}').unwrap_or(text.len()),
        };
        let (token, rest) = text.split_at_checked(length)?;
        self.rest = rest;
        Some(token)
    }

    /// Reads the value that starts with the token `first`.
    fn node(&mut self, first: &'a str, depth_left: usize) -> Option<Node<'a>> {
        self.nodes_left = self.nodes_left.checked_sub(1)?;
        match first {
            "[" => {
                let mut items = Vec::new();
                let depth_left = depth_left.checked_sub(1)?;
                loop {
                    match self.token()? {
                        "]" => return Some(Node::List(items)),
                        first => items.push(self.node(first, depth_left)?),
                    }
                }
            }
            "{" => {
                let mut entries = Vec::new();
                let depth_left = depth_left.checked_sub(1)?;
                loop {
                    let key = self.token()?;
                    if key == "}" {
                        return Some(Node::Map(entries));
                    }
                    let first = self.token()?;
                    entries.push((key.into(), self.node(first, depth_left)?));
                }
            }
            scalar => Some(Node::Scalar(scalar.into())),
        }
    }
}

/// Indents by two spaces. Returns `None` if the result is too large.
pub(super) fn write(node: &Node<'_>) -> Option<String> {
    let mut output = Output::default();
    write_node(node, 0, &mut output)?;
    Some(output.into_text())
}

fn write_node(node: &Node<'_>, depth: usize, output: &mut Output) -> Option<()> {
    match node {
        Node::Scalar(token) => output.push(token),
        Node::List(items) => {
            write_children(["[", "]"], items.iter().map(|item| (None, item)), depth, output)
        }
        Node::Map(entries) => {
            let entries = entries.iter().map(|(key, value)| (Some(key.as_ref()), value));
            write_children(["{", "}"], entries, depth, output)
        }
    }
}

fn write_children<'a>(
    [open, close]: [&str; 2],
    children: impl ExactSizeIterator<Item = (Option<&'a str>, &'a Node<'a>)>,
    depth: usize,
    output: &mut Output,
) -> Option<()> {
    let count = children.len();
    output.push(open)?;
    for (index, (key, child)) in children.enumerate() {
        output.new_line(depth + 1)?;
        if let Some(key) = key {
            output.push(key)?;
            output.push(": ")?;
        }
        write_node(child, depth + 1, output)?;
        if index + 1 < count { output.push(",") } else { output.new_line(depth) }?;
    }
    output.push(close)
}
