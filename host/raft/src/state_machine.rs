//! The [`Apply`] trait, and the adapter that presents it to openraft as a state machine.
//!
//! A local snapshot is a view of the state, not a file: taking one only persists the state, so that
//! the log can be purged. It is encoded only when a peer needs it (`transport::snapshot_sender`).

use std::io;
use std::sync::Arc;
use std::time::Instant;

use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt};
use instar_env::tunable;
use instar_storage::{AppliedState, View, Views};
use openraft::entry::EntryPayload;
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder};
use tokio::sync::oneshot;

use super::background::ApplyTimeSender;
use super::membership::AppliedMembership;
use super::status::MemberStatus;
use super::temporary_file::TemporaryFile;
use super::types::{self, Entry, LeaderId, LogId, StoredMembership, TypeConfig};
use crate::limits;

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

/// The contents of a snapshot.
#[derive(Debug)]
pub enum SnapshotData {
    /// This member's own state.
    View(Arc<View>),
    /// A verified file from a peer. Raft may drop it without installing it.
    File(TemporaryFile),
}

/// Forwards openraft's calls to [`Apply`].
///
/// Entries are reported to openraft as applied as soon as they are queued. The real applied index
/// is in [`MemberStatus`], and an exact report would cost an extra wake-up of the Raft thread per
/// put. openraft waits for a batch when it queues the next one.
pub struct StateMachine {
    apply: Arc<dyn Apply>,
    views: Views,
    status: Arc<MemberStatus>,
    /// The last queued batch, until it is known to be applied.
    in_flight: Option<oneshot::Receiver<io::Result<()>>>,
}

/// Entries that are applied together, and the responders of those that this member has proposed.
#[derive(Default)]
struct Batch {
    entries: Vec<Entry>,
    responders: Vec<ApplyResponder<TypeConfig>>,
}

impl StateMachine {
    pub fn new(apply: Arc<dyn Apply>, views: Views, status: Arc<MemberStatus>) -> Self {
        Self { apply, views, status, in_flight: None }
    }

    /// Queues a batch after the previous one is applied. With `apply_time`, waits until it is applied
    /// too, and reports how long that took.
    async fn queue(&mut self, batch: Batch, apply_time: Option<ApplyTimeSender>) -> io::Result<()> {
        let Batch { entries, responders } = batch;
        if entries.is_empty() {
            return Ok(());
        }
        let is_awaited = !responders.is_empty() && must_await_apply(&entries);
        debug_assert!(
            entries.windows(2).all(|pair| pair[0].log_id.index + 1 == pair[1].log_id.index),
            "entries are applied in log order"
        );
        self.wait_applied().await?;
        let timed = apply_time.map(|sender| (sender, Instant::now()));
        self.in_flight = Some(self.apply.apply(entries)?);
        if is_awaited || timed.is_some() {
            self.wait_applied().await?;
        }
        if let Some((sender, began)) = timed {
            // The proposer may have timed out.
            let _ = sender.send(began.elapsed());
        }
        responders.into_iter().for_each(|responder| responder.send(()));
        Ok(())
    }

    /// Waits until all queued entries are applied.
    async fn wait_applied(&mut self) -> io::Result<()> {
        match self.in_flight.take() {
            Some(applied) => {
                applied.await.map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))?
            }
            None => Ok(()),
        }
    }
}

/// Whether the proposer of these entries must wait until they are really applied, not just queued. A
/// membership change must, because its next step uses the new membership. A large batch must, so that the
/// next batch accumulates meanwhile (`proposal::batcher`).
fn must_await_apply(entries: &[Entry]) -> bool {
    entries.len() > limits::APPLY_UNAWAITED_ENTRIES
        || entries.iter().any(|entry| matches!(entry.payload, EntryPayload::Membership(_)))
}

/// The last applied log ID and the membership of an applied state.
pub fn applied_state(state: &AppliedState) -> io::Result<(Option<LogId>, StoredMembership)> {
    let applied = state.applied.map(|applied| LogId {
        leader_id: LeaderId { term: applied.term, node_id: applied.leader_id },
        index: applied.index,
    });
    let membership = AppliedMembership::decode(&state.membership).map_err(|error| {
        let message = format!("cannot decode the stored membership: {error}");
        io::Error::new(io::ErrorKind::InvalidData, message)
    })?;
    Ok((applied, membership.stored))
}

/// Wraps a view as a snapshot. `None` if no entry has been applied to it.
pub fn snapshot_of(view: Arc<View>) -> io::Result<Option<Snapshot>> {
    let snapshot = any_snapshot_of(view)?;
    Ok(snapshot.meta.last_log_id.is_some().then_some(snapshot))
}

fn any_snapshot_of(view: Arc<View>) -> io::Result<Snapshot> {
    let (last_log_id, last_membership) = applied_state(view.applied_state())?;
    let meta = SnapshotMeta { last_log_id, last_membership };
    Ok(Snapshot { meta, snapshot: SnapshotData::View(view) })
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        self.wait_applied().await?;
        applied_state(self.views.latest().applied_state())
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut chunks = entries.ready_chunks(tunable!(limits::APPLY_BATCH_ENTRIES));
        while let Some(chunk) = chunks.next().await {
            let mut batch = Batch { entries: Vec::with_capacity(chunk.len()), ..Batch::default() };
            for item in chunk {
                let (entry, responder) = item?;
                let origin = types::command(&entry).map(|command| command.origin);
                if let Some(apply_time) = origin.and_then(|id| self.status.background.take(id)) {
                    self.queue(std::mem::take(&mut batch), None).await?;
                    let alone =
                        Batch { entries: vec![entry], responders: Vec::from_iter(responder) };
                    self.queue(alone, Some(apply_time)).await?;
                } else {
                    batch.entries.push(entry);
                    batch.responders.extend(responder);
                }
            }
            self.queue(batch, None).await?;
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
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "cannot install a local snapshot",
            ));
        };
        self.wait_applied().await?;
        self.apply.install(file).await?;
        if let Some(last) = meta.last_log_id {
            self.status.indices.set_committed(last.index);
        }
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        self.wait_applied().await?;
        snapshot_of(self.views.latest())
    }
}

/// Takes a snapshot by persisting the state.
pub struct SnapshotBuilder {
    apply: Arc<dyn Apply>,
    views: Views,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotData;

    /// Returns a snapshot without a last entry, which openraft ignores, in two cases: nothing has
    /// been applied yet (a member that is stalled from the start), or the state is damaged and
    /// cannot be persisted, so the log must not be purged. An error would stop the member.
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
