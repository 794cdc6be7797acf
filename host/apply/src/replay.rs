//! Applies a committed log outside any cluster, with the same code as a member.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use instar_raft::handle::RaftChannels;
use instar_raft::membership::AppliedMembership;
use instar_raft::status::MemberStatus;
use instar_raft::types::{self, Entry};
use instar_runtime::ComponentRegistry;
use instar_storage::View;
use tokio::sync::mpsc;

use super::active::RecoveredState;
use super::applier::{Applier, RaftLinks};
use super::handles::Handles;
use super::observer::Observer;
use super::revision_times::RevisionTimes;
use crate::limits;

/// A state, and the entries that are about to be applied to it.
pub struct Replay {
    applier: Applier,
    views: instar_storage::Views,
    machines: Arc<ComponentRegistry>,
    status: Arc<MemberStatus>,
    batch: Vec<Entry>,
    batch_bytes: usize,
}

impl Replay {
    pub fn new(recovered: RecoveredState, observers: Vec<Arc<dyn Observer>>) -> io::Result<Self> {
        let (views, machines) = (recovered.views(), recovered.machines.clone());
        let applied_state = views.latest().applied_state().clone();
        let status = Arc::new(MemberStatus::new(applied_state.applied_index()));
        status.members.set_applied(AppliedMembership::decode(&applied_state.membership)?);
        // Nothing is proposed, and no member has the ID 0.
        let channels = RaftChannels {
            member_id: 0,
            incarnation: 0,
            request_timeout: Duration::ZERO,
            status: status.clone(),
            proposals: mpsc::channel(1).0,
            read_batches: mpsc::channel(1).0,
        };
        let raft = RaftLinks {
            member_id: 0,
            handles: Arc::new(Handles::new(0, &channels)),
            status: status.clone(),
            durable_applied_index: Arc::default(),
            sync_scheduler: Arc::default(),
            read_log: Box::new(|_, _| Ok(Vec::new())),
        };
        let applier = Applier::new(recovered, raft, observers, Duration::MAX);
        Ok(Self { applier, views, machines, status, batch: Vec::new(), batch_bytes: 0 })
    }

    /// The index of the last entry that was pushed, or that the state had at first.
    pub fn last_index(&self) -> u64 {
        self.batch.last().map_or(self.status.indices.applied(), |entry| entry.log_id.index)
    }

    /// Its active machine is that of the last `view`.
    pub fn machines(&self) -> &Arc<ComponentRegistry> {
        &self.machines
    }

    pub fn times(&self) -> &RevisionTimes {
        &self.applier.outputs().times
    }

    /// Adds the next entry. It is applied once a batch is full.
    pub fn push(&mut self, entry: Entry) -> io::Result<()> {
        self.batch_bytes += types::command(&entry).map_or(0, |command| command.request.len());
        self.batch.push(entry);
        if self.batch.len() >= limits::APPLY_BATCH_ENTRIES
            || self.batch_bytes >= limits::ARCHIVE_PART_BYTES
        {
            self.view()?;
        }
        Ok(())
    }

    /// The state after all entries so far.
    ///
    /// # Errors
    /// Storage fails, or this binary cannot run a component or environment.
    pub fn view(&mut self) -> io::Result<Arc<View>> {
        if !self.batch.is_empty() {
            self.batch_bytes = 0;
            self.applier.apply(std::mem::take(&mut self.batch))?;
        }
        if let Some(why) = self.status.service.out_of_service() {
            return Err(io::Error::other(why.to_string()));
        }
        // Only a checkpoint frees overwritten pages.
        self.applier.tick();
        Ok(self.views.latest())
    }
}
