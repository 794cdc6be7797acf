//! Validates the outcome that a state machine returns against the entry's writes, and computes its
//! digest.
//!
//! The digest covers a rejection's gRPC code. In environments without stable codes it also covers
//! the text, so no text that they can produce may be reworded.

use bytes::Bytes;
use instar_config::Environment;
use instar_storage::{Overlay, TableId, TableKind};
use xxhash_rust::xxh3::Xxh3;

use crate::limits::{ENTRY_EVENTS, RESPONSE_BYTES};
use crate::{CallError, Events, Fault, LocalFailure, Outcome, Rejection, RowRef};

/// gRPC's `INTERNAL`.
const INTERNAL: u32 = 13;
/// In place of a table, marks an event that stands for all rows of the entry under a prefix.
const ROWS_WITH_PREFIX: TableId = TableId::MAX;

/// An outcome as the guest returned it, before validation.
pub struct UncheckedOutcome {
    pub response: Result<Vec<u8>, Rejection>,
    pub revision: u64,
    pub events: Vec<(TableId, Vec<u8>)>,
    pub task_pending: bool,
}

/// Validates an outcome and finishes the entry in the overlay. After a fault, the caller must
/// discard the entry's writes.
///
/// `before` is the revision before the entry. `kind` returns the kind of a declared table.
pub fn accept(
    unchecked: UncheckedOutcome,
    overlay: &mut Overlay,
    before: u64,
    environment: Environment,
    kind: impl Fn(TableId) -> Result<TableKind, Fault>,
) -> Result<Outcome, CallError> {
    if unchecked.revision < before {
        return Err(Fault::new("it set the revision back").into());
    }
    match &unchecked.response {
        Ok(body) if body.len() > RESPONSE_BYTES => {
            return Err(
                Fault::new(format!("its response is longer than {RESPONSE_BYTES} bytes")).into()
            );
        }
        Ok(_) => {}
        Err(rejection) => {
            rejection.check()?;
            if !overlay.entry_is_empty() || !unchecked.events.is_empty() {
                return Err(Fault::new("it rejected an entry and wrote all the same").into());
            }
        }
    }
    if unchecked.events.len() > ENTRY_EVENTS {
        return Err(Fault::new(format!("it named more than {ENTRY_EVENTS} events")).into());
    }
    let events = checked_events(unchecked.events, overlay, environment, kind)?;
    let outcome = Outcome {
        response: unchecked.response.map(Bytes::from),
        revision: unchecked.revision,
        events,
        task_pending: unchecked.task_pending,
        digest: 0,
        view: None,
        module_fuel: 0,
        fault: None,
    };
    Ok(finish(outcome, overlay, environment))
}

/// Checks that the entry wrote each row, and lists the rows that a prefix stands for.
fn checked_events(
    named: Vec<(TableId, Vec<u8>)>,
    overlay: &Overlay,
    environment: Environment,
    kind: impl Fn(TableId) -> Result<TableKind, Fault>,
) -> Result<Events, CallError> {
    let not_written = || Fault::new("it named an event for a row that it did not write");
    let max_prefixes = environment.rules().guests.prefix_events;
    let mut events = Events::default();
    let mut prefixes = Vec::<Vec<u8>>::new();
    for (table, key) in named {
        if table != ROWS_WITH_PREFIX || max_prefixes == 0 {
            if kind(table)? != TableKind::Durable
                || !overlay.wrote(table, &key).map_err(LocalFailure::Storage)?
            {
                return Err(not_written().into());
            }
            events.push(RowRef { table, key: key.into() });
            continue;
        }
        // Otherwise a few prefixes could stand for many times the rows that were written.
        let overlaps = |other: &Vec<u8>| key.starts_with(other) || other.starts_with(&key);
        if prefixes.len() == max_prefixes || prefixes.iter().any(overlaps) {
            return Err(Fault::new(format!(
                "its events have more than {max_prefixes} prefixes, or prefixes that overlap"
            ))
            .into());
        }
        let (table, prefix) = key.split_first_chunk().ok_or_else(not_written)?;
        let table = TableId::from_le_bytes(*table);
        if kind(table)? != TableKind::Durable {
            return Err(not_written().into());
        }
        events.push_all(table, overlay.written_keys(table, prefix).map_err(LocalFailure::Storage)?);
        prefixes.push(key);
    }
    Ok(events)
}

