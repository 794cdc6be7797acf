//! The state machine as openraft sees it: a way to the apply thread.
//!
//! openraft's snapshot is a view of the state, not a file: taking one only makes the state durable, so that the log may
//! be purged. A file is written when a member needs it, by the connection that sends it (`network`).

use std::io;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt};
use instar_config::limits;
use instar_storage::{AppliedState, View, Views};
use openraft::entry::EntryPayload;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder};
use tokio::sync::oneshot;

use super::membership::AppliedMembership;
use super::status::MemberStatus;
use super::temporary_file::TemporaryFile;
use super::types::{Entry, LeaderId, LogId, StoredMembership, TypeConfig};

/// What consensus needs from the state machine. It makes one call per batch.
pub trait Apply: Send + Sync + 'static {
    /// Queues committed entries without waiting. The receiver resolves when they are applied.
    fn apply(&self, entries: Vec<Entry>) -> io::Result<oneshot::Receiver<io::Result<()>>>;

    /// Persists all applied entries and returns the view that is now on disk, or `None` while
    /// the state is damaged.
    fn checkpoint(&self) -> BoxFuture<'_, io::Result<Option<Arc<View>>>>;

    /// Replaces the state with a snapshot.
    fn install(&self, snapshot: TemporaryFile) -> BoxFuture<'_, io::Result<()>>;
}

pub type Raft = openraft::Raft<TypeConfig, StateMachine>;
pub type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;
pub type Snapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotData>;

/// What a snapshot is made of.
#[derive(Debug)]
pub enum SnapshotData {
    /// Of this member.
    View(Arc<View>),
    /// Received from the leader, and verified. Raft may find that it is not needed any more.
    File(TemporaryFile),
}

/// The bridge from openraft to the apply thread.
///
/// openraft takes entries for applied as soon as they are handed over: nobody asks it how far they are (`progress` knows), and
/// its thread would wake for nothing else after every put. It waits where it hands over the next ones.
pub struct StateMachine {
    apply: Arc<dyn Apply>,
    views: Views,
    progress: Arc<MemberStatus>,
    /// What was handed over last, until it is known to be applied.
    under_way: Option<oneshot::Receiver<io::Result<()>>>,
}

impl StateMachine {
    pub fn new(apply: Arc<dyn Apply>, views: Views, progress: Arc<MemberStatus>) -> Self {
        Self { apply, views, progress, under_way: None }
    }

    /// Waits until all that was handed over is applied.
    async fn settle(&mut self) -> io::Result<()> {
        match self.under_way.take() {
            Some(applied) => {
                applied.await.map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))?
            }
            None => Ok(()),
        }
    }
}

/// Whether whoever has proposed these entries has to hear when they are applied. Who changes the membership goes on with
/// the new one, and behind a large batch the next one gathers until then (`gathering`).
fn is_worth_waiting_for(entries: &[Entry]) -> bool {
    entries.len() > limits::APPLY_UNAWAITED_ENTRIES
        || entries.iter().any(|entry| matches!(entry.payload, EntryPayload::Membership(_)))
}

/// The log id and the membership of a mark.
pub fn applied_state(mark: &AppliedState) -> io::Result<(Option<LogId>, StoredMembership)> {
    let applied = mark.applied.map(|applied| LogId {
        leader_id: LeaderId { term: applied.term, node_id: applied.leader_id },
        index: applied.index,
    });
    let membership = AppliedMembership::decode(&mark.membership).map_err(|error| {
        io::Error::new(io::ErrorKind::InvalidData, format!("the stored membership {error}"))
    })?;
    Ok((applied, membership.stored))
}

/// A view as openraft's snapshot; none of a state that nothing was applied to.
pub fn snapshot_of(view: Arc<View>) -> io::Result<Option<Snapshot>> {
    let snapshot = any_snapshot_of(view)?;
    Ok(snapshot.meta.last_log_id.is_some().then_some(snapshot))
}

fn any_snapshot_of(view: Arc<View>) -> io::Result<Snapshot> {
    let (last_log_id, last_membership) = applied_state(view.mark())?;
    let meta = SnapshotMeta { last_log_id, last_membership };
    Ok(Snapshot { meta, snapshot: SnapshotData::View(view) })
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        self.settle().await?;
        applied_state(self.views.latest().mark())
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut batches = entries.ready_chunks(limits::APPLY_BATCH_ENTRIES);
        while let Some(batch) = batches.next().await {
            let mut entries = Vec::with_capacity(batch.len());
            let mut responders = Vec::new();
            for item in batch {
                let (entry, responder) = item?;
                entries.push(entry);
                responders.extend(responder);
            }
            let is_awaited = !responders.is_empty() && is_worth_waiting_for(&entries);
            self.settle().await?;
            self.under_way = Some(self.apply.apply(entries)?);
            if is_awaited {
                self.settle().await?;
            }
            for responder in responders {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder { apply: self.apply.clone(), views: self.views.clone() }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> io::Result<()> {
        let SnapshotData::File(file) = snapshot else {
            return Err(io::Error::other("a member's own view is no snapshot to install"));
        };
        self.settle().await?;
        self.apply.install(file).await?;
        if let Some(last) = meta.last_log_id {
            self.progress.set_committed(last.index);
        }
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        self.settle().await?;
        snapshot_of(self.views.latest())
    }
}

/// Makes the state durable; see the module's description.
pub struct SnapshotBuilder {
    apply: Arc<dyn Apply>,
    views: Views,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotData;

    /// Where nothing was applied yet, as on a member that cannot run what it should from the beginning (`stalled`), it is one
    /// without a last entry, which openraft passes over. An error would end the member. The same while the state is damaged:
    /// it cannot be made durable, so the log must not be purged.
    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        match self.apply.checkpoint().await? {
            Some(view) => any_snapshot_of(view),
            None => Ok(Snapshot {
                meta: SnapshotMeta::default(),
                snapshot: SnapshotData::View(self.views.latest()),
            }),
        }
    }
}
