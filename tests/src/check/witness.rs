//! A linearizability checker that uses revisions as the witness of the order.
//!
//! A write is ordered at its revision, and a read directly after the revision in its response. The
//! timeline resolves writes with unknown outcomes. The order is valid if:
//!
//! - each state follows from the previous one,
//! - each response matches the state at its position,
//! - each revision was written by one client operation, applied once, and
//! - no operation is ordered before one that had returned when it was invoked.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::recording::{Action, Operation, Outcome, Recording, Timeline, Write};

/// Why no order that is consistent with the revisions explains a recording. Operations are identified
/// by their index in the recording.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Violation {
    #[error("operation {operation} reports revision {revision}, which is not in the timeline")]
    NoSuchRevision { operation: usize, revision: i64 },
    #[error("operations {first} and {second} were both acknowledged at revision {revision}")]
    SharedRevision { first: usize, second: usize, revision: i64 },
    #[error("revision {revision} has no writer, repeats a write, or is attributed to a read")]
    Unexplained { revision: i64 },
    #[error("revision {revision} is not the result of applying operation {operation}")]
    WrongEffect { operation: usize, revision: i64 },
    #[error("operation {operation} wrote revision {revision} although its condition did not hold")]
    ConditionIgnored { operation: usize, revision: i64 },
    #[error("operation {operation} failed at revision {revision} although its condition held")]
    ConditionHeld { operation: usize, revision: i64 },
    #[error("operation {operation} read data that differs from revision {revision}")]
    WrongRead { operation: usize, revision: i64 },
    #[error("operation {later} is ordered before operation {earlier}, which had already returned")]
    OutOfOrder { earlier: usize, later: usize },
}

/// Checks a recording and returns the first violation.
pub fn check(recording: &Recording) -> Result<(), Violation> {
    check_revisions(recording, revisions_after_first(&recording.timeline))
}

/// Like `check`, for a store where other clients write other keys. A revision that changes none of
/// the recording's keys needs no writer.
pub fn check_among_other_writes(recording: &Recording) -> Result<(), Violation> {
    let timeline = &recording.timeline;
    let has_changes = |revision: &i64| timeline.at(*revision) != timeline.at(revision - 1);
    check_revisions(recording, revisions_after_first(timeline).filter(has_changes))
}

/// Each of `revisions` must have been written by an operation in the recording.
fn check_revisions(
    recording: &Recording,
    revisions: impl Iterator<Item = i64>,
) -> Result<(), Violation> {
    let writers = writers(recording, revisions)?;
    check_effects(recording, &writers)?;
    check_reads(recording)?;
    check_real_time(recording, &writers)
}

fn write_of(operation: &Operation) -> Option<&Write> {
    match &operation.action {
        Action::Write(write) => Some(write),
        Action::Read { .. } => None,
    }
}

/// Maps each of `revisions`, and each acknowledged revision, to the operation that wrote it.
fn writers(
    recording: &Recording,
    revisions: impl Iterator<Item = i64>,
) -> Result<BTreeMap<i64, usize>, Violation> {
    let mut writers = BTreeMap::new();
    let mut unknown = BTreeMap::new();
    for (at, operation) in recording.operations.iter().enumerate() {
        match (&operation.outcome, write_of(operation)) {
            (&Outcome::Wrote { revision }, _) => {
                if recording.timeline.at(revision).is_none() {
                    return Err(Violation::NoSuchRevision { operation: at, revision });
                }
                if let Some(first) = writers.insert(revision, at) {
                    return Err(Violation::SharedRevision { first, second: at, revision });
                }
            }
            (Outcome::Unknown, Some(write)) => drop(unknown.insert(write.value.as_str(), at)),
            _ => {}
        }
    }
    for revision in revisions {
        if let Entry::Vacant(place) = writers.entry(revision) {
            let value = value_put_at(&recording.timeline, revision);
            let writer = value.and_then(|value| unknown.remove(value));
            place.insert(writer.ok_or(Violation::Unexplained { revision })?);
        }
    }
    Ok(writers)
}

