//! `history`: the recent revisions that changed keys with a prefix.
//!
//! A watch only goes forward. The command therefore reads ever longer windows of revisions, each
//! before the last, until it has enough.

use std::collections::VecDeque;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use instar_config::logging::printable;

use super::support::past_events::{self, End, Span, check_revision, prefix_span};
use super::support::progress::connect_for_long_request;
use super::support::text_table::text_table;
use crate::client::Client;
use crate::command_line::Invocation;
use crate::command_line::bytes::to_bytes;
use crate::failure::Failure;
use crate::output::{Format, line};

const FIRST_WINDOW: i64 = 1_000;
const WINDOW_GROWTH: i64 = 8;
const SAMPLE_KEYS: usize = 3;
/// The revision of an empty store, which has no events.
const EMPTY_REVISION: i64 = 1;

#[derive(Default)]
struct Revision {
    number: i64,
    puts: u64,
    deletes: u64,
    keys: Vec<Bytes>,
}

struct Search {
    span: Span,
    limit: usize,
    min_deletes: u64,
    /// Newest first.
    found: Vec<Revision>,
    /// Set if the search has reached a compaction.
    compacted: Option<i64>,
}

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let [prefix] = invocation.arguments.as_slice() else {
        return Err(Failure::arguments("history takes one argument: a prefix, or '' for all keys"));
    };
    let span = prefix_span(&to_bytes(prefix));
    let limit = usize::try_from(invocation.unsigned("limit")).unwrap_or(usize::MAX);
    if limit == 0 {
        return Err(Failure::arguments("--limit must be at least 1"));
    }
    let (client, output) = connect_for_long_request(&mut invocation).await?;
    if let format @ (Format::Fields | Format::Protobuf) = output.format {
        return Err(format.unsupported());
    }
    let mut last = check_revision(&client, &span, 0).await?;
    if invocation.is_given("before-rev") {
        last = last.min(invocation.integer("before-rev").saturating_sub(1));
    }
    let min_deletes = invocation.unsigned("min-deletes");
    let mut search = Search { span, limit, min_deletes, found: Vec::new(), compacted: None };
    search.run(&client, last).await?;
    line(if output.format == Format::Json { search.json() } else { search.text() })
}

impl Search {
    async fn run(&mut self, client: &Client, mut last: i64) -> Result<(), Failure> {
        let mut window = FIRST_WINDOW;
        while let floor = self.compacted.unwrap_or(EMPTY_REVISION)
            && last > floor
            && self.found.len() < self.limit
        {
            let first = last.saturating_sub(window).max(floor) + 1;
            let mut newest = VecDeque::<Revision>::new();
            let wanted = self.limit - self.found.len();
            let is_wanted = |revision: &Revision| revision.deletes >= self.min_deletes;
            let end = past_events::read(client, self.span.clone(), first..=last, |event| {
                if newest.back().is_none_or(|it| it.number != event.revision) {
                    newest.pop_back_if(|it| !is_wanted(it));
                    newest.drain(..newest.len().saturating_sub(wanted));
                    newest.push_back(Revision { number: event.revision, ..Revision::default() });
                }
                newest.back_mut().into_iter().for_each(|it| it.add(&event));
                Ok(())
            });
            match end.await? {
                End::Compacted(revision) => self.compacted = Some(revision.max(first)),
                End::Complete => {
                    self.found.extend(newest.into_iter().rev().filter(is_wanted).take(wanted));
                    last = first - 1;
                    window = window.saturating_mul(WINDOW_GROWTH);
                }
            }
        }
        Ok(())
    }

    fn text(&self) -> String {
        let row = |it: &Revision| {
            let mut keys = Vec::from_iter(it.keys.iter().map(|key| printable(key)));
            if it.puts + it.deletes > SAMPLE_KEYS as u64 {
                keys.push("...".to_owned());
            }
            vec![
                it.number.to_string(),
                it.puts.to_string(),
                it.deletes.to_string(),
                keys.join(", "),
            ]
        };
        let header = ["REVISION", "PUTS", "DELETES", "KEYS"];
        let table = if self.found.is_empty() {
            "No revision matches.".to_owned()
        } else {
            text_table(&header, &["KEYS"], self.found.iter().map(row))
        };
        match (self.found.get(self.limit - 1), self.compacted) {
            (Some(last), _) => {
                format!("{table}\nFor older revisions, add --before-rev {}.", last.number)
            }
            (None, Some(revision)) => format!("{table}\nRevisions up to {revision} are compacted."),
            (None, None) => table,
        }
    }

    fn json(&self) -> String {
        let revisions = self.found.iter().map(|Revision { number, puts, deletes, keys }| {
            let keys = Vec::from_iter(keys.iter().map(|key| STANDARD.encode(key)));
            serde_json::json!({ "revision": number, "puts": puts, "deletes": deletes, "keys": keys })
        });
        let revisions = Vec::from_iter(revisions);
        serde_json::json!({ "revisions": revisions, "compact_revision": self.compacted })
            .to_string()
    }
}

impl Revision {
    fn add(&mut self, event: &past_events::Event) {
        *(if event.is_delete { &mut self.deletes } else { &mut self.puts }) += 1;
        if self.keys.len() < SAMPLE_KEYS {
            // A copy, because a slice would keep the whole response in memory.
            self.keys.push(Bytes::copy_from_slice(&event.key));
        }
    }
}
