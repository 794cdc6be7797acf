//! Validates the outcome that a state machine returns against the entry's writes, and computes its
//! digest.
//!
//! The digest covers a rejection's gRPC code. In environments without stable codes it also covers
//! the text, so no text that they can produce may be reworded.

use bytes::Bytes;
use instar_config::Environment;
use instar_config::limits::{ENTRY_EVENTS, RESPONSE_BYTES};
use instar_storage::{Overlay, TableId, TableKind};
use xxhash_rust::xxh3::Xxh3;

use crate::runtime::{Fault, Outcome, Rejection, RowRef};

/// gRPC's `INTERNAL`.
const INTERNAL: u32 = 13;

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
) -> Result<Outcome, Fault> {
    if unchecked.revision < before {
        return Err(Fault::new("it set the revision back"));
    }
    match &unchecked.response {
        Ok(body) if body.len() > RESPONSE_BYTES => {
            return Err(Fault::new(format!("its response is longer than {RESPONSE_BYTES} bytes")));
        }
        Ok(_) => {}
        Err(rejection) => {
            rejection.check()?;
            if !overlay.entry_is_empty() || !unchecked.events.is_empty() {
                return Err(Fault::new("it rejected an entry and wrote all the same"));
            }
        }
    }
    if unchecked.events.len() > ENTRY_EVENTS {
        return Err(Fault::new(format!("it named more than {ENTRY_EVENTS} events")));
    }
    for (table, key) in &unchecked.events {
        if kind(*table)? != TableKind::Durable || !overlay.wrote(*table, key) {
            return Err(Fault::new("it named an event for a row that it did not write"));
        }
    }
    let events = unchecked.events.into_iter();
    let outcome = Outcome {
        response: unchecked.response.map(Bytes::from),
        revision: unchecked.revision,
        events: events.map(|(table, key)| RowRef { table, key: key.into() }).collect(),
        task_pending: unchecked.task_pending,
        digest: 0,
        fault: None,
    };
    Ok(finish(outcome, overlay, environment))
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
        events: Vec::new(),
        task_pending: false,
        digest: 0,
        fault: Some(fault.clone()),
    };
    finish(outcome, overlay, environment)
}

impl Outcome {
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
            events: Vec::new(),
            task_pending: false,
            digest: 0,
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
            if !environment.has_stable_codes() {
                field(rejection.message.as_bytes());
            }
        }
    }
    field(&outcome.revision.to_le_bytes());
    for event in &outcome.events {
        field(&event.table.to_le_bytes());
        field(&event.key);
    }
    outcome.digest = hasher.digest128();
    outcome
}
