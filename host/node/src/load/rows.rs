//! Turns what threads and members have counted into the rows of `Load.Top`.
//!
//! Each thread selects the counts that the request asks for, and the results are merged per member and then per
//! cluster. Only the member that responds groups them by prefix and sorts them. Every step preserves the total.

use std::collections::BTreeMap;
use std::hash::Hash;

use proto::instar::peer::LoadResponse as Part;
use proto::instar::v1::top_request::By;
use proto::instar::v1::{TopRequest, TopRow, Usage};

use super::prefixes::{directory, shorten};
use super::sketch::{KEY_LEVEL, Sketch, level_of};
use crate::limits;

/// Usage by client, method and key.
#[derive(Default)]
pub struct Table {
    sketch: Sketch<TopRow>,
    /// The usage of the clients that the sketch does not hold.
    others: Usage,
}

impl Table {
    /// `row` returns the client and the method that `owner` stands for.
    pub fn add(
        &mut self,
        owner: impl Hash,
        key: &[u8],
        usage: &Usage,
        row: impl FnOnce() -> TopRow,
    ) {
        // Microseconds of work. A lagging watcher must not be missed.
        let weight = (usage.work * 1e6) as u64 + usage.watchers + usage.lag;
        let row = self.sketch.value(owner, key, weight, row);
        row.map_or(&mut self.others, |row| row.usage.get_or_insert_default()).add(usage);
    }

    /// The rows that a request asks for, as rates over `seconds`.
    pub fn select(&self, request: &TopRequest, seconds: f64) -> Part {
        let mut rows = Vec::new();
        for entry in self.sketch.entries() {
            let key = match request.by() {
                By::Key if !entry.is_key => &[],
                By::Prefix => directory(&entry.path),
                _ => &entry.path[..],
            };
            if entry.path.starts_with(&request.prefix) {
                let row = TopRow { key: entry.path.slice_ref(key), ..entry.value.clone() };
                rows.extend(select(request, row));
            }
        }
        if request.prefix.is_empty() && self.others != Usage::default() {
            rows.extend(select(request, TopRow { usage: Some(self.others), ..TopRow::default() }));
        }
        rows.iter_mut().flat_map(|row| &mut row.usage).for_each(|usage| divide(usage, seconds));
        let inexact_level = self.sketch.inexact_level().map(|level| level as u32);
        Part { rows, inexact_level, ..Part::default() }
    }
}

/// If a row's client matches the request, returns it with only the fields to group by.
pub(super) fn select(request: &TopRequest, row: TopRow) -> Option<TopRow> {
    let TopRow { client, user_agent, method, key, usage, .. } = row;
    let differs = |wanted: &Option<String>, own| wanted.as_ref().is_some_and(|it| it != own);
    if differs(&request.client, &client) || differs(&request.user_agent, &user_agent) {
        return None;
    }
    let row = TopRow { usage, ..TopRow::default() };
    Some(match request.by() {
        By::Client => TopRow { client, user_agent, ..row },
        By::Method => TopRow { method, ..row },
        By::Prefix | By::Key => TopRow { key, ..row },
    })
}

/// Adds up parts. Beyond the limit of rows, the lightest become one row without a name.
pub fn merge(request: &TopRequest, parts: impl IntoIterator<Item = Part>) -> Part {
    let parts = Vec::from_iter(parts);
    let mut inexact_level = parts.iter().filter_map(|part| part.inexact_level).min();
    let mut rows = sorted(request, parts.into_iter().flat_map(|part| part.rows));
    if rows.len() > limits::LOAD_PEER_ROWS {
        let usage = Some(total(&rows.split_off(limits::LOAD_PEER_ROWS)));
        rows.push(TopRow { usage, ..TopRow::default() });
        inexact_level = Some(0);
    }
    Part { rows, inexact_level, ..Part::default() }
}

/// The rows of a response, and their total.
pub fn finish(
    request: &TopRequest,
    Part { mut rows, inexact_level, .. }: Part,
) -> (Vec<TopRow>, Usage) {
    let total = total(&rows);
    match request.by() {
        By::Prefix => shorten(&request.prefix, rows.iter_mut().map(|row| &mut row.key)),
        By::Key => rows.retain(|row| !row.key.is_empty()),
        By::Client | By::Method => {}
    }
    let mut rows = sorted(request, rows);
    rows.truncate(limit(request.limit));
    let is_directory = directory(&request.prefix) == request.prefix;
    for row in &mut rows {
        let level = if request.by() == By::Key || !is_directory {
            KEY_LEVEL
        } else {
            level_of(&request.prefix).max(level_of(&row.key))
        };
        row.is_estimate = inexact_level.is_some_and(|inexact| inexact as usize <= level);
    }
    (rows, total)
}