fn revisions_after_first(timeline: &Timeline) -> impl Iterator<Item = i64> {
    (timeline.first + 1..).take(timeline.states.len().saturating_sub(1))
}

fn value_put_at(timeline: &Timeline, revision: i64) -> Option<&str> {
    let rows = timeline.at(revision)?;
    rows.values().find(|row| row.mod_revision == revision).map(|row| row.value.as_str())
}

/// Checks that each revision is the result of applying its write to the previous revision.
fn check_effects(recording: &Recording, writers: &BTreeMap<i64, usize>) -> Result<(), Violation> {
    for (&revision, &operation) in writers {
        let timeline = &recording.timeline;
        let Some((before, after)) = timeline.at(revision - 1).zip(timeline.at(revision)) else {
            return Err(Violation::NoSuchRevision { operation, revision });
        };
        let Some(write) = write_of(&recording.operations[operation]) else {
            return Err(Violation::Unexplained { revision });
        };
        if write.condition.as_ref().is_some_and(|condition| !condition.holds(before)) {
            return Err(Violation::ConditionIgnored { operation, revision });
        }
        if write.apply(before, revision) != *after {
            return Err(Violation::WrongEffect { operation, revision });
        }
    }
    Ok(())
}

/// Checks that each read matches the state at the revision in its response.
fn check_reads(recording: &Recording) -> Result<(), Violation> {
    for (at, operation) in recording.operations.iter().enumerate() {
        let Outcome::Saw { revision, rows } = &operation.outcome else { continue };
        let (operation_at, revision) = (at, *revision);
        let Some(state) = recording.timeline.at(revision) else {
            return Err(Violation::NoSuchRevision { operation: operation_at, revision });
        };
        if operation.action.view(state) != *rows {
            return Err(Violation::WrongRead { operation: operation_at, revision });
        }
        let condition = write_of(operation).and_then(|write| write.condition.as_ref());
        if condition.is_some_and(|condition| condition.holds(state)) {
            return Err(Violation::ConditionHeld { operation: operation_at, revision });
        }
    }
    Ok(())
}

/// Checks that no operation is ordered before one that had returned when it was invoked.
fn check_real_time(recording: &Recording, writers: &BTreeMap<i64, usize>) -> Result<(), Violation> {
    let places = places(recording, writers);
    // At equal times, invocations sort first, so such operations count as overlapping.
    let mut moments = Vec::new();
    for (at, operation) in recording.operations.iter().enumerate() {
        moments.push((operation.invoked_ns, 0, at));
        if operation.outcome != Outcome::Unknown {
            moments.push((operation.returned_ns, 1, at));
        }
    }
    moments.sort_unstable();
    let mut highest: Option<(i64, usize)> = None;
    for (_, kind, at) in moments {
        let Some(place) = places[at] else { continue };
        let is_return = kind == 1;
        if is_return {
            highest = highest.max(Some((place, at)));
        } else if let Some((floor, earlier)) = highest
            && place < floor
            && !may_be_stale(&recording.operations[at])
        {
            return Err(Violation::OutOfOrder { earlier, later: at });
        }
    }
    Ok(())
}

/// Each operation's position in the order: `2 * revision` for a write, `2 * revision + 1` for a
/// read.
fn places(recording: &Recording, writers: &BTreeMap<i64, usize>) -> Vec<Option<i64>> {
    let mut places = vec![None; recording.operations.len()];
    for (&revision, &operation) in writers {
        places[operation] = Some(revision * 2);
    }
    for (at, operation) in recording.operations.iter().enumerate() {
        if let Outcome::Saw { revision, .. } = operation.outcome {
            places[at] = Some(revision * 2 + 1);
        }
    }
    places
}

fn may_be_stale(operation: &Operation) -> bool {
    matches!(operation.action, Action::Read { serializable: true, .. })
}
