//! Text and JSON output for the report of a shadow run.

use std::time::Duration;

use proto::instar::v1::{Difference, MachineCost, ShadowReport};

use super::json_object::{Object, array};
use crate::go;

/// Whether the two state machines agreed on everything that was compared.
pub fn is_equal(report: &ShadowReport) -> bool {
    differences(report) == 0
}

pub fn differences(report: &ShadowReport) -> u64 {
    report.differing_entries + report.differing_batches + report.differing_queries
}

/// Formats a one-line progress report.
pub fn progress(report: &ShadowReport) -> String {
    let elapsed = go::duration(Duration::from_secs(report.elapsed_ms / 1000));
    format!(
        "{elapsed}: {} entries and {} reads compared, {} skipped, {} differences",
        report.entries,
        report.queries,
        report.skipped_entries + report.skipped_queries,
        differences(report)
    )
}

pub fn text(report: &ShadowReport) -> String {
    let mut lines = vec![
        format!("compared: {} entries in {} batches", report.entries, report.batches),
        format!(
            "skipped: {} entries in {} batches",
            report.skipped_entries, report.skipped_batches
        ),
        format!(
            "different: {} entries, and the rows of {} batches",
            report.differing_entries, report.differing_batches
        ),
        format!(
            "reads: {} compared, {} skipped, {} different",
            report.queries, report.skipped_queries, report.differing_queries
        ),
    ];
    for (name, cost) in [("active", &report.active), ("shadow", &report.shadow)] {
        let cost = cost.unwrap_or_default();
        let time = go::duration(Duration::from_micros(cost.time_us));
        lines.push(format!("{name}: {time}, {} units of fuel", cost.fuel));
    }
    for difference in &report.differences {
        lines.push(location(difference));
        if !difference.command.is_empty() {
            lines.push(format!("  command: {}", difference.command));
        }
        lines.push(format!("  active: {}", difference.active));
        lines.push(format!("  shadow: {}", difference.shadow));
    }
    super::joined(&lines)
}

fn location(difference: &Difference) -> String {
    let Difference { first_index, last_index, part, .. } = difference;
    if first_index != last_index {
        format!("entries {first_index} to {last_index}, {part}:")
    } else if part == "query" {
        format!("read after entry {first_index}:")
    } else {
        format!("entry {first_index}, {part}:")
    }
}

pub fn json(report: &ShadowReport) -> String {
    let difference = |it: &Difference| {
        Object::new()
            .raw("first_index", it.first_index)
            .raw("last_index", it.last_index)
            .quoted("part", &it.part)
            .quoted("active", &it.active)
            .quoted("shadow", &it.shadow)
            .quoted("command", &it.command)
            .end()
    };
    let cost = |cost: &Option<MachineCost>| {
        let cost = cost.unwrap_or_default();
        Object::new().raw("time_us", cost.time_us).raw("fuel", cost.fuel).end()
    };
    Object::new()
        .raw("elapsed_ms", report.elapsed_ms)
        .raw("entries", report.entries)
        .raw("batches", report.batches)
        .raw("skipped_entries", report.skipped_entries)
        .raw("skipped_batches", report.skipped_batches)
        .raw("differing_entries", report.differing_entries)
        .raw("differing_batches", report.differing_batches)
        .raw("failed_entries", report.failed_entries)
        .raw("queries", report.queries)
        .raw("skipped_queries", report.skipped_queries)
        .raw("differing_queries", report.differing_queries)
        .raw("active", cost(&report.active))
        .raw("shadow", cost(&report.shadow))
        .quoted("aborted", &report.aborted)
        .raw("differences", array(report.differences.iter().map(difference).collect()))
        .end()
}
