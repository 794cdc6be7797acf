//! Browse.Search and Browse.Measure: scans that read every key under a prefix.
//!
//! A scan advances in short steps. Between them it holds only its position and the results that
//! have not been sent, and neither a storage view nor a value.

use std::ops::ControlFlow;
use std::time::Instant;

use bytes::Bytes;
use prost::Message;
use proto::instar::v1::{MeasureResponse, SearchMatch, SearchRequest, SearchResponse, SearchScope};
use proto::mvccpb::KeyValue;
use regex::bytes::{Regex, RegexBuilder};

use super::reader::{Cursor, Reader, Rows, Scope, Target, size};
use super::span::{Span, after_key};
use crate::backend::{Query, RequestError};
use crate::grpc::status::{Code, Status};
use crate::limits;

/// The bytes of an excerpt before and after the match.
const CONTEXT_BYTES: usize = 60;

/// What a scan does with the keys.
pub(super) trait Task: Send + 'static {
    type Response: Message;

    fn rows(&self) -> Rows;

    /// Breaks if a response must be sent before the next key.
    fn visit(
        &mut self,
        reader: &mut Reader<'_, '_>,
        row: &KeyValue,
    ) -> Result<ControlFlow<()>, RequestError>;

    /// Whether there is more to send than progress.
    fn has_results(&self) -> bool {
        false
    }

    /// Whether the remaining keys are not needed.
    fn is_satisfied(&self) -> bool {
        false
    }

    /// Takes the results.
    fn response(&mut self, progress: Progress) -> Self::Response;
}

pub(super) struct Progress {
    pub(super) visited_keys: u64,
    pub(super) keys: u64,
    revision: i64,
    /// The key at which the scan continues. Empty if the scan is complete.
    next: Bytes,
}

pub(super) struct Scan<T> {
    pub(super) task: T,
    scope: Scope,
    cursor: Cursor,
    visited_keys: u64,
    keys: u64,
}

impl<T: Task> Scan<T> {
    /// Pins the revision, and counts the keys from `start` on.
    pub(super) fn open(
        query: &mut Query<'_>,
        target: Target,
        start: &Bytes,
        task: T,
    ) -> Result<Self, RequestError> {
        let rest = Span::of_prefix(&target.prefix).starting_at(start);
        let scope = Scope::open(query, target)?;
        let keys =
            if start.is_empty() { scope.keys } else { Reader::new(query, &scope).count(&rest)? };
        Ok(Scan { task, scope, cursor: Cursor::new(rest), visited_keys: 0, keys })
    }

    /// Reads at least one page, and further ones until `deadline` or until a response is due.
    pub(super) fn step(
        &mut self,
        query: &mut Query<'_>,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        let mut reader = Reader::new(query, &self.scope);
        while self.visited_keys < self.keys {
            let page = self.cursor.page(&mut reader, self.task.rows())?;
            let Some(last) = page.last() else {
                let message = "the state machine counted more keys than it lists";
                return Err(RequestError::Internal(message.to_owned()));
            };
            for row in &page {
                self.visited_keys += 1;
                if self.task.visit(&mut reader, row)?.is_break() {
                    self.cursor.move_past(&row.key);
                    return Ok(());
                }
            }
            self.cursor.move_past(&last.key);
            if Instant::now() >= deadline {
                break;
            }
        }
        Ok(())
    }

    pub(super) fn revision(&self) -> i64 {
        self.scope.revision
    }

    pub(super) fn is_done(&self) -> bool {
        self.visited_keys >= self.keys || self.task.is_satisfied()
    }

    pub(super) fn has_results(&self) -> bool {
        self.task.has_results()
    }

    pub(super) fn response(&mut self) -> T::Response {
        let Scan { visited_keys, keys, .. } = *self;
        let next = if visited_keys < keys { self.cursor.rest.start.clone() } else { Bytes::new() };
        self.task.response(Progress { visited_keys, keys, revision: self.scope.revision, next })
    }
}

#[derive(Default)]
pub(super) struct Measure {
    bytes: u64,
}

impl Task for Measure {
    type Response = MeasureResponse;

    fn rows(&self) -> Rows {
        Rows::WithValues
    }

    fn visit(
        &mut self,
        _: &mut Reader<'_, '_>,
        row: &KeyValue,
    ) -> Result<ControlFlow<()>, RequestError> {
        self.bytes += size(row);
        Ok(ControlFlow::Continue(()))
    }

