//! `archive verify`: replays an archive or a part of it, and compares its digests.

use instar_archive::Target;
use instar_archive::job::Verified;
use serde_json::json;

use super::arguments::{arguments, is_json};
use super::job::Replayer;
use super::status::describe;
use crate::command_line::Invocation;
use crate::commands::support::moment;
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
    let broken = ranges.iter().find(|range| range.missing.is_some());
    match (broken, ranges.is_empty(), damaged.is_empty()) {
        (Some(range), ..) => Err(Failure::error(format!(
            "the archive is incomplete; the last point before the damage is {}",
            range.end
        ))),
        (None, true, _) if from.or(to).is_some() => {
            Err(Failure::error("the archive restores no point of that range"))
        }
        (None, true, _) => {
            Err(Failure::error("the archive has no usable base, so it restores nothing"))
        }
        (None, false, false) => {
            Err(Failure::error("the archive is damaged; it restores the ranges above"))
        }
        (None, false, true) if is_json => Ok(()),
        (None, false, true) => line("All ranges were replayed, and all digests match."),
    }
}
