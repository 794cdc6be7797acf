//! A document tree that keeps what `serde_json::Value` loses: the order of keys, duplicate keys,
//! and the spelling of numbers and strings. A user who edits a formatted value must not change
//! anything else by saving it.

use std::borrow::Cow;

use crate::limits;

/// Scalars and keys are JSON tokens, so strings have their quotes and escapes.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Node<'a> {
    Scalar(Cow<'a, str>),
    List(Vec<Node<'a>>),
    Map(Vec<(Cow<'a, str>, Node<'a>)>),
}

/// A rendering in progress. Indentation can make it many times larger than the value.
#[derive(Default)]
pub(super) struct Output(String);

impl Output {
    /// Returns `None` if the rendering would be too large.
    pub(super) fn push(&mut self, text: &str) -> Option<()> {
        if self.0.len() + text.len() > limits::CONSOLE_FORMAT_OUTPUT_BYTES {
            return None;
        }
        self.0.push_str(text);
        Some(())
    }

    /// Starts a line that is indented by `depth` levels.
    pub(super) fn new_line(&mut self, depth: usize) -> Option<()> {
        self.push("\n")?;
        (0..depth).try_for_each(|_| self.push("  "))
    }

    pub(super) fn into_text(self) -> String {
        self.0
    }
}