    fn response(&mut self, progress: Progress) -> MeasureResponse {
        let Progress { visited_keys, keys, revision, .. } = progress;
        MeasureResponse { measured_keys: visited_keys, keys, bytes: self.bytes, revision }
    }
}

pub(super) struct Search {
    text: Regex,
    scope: SearchScope,
    /// The matches that are still wanted.
    wanted: u64,
    /// The matches for the next response, and their encoded size.
    matches: Vec<SearchMatch>,
    match_bytes: usize,
}

impl Search {
    pub(super) fn new(request: &SearchRequest) -> Result<Search, Status> {
        let invalid = |message| Status::new(Code::InvalidArgument, message);
        if request.text.is_empty() {
            return Err(invalid("instar: the text to search for is empty"));
        }
        let scope = SearchScope::try_from(request.scope);
        let text = RegexBuilder::new(&literal(&request.text))
            .case_insensitive(request.ignore_case)
            .build();
        Ok(Search {
            text: text.map_err(|_| invalid("instar: the text to search for is too long"))?,
            scope: scope.map_err(|_| invalid("instar: the search scope is unknown"))?,
            wanted: if request.limit == 0 { u64::MAX } else { request.limit.into() },
            matches: Vec::new(),
            match_bytes: 0,
        })
    }
}

/// The pattern that matches these bytes, which need not be UTF-8.
fn literal(text: &[u8]) -> String {
    let chunks = text.utf8_chunks().flat_map(|chunk| {
        let invalid = chunk.invalid().iter().map(|byte| format!(r"(?-u:\x{byte:02x})"));
        [regex::escape(chunk.valid())].into_iter().chain(invalid)
    });
    chunks.collect()
}

impl Task for Search {
    type Response = SearchResponse;

    fn rows(&self) -> Rows {
        if self.scope == SearchScope::Keys { Rows::KeysOnly } else { Rows::WithValues }
    }

    fn visit(
        &mut self,
        reader: &mut Reader<'_, '_>,
        row: &KeyValue,
    ) -> Result<ControlFlow<()>, RequestError> {
        // In a search of keys the value is empty.
        let at = self.text.find(&row.value);
        if at.is_none() && (self.scope == SearchScope::Values || !self.text.is_match(&row.key)) {
            return Ok(ControlFlow::Continue(()));
        }
        // Copied, so that the match does not keep the page in memory.
        let key = Bytes::copy_from_slice(&row.key);
        let value_bytes = match self.rows() {
            Rows::WithValues => row.value.len(),
            Rows::KeysOnly => {
                let span = Span { start: key.clone(), end: Some(after_key(&key)) };
                reader.first(&span, Rows::WithValues)?.map_or(0, |row| row.value.len())
            }
        };
        let (excerpt, excerpt_match) =
            at.map(|at| excerpt(&row.value, at.start(), at.len())).unwrap_or_default();
        let mod_revision = row.mod_revision;
        let value_bytes = value_bytes as u64;
        let found = SearchMatch { key, mod_revision, value_bytes, excerpt, excerpt_match };
        self.match_bytes += found.encoded_len();
        self.matches.push(found);
        self.wanted -= 1;
        Ok(if self.is_satisfied() || self.match_bytes >= limits::BROWSE_MESSAGE_BYTES {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        })
    }

    fn has_results(&self) -> bool {
        !self.matches.is_empty()
    }

    fn is_satisfied(&self) -> bool {
        self.wanted == 0
    }

    fn response(&mut self, progress: Progress) -> SearchResponse {
        let Progress { visited_keys, keys, revision, next } = progress;
        self.match_bytes = 0;
        let matches = std::mem::take(&mut self.matches);
        SearchResponse { matches, searched_keys: visited_keys, keys, revision, next }
    }
}

/// Returns the `length` bytes from `at` with their context, and where they start in it. The context
/// does not begin or end within a UTF-8 character.
fn excerpt(value: &[u8], at: usize, length: usize) -> (Bytes, u32) {
    let is_boundary = |index: &usize| value.get(*index).is_none_or(|byte| byte & 0xc0 != 0x80);
    let after = at + length;
    let last = value.len().min(at + length + CONTEXT_BYTES);
    let start = (at.saturating_sub(CONTEXT_BYTES)..at).find(is_boundary).unwrap_or(at);
    let end = (after..=last).rfind(is_boundary).unwrap_or(after);
    (Bytes::copy_from_slice(&value[start..end]), (at - start) as u32)
}
