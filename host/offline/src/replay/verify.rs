//! Replays every range of an archive from its first base, and compares the digest at the end of
//! each segment and at each later base.

use instar_apply::Replay;
use instar_archive::job::Verified;
use instar_archive::{Catalog, Range};

use super::replayer::{ReplayError, Replayer};

pub fn run(replayer: &mut Replayer<'_>, mut catalog: Catalog) -> Result<Verified, ReplayError> {
    let mut verified = Vec::new();
    loop {
        let ranges = catalog.ranges();
        let left = Vec::from_iter(ranges.iter().filter(|range| !verified.contains(*range)));
        let Some(&range) = left.first() else {
            let ranges = ranges.into_iter().map(|range| range.summary).collect();
            let damaged = [replayer.damaged.clone(), catalog.missing_bases()].concat();
            return Ok(Verified { ranges, damaged });
        };
        replayer.expect(left.iter().flat_map(|range| range.bases.iter().chain(&range.segments)));
        match verify(replayer, range) {
            Ok(()) => verified.push(range.clone()),
            Err(error) => replayer.skip_damaged(error, &mut catalog)?,
        }
    }
}

fn verify(replayer: &mut Replayer<'_>, range: &Range) -> Result<(), ReplayError> {
    let mut bases = range.bases.iter().peekable();
    let Some(first) = bases.next() else { return Ok(()) };
    let mut loaded = replayer.load(first, Vec::new())?;
    let mut check_bases = |replayer: &mut Replayer<'_>, replay: &mut Replay| {
        while let Some(base) = bases.next_if(|base| base.end.index == replay.last_index()) {
            replayer.check_base(base, replay.view()?.applied_state())?;
        }
        Ok::<_, ReplayError>(())
    };
    for segment in &range.segments {
        replayer.apply(segment, &mut loaded.replay, |replayer, replay, entry| {
            check_bases(replayer, replay)?;
            Ok(replay.push(entry)?)
        })?;
    }
    check_bases(replayer, &mut loaded.replay)
}
