//! Records in a module's slot the revisions that were applied without its reaction, for example
//! because `react` failed. The record stays until an operator acknowledges it.
//!
//! A later successful reaction, an activation or a rollback does not clear the record, because none
//! of them writes the keys that the missed reactions would have written.

use std::collections::BTreeSet;

use instar_storage::Overlay;
use proto::instar::log as pb;

use super::commands::{module_slot, unknown, write_slot};
use crate::command::{FAILED_PRECONDITION, Failed, reject, unknown_command};
use crate::host_table;
use crate::machine::environment;

/// Adds revisions to a slot. `reason` is the module's fault as the state records it, or empty.
pub(super) fn record(slot: &mut pb::ModuleSlot, revisions: &BTreeSet<u64>, reason: &str) {
    for revision in revisions.iter().map(|it| it.cast_signed()) {
        let missed = slot.missed_reactions.get_or_insert_default();
        if missed.count == 0 {
            missed.first_revision = revision;
        }
        missed.count += 1;
        missed.last_revision = revision;
        reason.clone_into(&mut missed.reason);
    }
}

pub(crate) fn acknowledge(
    pb::AcknowledgeReactions { name, revision }: &pb::AcknowledgeReactions,
    overlay: &mut Overlay,
) -> Result<(), Failed> {
    if !environment::of(&host_table::slots(overlay)?).rules().modules.records_missed_reactions {
        return Err(unknown_command().into());
    }
    let mut slot = module_slot(overlay, name)?.ok_or_else(|| unknown(name))?;
    let last = slot.missed_reactions.take().map_or(0, |it| it.last_revision);
    if last > *revision {
        let message = format!(
            "the module {name:?} has also missed a reaction at revision {last}: check that one too, \
             and repeat this"
        );
        return Err(reject(FAILED_PRECONDITION, message).into());
    }
    Ok(write_slot(overlay, &slot)?)
}
