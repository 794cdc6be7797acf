//! Holds a write's slot while the write is in the log.
//!
//! A client that stops waiting does not take its write out of the log. If that freed the slot of a costly
//! write, a queue of requests that are all about to expire would be proposed at once.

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
