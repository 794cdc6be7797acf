//! The states at which components became whole. Every member has the same ones, so what their rehearsals come to can be
//! compared.
//!
//! A state that is kept holds on to what is overwritten since: until `machine_keeper` has compiled the component, and
//! rehearsed with it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use instar_storage::View;
use proto::instar::log::host_command::Kind;
use tokio::sync::Notify;

use super::commands::{MachineDigest, digest_of, kind_of};
use crate::apply::dispatch::of_host;
use crate::raft::types::{Command, Entry};

/// The apply thread notes them, the keeper of machines takes them.
#[derive(Default)]
pub struct Arrivals {
    arrived: Mutex<Arrived>,
    /// Told when there may be something new to the keeper: it does not look at what clients write.
    news: Notify,
}

#[derive(Default)]
struct Arrived {
    states: BTreeMap<MachineDigest, Arc<View>>,
    /// Whether this member was given another one's state, and the keeper does not know yet.
    is_replaced: bool,
}

impl Arrivals {
    /// Takes notice of a command of the host's, and keeps the state behind it if that brought the last piece of a machine.
    pub fn note(&self, entry: &Entry, state: impl FnOnce() -> Arc<View>) {
        let Some(command) = of_host(entry) else { return };
        if let Some(digest) = completed_by(command) {
            self.lock().states.insert(digest, state());
        }
        self.tell();
    }

    /// Says that the state has other machines, or uses them otherwise.
    pub fn tell(&self) {
        self.news.notify_one();
    }

    /// Waits until there is something new since this was last waited for.
    pub async fn news(&self) {
        self.news.notified().await;
    }

    /// The state at which a machine became whole, if that was noted.
    pub fn take(&self, digest: &MachineDigest) -> Option<Arc<View>> {
        self.lock().states.remove(digest)
    }

    /// Gives up what a state has already, and nobody waits for.
    pub fn give_up(&self, seen: &View, is_awaited: impl Fn(&MachineDigest) -> bool) {
        let is_new = |state: &View| state.mark().applied_index() > seen.mark().applied_index();
        self.lock().states.retain(|digest, state| is_new(state) || is_awaited(digest));
    }

    /// This member's state is another one's from here on: what was found out on its own may be wrong.
    pub fn replace(&self) {
        *self.lock() = Arrived { is_replaced: true, ..Arrived::default() };
        self.tell();
    }

    /// Whether that has happened since this was last asked.
    pub fn take_replaced(&self) -> bool {
        std::mem::take(&mut self.lock().is_replaced)
    }

    fn lock(&self) -> MutexGuard<'_, Arrived> {
        self.arrived.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The machine whose last piece a command brings.
fn completed_by(command: &Command) -> Option<MachineDigest> {
    match kind_of(command)? {
        Kind::PutChunk(chunk) if !chunk.for_module => {
            let end = chunk.offset.saturating_add(chunk.data.len() as u64);
            (end == chunk.size_bytes).then(|| digest_of(&chunk.digest).ok())?
        }
        _ => None,
    }
}
