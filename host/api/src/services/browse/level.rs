//! Browse.Level. It reads the first key of each entry, counts the entry's keys and skips them, so
//! its cost depends on the length of the page and not on the number of keys.

use bytes::Bytes;
use memchr::memmem;
use proto::instar::v1::{LevelEntry, LevelRequest, LevelResponse};
use proto::mvccpb::KeyValue;

use super::reader::{Reader, Rows, Scope, Target, size};
use super::sizes::{self, Prefix};
use super::span::{Span, after_key, after_prefix};
use crate::backend::{Query, RequestError};
use crate::limits;

const DEFAULT_SEPARATOR: &[u8] = b"/";
const DEFAULT_ENTRIES: usize = 100;

/// Lists one page.
pub(super) fn list(
    query: &mut Query<'_>,
    target: Target,
    request: &LevelRequest,
) -> Result<LevelResponse, RequestError> {
    let scope = Scope::open(query, target)?;
    let mut reader = Reader::new(query, &scope);
    let limit = match request.limit as usize {
        0 => DEFAULT_ENTRIES,
        limit => limit.min(limits::BROWSE_LEVEL_ENTRIES),
    };
    let start = child_prefix(request, &request.start).unwrap_or_else(|| request.start.clone());
    let mut rest = Span::of_prefix(&request.prefix).starting_at(&start);
    let mut entries = Vec::new();
    let mut prefixes = Vec::new();
    let mut next = Bytes::new();
    let mut name_bytes = 0;
    while let Some(row) = reader.first(&rest, Rows::WithValues)? {
        let prefix = child_prefix(request, &row.key);
        // Copied, so that the response does not keep the value in memory.
        let first = Bytes::copy_from_slice(&row.key);
        let is_full = entries.len() == limit
            || name_bytes >= limits::BROWSE_MESSAGE_BYTES
            || reader.spent.bytes > limits::BROWSE_LEVEL_BYTES;
        if is_full && !entries.is_empty() {
            next = prefix.unwrap_or(first);
            break;
        }
        name_bytes += prefix.as_ref().unwrap_or(&first).len();
        let Some(key) = prefix else {
            rest.start = after_key(&first);
            entries.push(key_entry(first, &row));
            continue;
        };
        let span = Span::of_prefix(&key);
        let end = after_prefix(&key);
        let keys = reader.count(&span)?;
        let whole = Prefix { span: span.starting_at(&first), keys, first_bytes: size(&row) };
        prefixes.push((entries.len(), whole));
        entries.push(LevelEntry { key, is_prefix: true, keys, ..LevelEntry::default() });
        match end {
            Some(end) => rest.start = end,
            None => break,
        }
    }
    sizes::fill(&mut reader, &mut entries, prefixes)?;
    Ok(LevelResponse { entries, next, revision: scope.revision, keys: scope.keys })
}

/// The part of `key` up to the end of the first separator after the requested prefix.
fn child_prefix(request: &LevelRequest, key: &[u8]) -> Option<Bytes> {
    let separator = match &request.separator[..] {
        [] => DEFAULT_SEPARATOR,
        separator => separator,
    };
    let at = memmem::find(key.strip_prefix(&request.prefix[..])?, separator)?;
    Some(Bytes::copy_from_slice(&key[..request.prefix.len() + at + separator.len()]))
}

fn key_entry(key: Bytes, row: &KeyValue) -> LevelEntry {
    LevelEntry {
        key,
        keys: 1,
        bytes: size(row),
        mod_revision: row.mod_revision,
        version: row.version,
        lease: row.lease,
        ..LevelEntry::default()
    }
}
