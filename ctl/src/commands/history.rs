//! `history`: the recent revisions that changed keys with a prefix, in the cluster or its archive.
//!
//! A watch can only read forwards. To find the latest changes, the command therefore reads windows
//! of revisions from the newest backwards, each longer than the previous one, until it has enough.

use std::collections::VecDeque;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use instar_archive::job::{Revision, RevisionFilter, SAMPLE_KEYS};
use instar_archive::{Target, format_time};
use instar_config::logging::printable;
use instar_plan::read::{Span, prefix_span};

use super::support::moment;
use super::support::past_events::{self, End, check_revision};
use super::support::progress::connect_for_long_request;
use super::support::revision_times::RevisionTimes;
use super::support::text_table::text_table;
use crate::client::Client;
use crate::command_line::Invocation;
use crate::command_line::bytes::to_bytes;
use crate::commands::support::replayer::Replayer;
use crate::failure::Failure;
use crate::output::{Format, line};

const FIRST_WINDOW: i64 = 1_000;
const WINDOW_GROWTH: i64 = 8;
/// The revision of an empty store, which has no events.
const EMPTY_REVISION: i64 = 1;

struct Search {
    filter: RevisionFilter,
    /// Newest first.
    found: Vec<Revision>,
    /// Set if the search has reached a compaction.
    compacted: Option<i64>,
    /// The same for the beginning of the archive.
    archived_after: Option<u64>,
    /// Whether the server reports the times of revisions. etcd does not.
    has_times: bool,
}

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let [prefix] = invocation.arguments.as_slice() else {
        return Err(Failure::arguments("history takes one argument: a prefix, or '' for all keys"));
    };
    let limit = usize::try_from(invocation.unsigned("limit")).unwrap_or(usize::MAX);
    if limit == 0 {
        return Err(Failure::arguments("--limit must be at least 1"));
    }
    let last = match moment::target(&invocation, "before")? {
        Some(Target::Revision(revision)) => Target::Revision(revision.saturating_sub(1)),
        other => other.unwrap_or(Target::Latest),
    };
    let (prefix, min_deletes) = (to_bytes(prefix).into(), invocation.unsigned("min-deletes"));
    let filter = RevisionFilter { prefix, last, min_deletes, limit };
    let (found, compacted, archived_after) = Default::default();
    let mut search = Search { filter, found, compacted, archived_after, has_times: true };
    let format = if invocation.is_given("from-archive") {
        let format = supported(Format::parse(&invocation.text("write-out"))?)?;
        let replayer = Replayer::new(&invocation, &invocation.text("from-archive"))?;
        let listed = replayer.list(search.filter.clone()).await?;
        for (first, last) in listed.gaps {
            err_line!("Warning: the archive lacks the changes of the revisions {first} to {last}");
        }
        search.found = listed.revisions;
        search.archived_after = Some(listed.searched_after).filter(|revision| *revision > 1);
        format
    } else {
        let (client, output) = connect_for_long_request(&mut invocation).await?;
        let format = supported(output.format)?;
        search.in_cluster(&client).await?;
        format
    };
    line(if format == Format::Json { search.json() } else { search.text() })
}

fn supported(format: Format) -> Result<Format, Failure> {
    match format {
        Format::Fields | Format::Protobuf => Err(format.unsupported()),
        format => Ok(format),
    }
}

impl Search {
    async fn in_cluster(&mut self, client: &Client) -> Result<(), Failure> {
        let span = prefix_span(&self.filter.prefix.clone().into());
        let latest = check_revision(client, &span, 0).await?;
        let last = match self.filter.last {
            Target::Latest => latest,
            Target::Revision(revision) => latest.min(revision.cast_signed()),
            Target::TimeMs(time_ms) => {
                RevisionTimes::required(client, "before-time").await?.at_most(time_ms, latest)
            }
        };
        self.read_windows(client, &span, last).await?;
        let times = RevisionTimes::fetch(client).await?;
        self.has_times = times.is_some();
        for revision in &mut self.found {
            revision.time_ms = times.as_ref().and_then(|times| times.of(revision.number));
        }
        Ok(())
    }

    async fn read_windows(
        &mut self,
        client: &Client,
        span: &Span,
        mut last: i64,
    ) -> Result<(), Failure> {
        let RevisionFilter { limit, min_deletes, .. } = self.filter;
        let mut window = FIRST_WINDOW;
        while let floor = self.compacted.unwrap_or(EMPTY_REVISION)
            && last > floor
            && self.found.len() < limit
        {
            let first = last.saturating_sub(window).max(floor) + 1;
            let mut newest = VecDeque::<Revision>::new();
            let wanted = limit - self.found.len();
            let is_wanted = |revision: &Revision| revision.deletes >= min_deletes;
            let end = past_events::read(client, span.clone(), first..=last, |event| {
                if newest.back().is_none_or(|it| it.number != event.revision) {
                    newest.pop_back_if(|it| !is_wanted(it));
                    newest.drain(..newest.len().saturating_sub(wanted));
                    newest.push_back(Revision { number: event.revision, ..Revision::default() });
                }
                if let Some(revision) = newest.back_mut() {
                    revision.add(&event.key, event.is_delete);
                }
                Ok(())
            });
            match end.await? {
                // A new history may have skipped `first`, and kept the revisions before the skip.
                End::Compacted(_) if first > floor + 1 => window = i64::MAX,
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
            let mut row = vec![it.number.to_string(), it.puts.to_string(), it.deletes.to_string()];
            if self.has_times {
                row.push(it.time_ms.map_or("unknown".to_owned(), format_time));
            }
            row.push(keys.join(", "));
            row
        };
        let mut header = vec!["REVISION", "PUTS", "DELETES", "TIME", "KEYS"];
        header.retain(|column| self.has_times || *column != "TIME");
        let table = if self.found.is_empty() {
            "No revision matches.".to_owned()
        } else {
            text_table(&header, &["TIME", "KEYS"], self.found.iter().map(row))
        };
        if let Some(last) = self.found.get(self.filter.limit - 1) {
            format!("{table}\nFor older revisions, add --before-rev {}.", last.number)
        } else if let Some(revision) = self.compacted {
            format!("{table}\nRevisions up to {revision} are compacted.")
        } else if let Some(revision) = self.archived_after {
            format!("{table}\nThe archive begins after revision {revision}.")
        } else {
            table
        }
    }

    fn json(&self) -> String {
        let revisions = self.found.iter().map(|Revision { number, time_ms, puts, deletes, keys }| {
            let keys = Vec::from_iter(keys.iter().map(|key| STANDARD.encode(key)));
            let mut row = serde_json::json!({ "revision": number, "puts": puts, "deletes": deletes, "keys": keys });
            if let Some(time_ms) = time_ms {
                row["time_ms"] = (*time_ms).into();
            }
            row
        });
        let revisions = Vec::from_iter(revisions);
        serde_json::json!({ "revisions": revisions, "compact_revision": self.compacted })
            .to_string()
    }
}
