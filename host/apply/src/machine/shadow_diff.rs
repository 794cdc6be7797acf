//! Compares the results of the active and the shadow machine, and describes the differences.

use std::collections::BTreeMap;

use bytes::Bytes;
use instar_runtime::{Applied, Description, Events, Outcome, RowRef};
use instar_storage::{StorageError, TableId, Tables, View, Writes};
use prost::Message;
use proto::instar::kv::request::Kind;
use proto::instar::{kv, v1 as pb};

use super::readable;
use super::shadow::ShadowBatch;
use crate::deferred_reads;
use crate::limits;

/// How many events of an entry are listed in a difference.
const DESCRIBED_EVENTS: usize = 256;

/// The differences in one batch.
#[derive(Default)]
pub struct Differences {
    /// How many entries were compared, counted from the first.
    pub compared: usize,
    /// Entries whose response, revision or events differ.
    pub entries: u64,
    /// Those of them on which only the shadow machine faulted.
    pub failed: u64,
    /// Whether the batch wrote different rows.
    pub in_writes: bool,
    /// At most `limits::SHADOW_DIFFERENCES`.
    pub differences: Vec<pb::Difference>,
}

/// Compares the active machine's results in `batch` with those of the shadow machine, which
/// `machine` describes.
pub fn compare(machine: &Description, batch: &ShadowBatch, applied: Applied) -> Differences {
    let mut found = Differences::default();
    let mut is_equal = true;
    let mut has_other_step = false;
    let sides = batch.outcomes.iter().zip(&applied.outcomes);
    for (entry, (active, shadow)) in batch.commands.iter().zip(sides) {
        found.compared += 1;
        // The digest covers all effects of an entry, so most entries need no other check.
        if active.digest == shadow.digest {
            continue;
        }
        // Each version divides its maintenance into steps in its own way.
        if is_step(&entry.command) && shadow.fault.is_none() && active.revision == shadow.revision {
            has_other_step = true;
            continue;
        }
        is_equal = false;
        let parts = parts(machine, &entry.command, active, shadow);
        found.entries += u64::from(!parts.is_empty());
        found.failed += u64::from(shadow.fault.is_some() && active.fault.is_none());
        for (part, active, shadow) in parts {
            let (active, shadow) = readable::contrasted(active, shadow);
            found.record(pb::Difference {
                first_index: entry.index,
                last_index: entry.index,
                part: part.to_owned(),
                active,
                shadow,
                command: readable::request(&entry.command),
            });
        }
        // The rest of the batch ran on a different state.
        if active.revision != shadow.revision || active.events != shadow.events {
            break;
        }
    }
    if is_equal || has_other_step {
        return found;
    }
    let shadow = applied.overlay.into_writes();
    let (active, shadow) = differing_rows(machine, &batch.view, &batch.writes, &shadow);
    if !active.is_empty() {
        found.in_writes = true;
        let (active, shadow) = readable::contrasted(active, shadow);
        found.record(pb::Difference {
            first_index: batch.commands.first().map_or(0, |entry| entry.index),
            last_index: batch.commands.last().map_or(0, |entry| entry.index),
            part: "writes".to_owned(),
            active,
            shadow,
            command: String::new(),
        });
    }
    found
}

fn is_step(command: &[u8]) -> bool {
    let kind = kv::Request::decode(command).ok().and_then(|request| request.kind);
    matches!(kind, Some(Kind::CompactionStep(_) | Kind::MaintenanceStep(_)))
}

impl Differences {
    fn record(&mut self, difference: pb::Difference) {
        if self.differences.len() < limits::SHADOW_DIFFERENCES {
            self.differences.push(difference);
        }
    }

    /// Adds all counts to the report, and as many details as it has room for.
    pub fn add_to(self, report: &mut pb::ShadowReport) {
        report.entries += self.compared as u64;
        report.differing_entries += self.entries;
        report.failed_entries += self.failed;
        report.differing_batches += u64::from(self.in_writes);
        let room = limits::SHADOW_DIFFERENCES.saturating_sub(report.differences.len());
        report.differences.extend(self.differences.into_iter().take(room));
    }
}