/// The outcome of an entry that faulted: no writes, no events, and an unchanged revision. The
/// caller must have discarded the entry's writes.
pub(crate) fn failed(
    fault: &Fault,
    overlay: &mut Overlay,
    before: u64,
    environment: Environment,
) -> Outcome {
    let message = format!("instar: the state machine failed on this request: {fault}");
    let outcome = Outcome {
        response: Err(Rejection { code: INTERNAL, message }),
        revision: before,
        events: Events::default(),
        task_pending: false,
        digest: 0,
        view: None,
        module_fuel: 0,
        fault: Some(fault.clone()),
    };
    finish(outcome, overlay, environment)
}

impl Outcome {
    /// Turns the outcome of an entry into a fault. The caller must have undone the entry's writes.
    pub fn from_fault(
        fault: &Fault,
        overlay: &mut Overlay,
        before: u64,
        environment: Environment,
    ) -> Self {
        failed(fault, overlay, before, environment)
    }

    /// The outcome of a host command whose writes are already in `overlay`.
    pub fn from_host(
        response: Result<Bytes, Rejection>,
        overlay: &mut Overlay,
        revision: u64,
        environment: Environment,
    ) -> Self {
        let outcome = Outcome {
            response,
            revision,
            events: Events::default(),
            task_pending: false,
            digest: 0,
            view: None,
            module_fuel: 0,
            fault: None,
        };
        finish(outcome, overlay, environment)
    }
}

fn finish(mut outcome: Outcome, overlay: &mut Overlay, environment: Environment) -> Outcome {
    let writes = overlay.finish_entry();
    let mut hasher = Xxh3::new();
    hasher.update(&writes.to_le_bytes());
    let mut field = |bytes: &[u8]| {
        hasher.update(&(bytes.len() as u64).to_le_bytes());
        hasher.update(bytes);
    };
    match &outcome.response {
        Ok(body) => {
            field(&[]);
            field(body);
        }
        Err(rejection) => {
            field(&rejection.code.to_le_bytes());
            if !environment.rules().has_stable_codes {
                field(rejection.message.as_bytes());
            }
        }
    }
    field(&outcome.revision.to_le_bytes());
    for event in outcome.events.iter() {
        field(&event.table.to_le_bytes());
        field(&event.key);
    }
    outcome.digest = hasher.digest128();
    outcome
}

#[cfg(test)]
mod tests {
    use instar_storage::testing::scratch;
    use instar_storage::{State, TableSpec, files};

    use super::*;
    use crate::limits::ENTRY_PREFIX_EVENTS;

    #[test]
    fn prefix_events_are_expanded_and_bounded() {
        let tables = [TableSpec { id: 1, name: "key".into(), kind: TableKind::Durable }];
        let directory = scratch();
        let state = State::open(directory.path(), &files(), &tables).expect("a state");
        let mut overlay = state.overlay();
        overlay.put(1, b"a0", b"of an earlier entry").expect("a table");
        overlay.finish_entry();
        for key in ["b1", "a2", "a1"] {
            overlay.put(1, key.as_bytes(), b"").expect("a table");
        }
        let events = |keys: &[&[u8]], environment| {
            let named = keys.iter().map(|key| (ROWS_WITH_PREFIX, key.to_vec())).collect();
            let kind =
                |table| if table == 1 { Ok(TableKind::Durable) } else { Ok(TableKind::Derived) };
            let events = checked_events(named, &overlay, environment, kind).ok()?;
            Some(events.iter().flat_map(|row| row.key).collect::<Vec<_>>())
        };
        let [a, a1, b]: [&[u8]; 3] = [b"\x01\0\0\0a", b"\x01\0\0\0a1", b"\x01\0\0\0b"];
        assert_eq!(events(&[b, a], Environment::V8), Some(b"b1a1a2".to_vec()));
        assert_eq!(events(&[a], Environment::V6), None);
        let many: Vec<_> = (0..=ENTRY_PREFIX_EVENTS as u8).map(|it| [1, 0, 0, 0, it]).collect();
        let many: Vec<_> = many.iter().map(|key| &key[..]).collect();
        for invalid in [&[a, a1][..], &[a1, a], &[b"\x01"], &[b"\x02\0\0\0"], &many] {
            assert_eq!(events(invalid, Environment::V8), None, "{invalid:?}");
        }
    }
}
