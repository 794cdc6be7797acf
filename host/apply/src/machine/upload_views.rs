//! The views at which machine uploads completed. They are the same on every member, so dry runs on
//! them are comparable.
//!
//! A view retains all rows that are overwritten after it, until the `Preparer` has compiled and
//! dry-run the machine.

use std::collections::BTreeMap;
use std::sync::Arc;

use instar_raft::types::{Command, Entry};
use instar_storage::View;
use parking_lot::Mutex;
use proto::instar::log::host_command::Kind;
use tokio::sync::Notify;

use crate::command::digest_of;
use crate::entries::{host_command_of, kind_of};
use crate::host_table::MachineDigest;

/// The apply thread records the views, and the `Preparer` takes them.
#[derive(Default)]
pub struct UploadViews {
    inner: Mutex<Inner>,
    /// Wakes the `Preparer`, which does not poll on client writes.
    changed: Notify,
}

#[derive(Default)]
struct Inner {
    views: BTreeMap<MachineDigest, Arc<View>>,
    /// Whether a snapshot was installed since the `Preparer` last checked.
    is_replaced: bool,
}

impl UploadViews {
    /// Wakes the `Preparer` after a host command, and keeps the view after it if it completed a
    /// machine upload.
    pub fn record(&self, entry: &Entry, state: impl FnOnce() -> Arc<View>) {
        let Some(command) = host_command_of(entry) else { return };
        if let Some(digest) = completed_by(command) {
            self.inner.lock().views.insert(digest, state());
        }
        self.notify();
    }

    /// Wakes the `Preparer`, because the stored components or the slots have changed.
    pub fn notify(&self) {
        self.changed.notify_one();
    }

    /// Waits for a change since the last call.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Takes the view at which a machine's upload completed, if it was recorded.
    pub fn take(&self, digest: &MachineDigest) -> Option<Arc<View>> {
        self.inner.lock().views.remove(digest)
    }

    /// Drops the views that are not newer than `seen` and are no longer needed.
    pub fn prune(&self, seen: &View, is_awaited: impl Fn(&MachineDigest) -> bool) {
        let is_new = |state: &View| {
            state.applied_state().applied_index() > seen.applied_state().applied_index()
        };
        self.inner.lock().views.retain(|digest, state| is_new(state) || is_awaited(digest));
    }

    /// Records a snapshot install, which invalidates the dry runs on the old state.
    pub fn reset(&self) {
        *self.inner.lock() = Inner { is_replaced: true, ..Inner::default() };
        self.notify();
    }

    /// Whether a snapshot was installed since the last call.
    pub fn take_replaced(&self) -> bool {
        std::mem::take(&mut self.inner.lock().is_replaced)
    }
}

/// The machine whose upload this command completes.
fn completed_by(command: &Command) -> Option<MachineDigest> {
    match kind_of(command)? {
        Kind::PutChunk(chunk) if !chunk.for_module => {
            let end = chunk.offset.saturating_add(chunk.data.len() as u64);
            if end == chunk.size_bytes { digest_of(&chunk.digest).ok() } else { None }
        }
        _ => None,
    }
}
