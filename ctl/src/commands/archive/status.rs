//! `archive status`: lists the histories in an archive and the points that each can restore,
//! judging only by the objects' names.

use instar_archive::{Catalog, PlanError, Summary, Target, format_time};
use serde_json::json;

use super::arguments::{arguments, is_json};
use crate::command_line::Invocation;
use crate::commands::support::replayer::archive_url;
use crate::commands::support::text_table::text_table;
use crate::failure::Failure;
use crate::go;
use crate::output::line;

fn failed(error: impl ToString) -> Failure {
    Failure::error(error.to_string())
}

pub async fn run(invocation: Invocation) -> Result<(), Failure> {
    let ([url], is_json) = (arguments(&invocation)?, is_json(&invocation)?);
    let url = archive_url(&url)?;
    let instance_credentials = invocation.flag("instance-credentials");
    let list = move || instar_archive::open_for_reading(&url, instance_credentials)?.list("", None);
    let objects = tokio::task::spawn_blocking(list).await.map_err(failed)?.map_err(failed)?;
    let mut catalog = Catalog::new(objects, &invocation.text("cluster"));
    catalog.set_empty_damaged();
    let ranges = Vec::from_iter(catalog.ranges().into_iter().map(|range| range.summary));
    if ranges.is_empty() {
        return Err(failed(catalog.plan(Target::Latest).err().unwrap_or(PlanError::Empty)));
    }
    let histories = Vec::from_iter(catalog.histories());
    if is_json {
        return line(json!({ "ranges": ranges, "histories": histories }).to_string());
    }
    line(describe(&ranges))?;
    for history in histories {
        let (cluster, origin) = (&history.cluster, history.origin());
        let id = history.history.as_deref().unwrap_or("not recorded");
        let has_range = ranges.iter().any(|range| range.cluster == *cluster);
        let warning = if has_range { "" } else { "; it has no base, and restores nothing" };
        line(format!("{cluster}: history {id}, {origin}{warning}."))?;
    }
    Ok(())
}

/// A table of ranges, and a line for each hole between them.
pub fn describe(ranges: &[Summary]) -> String {
    let row = |Summary { cluster, start, end, bases, bytes, .. }: &Summary| {
        let revisions = format!("{} to {}", start.revision, end.revision);
        let (from, to) = (format_time(start.time_ms), format_time(end.time_ms));
        vec![cluster.clone(), from, to, revisions, bases.to_string(), go::size(*bytes)]
    };
    let header = ["CLUSTER", "FROM", "TO", "REVISIONS", "BASES", "SIZE"];
    let mut lines = vec![text_table(&header, &header[..4], ranges.iter().map(row))];
    for (at, Summary { cluster, end, missing, .. }) in ranges.iter().enumerate() {
        let next =
            ranges.get(at + 1).filter(|it| it.cluster == *cluster && it.start.index > end.index);
        match (missing, next) {
            (Some(missing), _) => lines.push(format!("Missing after {end}: {missing}.")),
            (None, Some(next)) => lines.push(format!("Gap between {end} and {}.", next.start)),
            (None, None) => {}
        }
    }
    lines.join("\n")
}