/// The parts of an outcome that differ, as (part, active, shadow).
pub fn parts(
    machine: &Description,
    command: &[u8],
    active: &Outcome,
    shadow: &Outcome,
) -> Vec<(&'static str, String, String)> {
    let mut parts = Vec::new();
    // One machine may defer a read that the other does not.
    let is_comparable = deferred_reads::has_any(active) == deferred_reads::has_any(shadow)
        || active.response.is_ok() != shadow.response.is_ok();
    if is_comparable && active.response != shadow.response {
        let response = |outcome| readable::outcome(command, outcome);
        parts.push(("response", response(active), response(shadow)));
    }
    if active.revision != shadow.revision {
        parts.push(("revision", active.revision.to_string(), shadow.revision.to_string()));
    }
    if active.events != shadow.events {
        let (active, shadow) = (&active.events, &shadow.events);
        parts.push(("events", events(machine, active), events(machine, shadow)));
    }
    parts
}

fn events(machine: &Description, events: &Events) -> String {
    let described =
        |event: RowRef| readable::row_key(&table_name(machine, event.table), &event.key);
    let first: Vec<String> = events.iter().take(DESCRIBED_EVENTS).map(described).collect();
    match events.len() {
        0 => "none".to_owned(),
        1..=DESCRIBED_EVENTS => first.join(", "),
        count => format!("{count} events: {}, …", first.join(", ")),
    }
}

type Rows = BTreeMap<(TableId, Bytes), Option<Bytes>>;

fn rows_of(writes: &Writes) -> Result<Rows, StorageError> {
    let mut rows = Rows::new();
    for table in writes.tables() {
        writes.visit(table, |key, value| {
            rows.insert((table, Bytes::copy_from_slice(key)), value.map(Bytes::copy_from_slice));
        })?;
    }
    Ok(rows)
}

/// Describes the rows that end up different, for each side. Rewriting an unchanged value is not a
/// difference.
fn differing_rows(
    machine: &Description,
    view: &View,
    active: &Writes,
    shadow: &Writes,
) -> (String, String) {
    let (active, shadow) = match (rows_of(active), rows_of(shadow)) {
        (Ok(active), Ok(shadow)) => (active, shadow),
        (Err(error), _) | (_, Err(error)) => return ("not compared".to_owned(), error.to_string()),
    };
    let mut sides = (String::new(), String::new());
    let keys = active.keys().chain(shadow.keys().filter(|key| !active.contains_key(*key)));
    for row in keys {
        if sides.0.len().min(sides.1.len()) > limits::SHADOW_DIFFERENCE_BYTES {
            break;
        }
        let (table, key) = (row.0, &row.1);
        let side = |rows: &Rows| match rows.get(row) {
            Some(value) => value.clone(),
            None => before(view, table, key),
        };
        let (active, shadow) = (side(&active), side(&shadow));
        if active != shadow {
            describe(&mut sides.0, machine, table, key, active.as_deref());
            describe(&mut sides.1, machine, table, key, shadow.as_deref());
        }
    }
    sides
}

fn before(view: &View, table: TableId, key: &[u8]) -> Option<Bytes> {
    let mut found = None;
    // Ignore read errors: the apply thread reads the same view, and fails on them.
    let read = view.get(table, key, &mut |value| found = Some(Bytes::copy_from_slice(value)));
    read.ok().and(found)
}

fn describe(
    text: &mut String,
    machine: &Description,
    table: TableId,
    key: &[u8],
    value: Option<&[u8]>,
) {
    if !text.is_empty() {
        text.push_str("; ");
    }
    text.push_str(&readable::row(&table_name(machine, table), key, value));
}

fn table_name(machine: &Description, table: TableId) -> String {
    let spec = machine.tables.iter().find(|spec| spec.id == table);
    spec.map_or_else(|| format!("table {table}"), |spec| spec.name.clone())
}

#[cfg(test)]
mod tests;
