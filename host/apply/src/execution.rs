//! The result of executing entries, before it is committed.

use std::slice;

use instar_raft::types::Entry;
use instar_runtime::{Applied, Cost, Machine, Outcome, ReusableInstance};
use instar_storage::{Overlay, Rebuild};
use proto::instar::log::Slots;

use super::entries::commands_of;

/// The uncommitted effects of a run of entries.
pub struct Execution {
    /// How many entries were executed, counted from the first.
    pub entries: usize,
    pub commands: Vec<instar_runtime::Entry>,
    pub applied: Applied,
    /// The machine that is active after these entries, with the new slots, if either changed.
    pub switch: Option<(Machine, Slots)>,
    /// The derived tables after these entries, if they were rebuilt.
    pub derived: Option<Rebuild>,
    /// Whether modules took part, so that the machine alone could not repeat it.
    pub has_modules: bool,
}

impl Execution {
    /// The execution of an entry that did not run the machine.
    pub fn of_host(entry: &Entry, overlay: Overlay, outcome: Outcome) -> Self {
        let commands = commands_of(slice::from_ref(entry), overlay.base().applied_state().time_ms);
        let (used_instance, cost) = (ReusableInstance::default(), Cost::default());
        let applied = Applied { overlay, outcomes: vec![outcome], used_instance, cost };
        Self { entries: 1, commands, applied, switch: None, derived: None, has_modules: false }
    }
}
