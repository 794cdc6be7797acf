//! Compares two texts by line, and marks the words that differ within changed lines.
//!
//! A diff is always correct. After its deadline, or for very large changes, it is less precise.

use std::time::{Duration, Instant};

use http::Response;
use serde::{Deserialize, Serialize};
use similar::{ChangeTag, DiffOp, InlineChange, TextDiff};

use crate::error::Error;
use crate::limits;
use crate::message::{self, Body};

const CONTEXT_LINES: usize = 3;

#[derive(Deserialize)]
struct Texts {
    old: String,
    new: String,
}

#[derive(Serialize)]
struct Hunks<'a> {
    hunks: Vec<Vec<Line<'a>>>,
}

#[derive(Serialize)]
struct Line<'a> {
    op: &'static str,
    /// Line numbers, from 1.
    old: Option<usize>,
    new: Option<usize>,
    /// The text, without its final newline.
    parts: Vec<Part<'a>>,
}

#[derive(Serialize)]
struct Part<'a> {
    text: &'a str,
    changed: bool,
}

pub(crate) fn respond(request: &[u8]) -> Result<Response<Body>, Error> {
    respond_within(request, limits::CONSOLE_DIFF_TIMEOUT)
}

pub(crate) fn respond_within(request: &[u8], timeout: Duration) -> Result<Response<Body>, Error> {
    let texts: Texts = serde_json::from_slice(request).map_err(Error::invalid)?;
    let (old, new) = (lines(&texts.old)?, lines(&texts.new)?);
    let deadline = Instant::now() + timeout;
    let diff = TextDiff::configure().deadline(deadline).diff_slices(&old, &new);
    let mut inline_bytes_left = limits::CONSOLE_DIFF_INLINE_BYTES;
    let mut changes = |op: &DiffOp| -> Vec<Line<'_>> {
        let bytes = old[op.old_range()].iter().chain(&new[op.new_range()]).map(|it| it.len()).sum();
        match op {
            DiffOp::Replace { .. } if inline_bytes_left >= bytes && Instant::now() < deadline => {
                inline_bytes_left -= bytes;
                diff.iter_inline_changes_deadline(op, Some(deadline)).map(line).collect()
            }
            _ => diff.iter_changes(op).map(|change| line(change.into())).collect(),
        }
    };
    let groups = diff.grouped_ops(CONTEXT_LINES);
    let hunks = groups.iter().map(|ops| ops.iter().flat_map(&mut changes).collect());
    message::json(&Hunks { hunks: hunks.collect() })
}

/// Splits at line feeds only, so that line numbers match those of an editor on the page.
fn lines(text: &str) -> Result<Vec<&str>, Error> {
    let max = limits::CONSOLE_DIFF_LINES;
    let lines: Vec<&str> = text.split_inclusive('\n').take(max + 1).collect();
    if lines.len() > max { Err(Error::TooLarge(max, "lines")) } else { Ok(lines) }
}

fn line(change: InlineChange<'_, str>) -> Line<'_> {
    let parts = change
        .values()
        .iter()
        .map(|&(changed, text)| Part { text: text.strip_suffix('\n').unwrap_or(text), changed });
    Line {
        op: match change.tag() {
            ChangeTag::Equal => "equal",
            ChangeTag::Delete => "delete",
            ChangeTag::Insert => "insert",
        },
        old: change.old_index().map(|index| index + 1),
        new: change.new_index().map(|index| index + 1),
        parts: parts.filter(|part| !part.text.is_empty()).collect(),
    }
}