/// The rows that a request's `limit` stands for.
pub fn limit(requested: u32) -> usize {
    if requested == 0 { limits::LOAD_ROWS } else { limits::LOAD_ROWS.min(requested as usize) }
}

/// Adds up the rows of the same name, and sorts them as requested, and then by work.
fn sorted(request: &TopRequest, rows: impl IntoIterator<Item = TopRow>) -> Vec<TopRow> {
    let mut sums = BTreeMap::<_, Usage>::new();
    for TopRow { client, user_agent, method, key, usage, .. } in rows {
        sums.entry((client, user_agent, method, key)).or_default().add(&usage.unwrap_or_default());
    }
    let mut sums = Vec::from_iter(sums);
    let rank = |usage: &Usage| usage.sorted_by(request.sort());
    sums.sort_by(|(_, a), (_, b)| rank(b).total_cmp(&rank(a)).then(b.work.total_cmp(&a.work)));
    let row = |((client, user_agent, method, key), usage)| TopRow {
        client,
        user_agent,
        method,
        key,
        usage: Some(usage),
        is_estimate: false,
    };
    sums.into_iter().map(row).collect()
}

fn total(rows: &[TopRow]) -> Usage {
    let mut total = Usage::default();
    rows.iter().flat_map(|row| &row.usage).for_each(|usage| total.add(usage));
    total
}

/// Turns sums into rates.
fn divide(usage: &mut Usage, seconds: f64) {
    let Usage { requests, bytes_in, bytes_out, refused, work, server_time, queue_time, .. } = usage;
    for sum in [requests, bytes_in, bytes_out, refused, work, server_time, queue_time] {
        *sum /= seconds;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A table with one request for each client and key.
    fn table<'a>(requests: impl IntoIterator<Item = (&'a str, &'a str)>) -> Table {
        let mut table = Table::default();
        for (client, key) in requests {
            let usage = Usage { requests: 1.0, work: 1e-5, ..Usage::default() };
            let row = || TopRow { client: client.to_owned(), ..TopRow::default() };
            table.add(client, key.as_bytes(), &usage, row);
        }
        table
    }

    fn top(request: &TopRequest, tables: &[Table]) -> (Vec<TopRow>, Usage) {
        finish(request, merge(request, tables.iter().map(|table| table.select(request, 0.5))))
    }

    #[test]
    fn rows_of_all_tables_are_filtered_and_grouped() {
        let one = table([("a", "/r/pods/x/1"), ("a", "/r/pods/y/1"), ("b", "/r/jobs/x/1")]);
        let tables = [one, table([("b", "/r/pods/y/1"), ("b", "")])];
        let rows = |by: By, prefix: &'static str, client: Option<&str>| {
            let (prefix, client) = (prefix.into(), client.map(str::to_owned));
            let request = TopRequest { by: by.into(), prefix, client, ..TopRequest::default() };
            let text = |row: TopRow| {
                let (key, rate) = (String::from_utf8_lossy(&row.key), row.usage.unwrap().requests);
                format!("{}{key} {rate}", row.client)
            };
            Vec::from_iter(top(&request, &tables).0.into_iter().map(text))
        };
        assert_eq!(rows(By::Client, "", None), ["b 6", "a 4"]);
        assert_eq!(rows(By::Client, "/r/pods/", None), ["a 4", "b 2"]);
        assert_eq!(rows(By::Prefix, "", None), ["/r/pods/ 6", " 2", "/r/jobs/ 2"]);
        assert_eq!(rows(By::Prefix, "", Some("a")), ["/r/pods/x/ 2", "/r/pods/y/ 2"]);
        assert_eq!(rows(By::Key, "", Some("b")), ["/r/jobs/x/1 2", "/r/pods/y/1 2"]);
    }

    #[test]
    fn total_is_exact_with_too_many_clients_and_rows_are_marked() {
        let names = Vec::from_iter((0..30_000).map(|number| number.to_string()));
        let tables = names.chunks(5_000).map(|names| table(names.iter().map(|it| (&**it, "k"))));
        let (rows, total) = top(&TopRequest::default(), &Vec::from_iter(tables));
        assert_eq!((rows.len(), total.requests), (limits::LOAD_ROWS, 60_000.0));
        assert!(rows[0].client.is_empty() && rows[1].is_estimate);
    }
}
