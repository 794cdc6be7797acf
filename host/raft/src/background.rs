//! Tracks the commands of background work, such as compaction steps, that this member has proposed and not
//! yet applied.
//!
//! Such a command is treated specially in two ways, neither of which affects the result of an entry:
//! - It is applied in a batch of its own, and its proposer learns how long that took, so that the proposer
//!   can pause and leave time for clients.
//! - It does not count as in flight in `proposal::batcher`, so clients' proposals do not wait for it.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::types::{Proposal, ProposalId};

/// Takes the time that applying a command took.
pub type ApplyTimeSender = oneshot::Sender<Duration>;

/// Each task limits its own commands (the node's `BACKGROUND_STEPS`), so the list is short.
#[derive(Debug, Default)]
pub struct BackgroundCommands(Mutex<Vec<(ProposalId, ApplyTimeSender)>>);

impl BackgroundCommands {
    /// Adds a command, and removes those whose proposers no longer wait.
    pub fn add(&self, origin: ProposalId) -> oneshot::Receiver<Duration> {
        let (sender, apply_time) = oneshot::channel();
        let mut commands = self.0.lock();
        commands.retain(|(_, sender)| !sender.is_closed());
        commands.push((origin, sender));
        apply_time
    }

    /// Removes a command that is about to be applied. `None` if it is not background work.
    pub fn take(&self, origin: ProposalId) -> Option<ApplyTimeSender> {
        let mut commands = self.0.lock();
        let position = commands.iter().position(|(id, _)| *id == origin)?;
        Some(commands.swap_remove(position).1)
    }

    /// How many of these proposals are background work.
    pub fn count(&self, proposals: &[Proposal]) -> usize {
        let is_among = |id: &ProposalId| proposals.iter().any(|it| it.command.origin == *id);
        self.0.lock().iter().filter(|(id, _)| is_among(id)).count()
    }
}
