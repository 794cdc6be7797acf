//! Holds a write's scheduler slot while the write is in the log, even if its client stops waiting.
//!
//! Cancelling a call does not remove its write from the log. If it freed the slot of a costly write, then queued
//! requests that time out one after another would all be proposed at once, and overload the apply thread.

use std::sync::Arc;

use instar_apply::Handle;
use instar_config::logging;
use instar_node::scheduler::{Scheduler, Slot};
use instar_runtime::Outcome;

pub(super) struct Proposed<'a> {
    pub(super) handle: &'a Arc<Handle>,
    /// `None` for a write of the host.
    pub(super) slot: Option<Slot>,
}

impl Proposed<'_> {
    pub(super) fn applied(mut self, scheduler: &Scheduler, outcome: &Outcome) {
        let Some(slot) = self.slot.take() else { return };
        scheduler.note_module_fuel(&slot, outcome.module_fuel);
        if let Ok(body) = &outcome.response {
            slot.applied(body.len());
        }
    }
}

impl Drop for Proposed<'_> {
    fn drop(&mut self) {
        // Without a runtime the server is shutting down.
        if let Some(slot) = self.slot.take().filter(Slot::is_costly)
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let handle = self.handle.clone();
            runtime.spawn(async move {
                if let Err(error) = handle.read_index().await {
                    logging::debug!(%error, "cannot wait for an abandoned write");
                }
                drop(slot);
            });
        }
    }
}
