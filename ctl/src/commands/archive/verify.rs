//! `archive verify`: replays an archive or a part of it, and compares its digests.

use instar_archive::job::Verified;
use instar_archive::{Summary, Target};
use serde_json::json;

use super::arguments::{arguments, is_json};
use super::status::describe;
use crate::command_line::Invocation;
use crate::commands::support::moment;
use crate::commands::support::replayer::Replayer;
use crate::failure::Failure;
use crate::output::line;

pub async fn run(invocation: Invocation) -> Result<(), Failure> {
    let ([url], is_json) = (arguments(&invocation)?, is_json(&invocation)?);
    let (from, to) = (moment::target(&invocation, "from")?, moment::target(&invocation, "to")?);
    let is_reversed = match (from, to) {
        (Some(Target::Revision(from)), Some(Target::Revision(to)))
        | (Some(Target::TimeMs(from)), Some(Target::TimeMs(to))) => from > to,
        _ => false,
    };
    if is_reversed {
        return Err(Failure::arguments("the range to verify ends before it begins"));
    }
    let replayer = Replayer::new(&invocation, &url)?;
    let verified = replayer.verify(from, to.unwrap_or(Target::Latest)).await?;
    let Verified { ranges, damaged } = &verified;
    if is_json {
        line(json!(verified).to_string())?;
    } else {
        damaged.iter().try_for_each(|it| line(format!("{it}.")))?;
        if !ranges.is_empty() {
            line(describe(ranges))?;
        }
    }
    match (holes(ranges), ranges.is_empty(), damaged.is_empty()) {
        (Some(holes), ..) => Err(Failure::error(format!("the archive is incomplete; {holes}"))),
        (None, true, _) if from.or(to).is_some() => Err(Failure::error(
            "no point in that range can be restored from the archive; `archive status` lists the \
             ranges that can",
        )),
        (None, true, _) => {
            Err(Failure::error("the archive has no usable base, so it restores nothing"))
        }
        (None, false, false) => {
            Err(Failure::error("the archive is damaged; only the ranges above can be restored"))
        }
        (None, false, true) if is_json => Ok(()),
        (None, false, true) => line("All ranges were replayed, and all digests match."),
    }
}

/// Names each hole, and the end of each history that goes on after one. `None` if there is no hole.
fn holes(ranges: &[Summary]) -> Option<String> {
    let mut parts = Vec::new();
    for history in ranges.chunk_by(|a, b| a.cluster == b.cluster) {
        let newest = Summary::newest(history, |summary| summary)?;
        let end = newest.end;
        let broken = history.iter().filter(|range| range.missing.is_some());
        let points = Vec::from_iter(broken.map(|range| range.end.to_string()));
        let text = match points.len() {
            0 => continue,
            1 if newest.missing.is_some() => format!("the last point before the damage is {end}"),
            _ => format!(
                "entries are missing after {}; the last verified point is {end}",
                points.join(" and after ")
            ),
        };
        if history.len() == ranges.len() {
            parts.push(text);
        } else {
            parts.push(format!("in {}, {text}", newest.cluster));
        }
    }
    if parts.is_empty() { None } else { Some(parts.join("; ")) }
}

#[cfg(test)]
mod tests {
    use instar_archive::Point;

    use super::*;

    fn point(index: u64) -> Point {
        Point { index, revision: index, time_ms: index }
    }

    fn whole(cluster: &str, start: u64, end: u64) -> Summary {
        Summary {
            cluster: cluster.to_owned(),
            start: point(start),
            end: point(end),
            bases: 1,
            bytes: 1,
            missing: None,
        }
    }

    #[test]
    fn each_hole_and_the_last_point_are_named() {
        let broken =
            |start, end| Summary { missing: Some(String::new()), ..whole("a", start, end) };
        let [two, five, nine] = [2, 5, 9].map(point);
        assert_eq!(holes(&[whole("a", 1, 2)]), None);
        // The last range is the chain of a deposed leader.
        assert_eq!(
            holes(&[broken(1, 2), broken(4, 5), whole("a", 7, 9), whole("a", 7, 8)]).unwrap(),
            format!(
                "entries are missing after {two} and after {five}; the last verified point is {nine}"
            )
        );
        assert_eq!(
            holes(&[broken(1, 2), whole("b", 7, 9)]).unwrap(),
            format!("in a, the last point before the damage is {two}")
        );
    }
}
