//! The queries that show all queues: `list`, and the gauges.

use instar_sdk::{Page, Rejection};
use serde::Serialize;
use serde_json::json;

use crate::rows::{Rows, queues};

/// Queues in one page of `list`. It reads one more, and a scan returns at most 1,000 rows.
const PAGE_QUEUES: u32 = 500;
/// Each has two of the 100 gauges that the host accepts.
const GAUGED_QUEUES: u32 = 50;

#[derive(Serialize)]
struct Summary {
    queue: String,
    length: u64,
    /// How long the next job has been available. 0 if all are delayed or taken.
    oldest_age_ms: u64,
}

fn summaries(after: &[u8], count: u32, now_ms: u64) -> Result<Vec<Summary>, Rejection> {
    let summary = |(queue, length): (String, u64)| {
        let next = Rows(&queue).first(now_ms, 1)?.pop();
        let oldest_age_ms = next.map_or(0, |job| now_ms - job.available_ms);
        Ok(Summary { queue, length, oldest_age_ms })
    };
    queues(after, count)?.into_iter().map(summary).collect()
}

/// The cursor is the name of the last queue.
pub fn list(cursor: &[u8], now_ms: u64) -> Result<Page, Rejection> {
    #[derive(Serialize)]
    struct Response<'a> {
        queues: &'a [Summary],
    }
    let found = summaries(cursor, PAGE_QUEUES + 1, now_ms)?;
    let (shown, more) = found.split_at(found.len().min(PAGE_QUEUES as usize));
    let page = Page::json(&Response { queues: shown })?;
    Ok(match (shown.last(), more) {
        (Some(last), [_, ..]) => page.with_next(last.queue.as_str()),
        _ => page,
    })
}

pub fn gauges(now_ms: u64) -> Result<Page, Rejection> {
    let mut gauges = Vec::new();
    for Summary { queue, length, oldest_age_ms } in summaries(b"", GAUGED_QUEUES, now_ms)? {
        for (name, value) in [("length", length), ("oldest_age_seconds", oldest_age_ms / 1_000)] {
            gauges.push(json!({"name": name, "item": queue, "value": value}));
        }
    }
    Page::json(&json!({"instar.gauges": gauges}))
}
