//! The leader's part in giving a follower a snapshot.
//!
//! The leader asks the follower to fetch the snapshot from the best source (`placement::sources`). It sends
//! the snapshot itself only if the follower cannot fetch one, for example because it cannot dial its peers.
//!
//! openraft takes a success to mean that the follower has the entries of the snapshot that openraft chose.
//! After a failure it chooses a newer one, which the interrupted snapshot would not cover. An interrupted
//! transfer is therefore retried here, and the log is held meanwhile.
//!
//! Invariant: the log is held for at most `limits::SNAPSHOT_RESUME_WAIT` for a follower that does not respond.
//! `retention` also bounds its size.

use std::time::Instant;

use openraft::raft::SnapshotResponse;
use proto::instar::peer as pb;

use super::connection::Connection;
use super::{PeerError, Purpose};
use crate::limits;
use crate::state_machine::{SnapshotMeta, applied_state};
use crate::transport::peer_state::{PeerState, SentSnapshot};
use crate::transport::snapshot::header;
use crate::transport::snapshot_sender::Wanted;
use crate::types::{self, TypeConfig, Vote};

impl Connection {
    /// Returns once the peer has installed a snapshot that includes the last entry of `meta`.
    pub(super) async fn install_snapshot(
        &self,
        vote: Vote,
        meta: &SnapshotMeta,
    ) -> Result<SnapshotResponse<TypeConfig>, PeerError> {
        let election_timeout = self.peers.election_timeout();
        if !self.state.is_ready_for_snapshot() {
            // openraft retries with a newer snapshot.
            drop(
                tokio::time::timeout(election_timeout, self.state.wait_ready_for_snapshot()).await,
            );
            return Err(PeerError::Stalled);
        }
        let index = meta.last_log_id.map_or(0, |log_id| log_id.index);
        let hold = LogHold::new(&self.state, index);
        let mut has_begun = false;
        loop {
            let started = Instant::now();
            let attempt = tokio::select! {
                attempt = self.attempt(vote, meta, index) => attempt,
                () = self.state.wait_unreachable_for(limits::TRANSFER_STALL) => Err(PeerError::Stalled),
            };
            let error = match attempt {
                Ok(vote) => {
                    hold.arrived();
                    self.peers.snapshot_sender().release(self.target);
                    return Ok(SnapshotResponse { vote });
                }
                Err(error) => error,
            };
            self.peers.link(self.target).disconnect(Purpose::Snapshot);
            has_begun |= !error.was_never_sent();
            if has_begun && error.is_interruption() && self.wait_to_resume(index).await {
                continue;
            }
            drop(hold);
            // Back off, because each attempt scans the state.
            let (shortest, longest) = limits::SNAPSHOT_NO_SPACE_PAUSE.into_inner();
            let pause = if error.is_out_of_space() {
                (started.elapsed() * 50).clamp(shortest, longest)
            } else {
                election_timeout
            };
            tokio::time::sleep(pause).await;
            return Err(error);
        }
    }

    /// Waits for the peer to return. False if it does not, or if the entries after `index` are purged.
    async fn wait_to_resume(&self, index: u64) -> bool {
        tokio::time::sleep(self.peers.election_timeout()).await;
        let returning = self.state.wait_ready_for_snapshot();
        tokio::time::timeout(limits::SNAPSHOT_RESUME_WAIT, returning).await.is_ok()
            && self.peers.status().indices.first() <= index + 1
    }

    /// Returns the peer's vote.
    async fn attempt(
        &self,
        vote: Vote,
        meta: &SnapshotMeta,
        index: u64,
    ) -> Result<Vote, PeerError> {
        let request = pb::DelegateSnapshotRequest {
            header: Some(header(self.peers.identity(self.target), vote, meta)),
            source_ids: self.other_sources(),
        };
        let mut client = self.client(Purpose::Snapshot).await?;
        let mut response = client.delegate_snapshot(request).await?.into_inner();
        if response.vote.is_none() {
            let identity = self.peers.identity(self.target);
            let wanted = Wanted { identity, applied_index: index, resume: response.resume };
            response = self.push(vote, wanted).await?;
        }
        Ok(types::vote_from_pb(response.vote)?)
    }

    /// The members other than this one that the peer could fetch a snapshot from.
    fn other_sources(&self) -> Vec<u64> {
        let membership = self.peers.status().members.latest();
        let is_source = |id: &u64| {
            let is_other = ![self.target, self.peers.own_id()].contains(id);
            is_other && self.peers.state(*id).can_send_snapshot()
        };
        membership.nodes().map(|(id, _)| *id).filter(is_source).collect()
    }

    /// Sends this member's state, and waits until the peer has installed it.
    async fn push(&self, vote: Vote, wanted: Wanted) -> Result<pb::SnapshotResponse, PeerError> {
        let view = self.views.latest();
        let (last, _) = applied_state(view.applied_state())?;
        // Raft would not accept a later leader's entries from this one.
        if last.is_some_and(|last| last.leader_id > vote.leader_id) {
            return Err(PeerError::Deposed);
        }
        let (parts, report) = self.peers.snapshot_sender().send(wanted, vote, view).await?;
        let sending =
            async { Ok(self.client(Purpose::Snapshot).await?.snapshot(parts).await?.into_inner()) };
        let sent: Result<_, PeerError> = sending.await;
        report.finish(sent.as_ref().err().map(|error| error as _));
        sent
    }
}

/// Holds the log after a snapshot (`retention`). Releases it if dropped without `arrived`.
struct LogHold<'a>(&'a PeerState);

impl<'a> LogHold<'a> {
    fn new(state: &'a PeerState, index: u64) -> Self {
        state.set_snapshot(Some(SentSnapshot { index, is_in_flight: true }));
        Self(state)
    }

    fn arrived(self) {
        let arrived = |sent| SentSnapshot { is_in_flight: false, ..sent };
        self.0.set_snapshot(self.0.snapshot().map(arrived));
    }
}

impl Drop for LogHold<'_> {
    fn drop(&mut self) {
        self.0.set_snapshot(self.0.snapshot().filter(|sent| !sent.is_in_flight));
    }
}
