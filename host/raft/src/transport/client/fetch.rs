//! Fetches a snapshot from one peer, and resumes the transfer if its connection breaks.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use instar_config::logging;
use proto::instar::peer as pb;
use proto::instar::peer::snapshot_request::Part;

use super::{PeerError, Peers, Purpose};
use crate::limits;
use crate::transport::snapshot::{self as snapshot_stream, Received};
use crate::types::DecodeError;

/// How far the fetch of a snapshot has come. Clones share the counts.
#[derive(Debug, Clone, Default)]
pub struct FetchProgress {
    received_bytes: Arc<AtomicU64>,
    size_bytes: Arc<AtomicU64>,
}

impl FetchProgress {
    /// Records that a transfer begins at `offset`.
    pub fn begin(&self, offset: u64, size_bytes: u64) {
        self.received_bytes.store(offset, Ordering::Relaxed);
        self.size_bytes.store(size_bytes, Ordering::Relaxed);
    }

    pub fn add(&self, bytes: u64) {
        self.received_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub fn received_of_size(&self) -> (u64, u64) {
        (self.received_bytes.load(Ordering::Relaxed), self.size_bytes.load(Ordering::Relaxed))
    }
}

impl Peers {
    /// Fetches a snapshot of a peer's state that includes `applied_index`. There is no timeout while
    /// the transfer makes progress.
    pub async fn fetch_snapshot(
        &self,
        peer_id: u64,
        applied_index: u64,
    ) -> Result<Received, PeerError> {
        let received =
            self.fetch_measured(peer_id, applied_index, FetchProgress::default()).await?;
        self.end_transfers(&[peer_id]).await;
        Ok(received)
    }

    /// Like [`Self::fetch_snapshot`], and reports to `progress`. After a success, the caller must call
    /// [`Self::end_transfers`].
    pub async fn fetch_measured(
        &self,
        peer_id: u64,
        applied_index: u64,
        progress: FetchProgress,
    ) -> Result<Received, PeerError> {
        let mut furthest_bytes = 0;
        let mut retry_until = Instant::now();
        loop {
            let error = match self.fetch_once(peer_id, applied_index, &progress).await {
                Ok(received) => return Ok(received),
                Err(error) => error,
            };
            self.link(peer_id).disconnect(Purpose::Snapshot);
            let (received_bytes, _) = progress.received_of_size();
            if received_bytes > furthest_bytes {
                furthest_bytes = received_bytes;
                retry_until = Instant::now() + limits::TRANSFER_STALL;
            }
            // A peer that refuses connections has stopped, and has lost the snapshot.
            if !error.is_interruption() || error.is_refused() || Instant::now() >= retry_until {
                return Err(error);
            }
            tokio::time::sleep(limits::SNAPSHOT_RETRY_PAUSE).await;
        }
    }

    /// Frees what this member and these sources have kept in order to resume transfers.
    pub async fn end_transfers(&self, source_ids: &[u64]) {
        for &id in source_ids {
            let Ok(member) = self.member(id) else { continue };
            let (link, callee) = (self.link(id), self.callee(id, &member));
            let request = pb::ReleaseSnapshotRequest { identity: Some(self.identity(id)) };
            let releasing = async move {
                let channel = match link.channel(Purpose::Snapshot) {
                    Some(channel) => channel,
                    None => link.connect(Purpose::Snapshot, callee).await?.channel,
                };
                Ok(channel.peer_client().release_snapshot(request).await?)
            };
            // A source may be slow or down. Without this request, it drops its snapshot later.
            tokio::spawn(async move {
                if let Err(error) = super::with_timeout(limits::TRANSFER_STALL, releasing).await {
                    logging::debug!(%error, "a peer's snapshot was not released");
                }
            });
        }
        self.partials.discard(Duration::ZERO).await;
    }

    async fn fetch_once(
        &self,
        peer_id: u64,
        applied_index: u64,
        progress: &FetchProgress,
    ) -> Result<Received, PeerError> {
        let budget = &self.status.budget;
        let (partial, resume) = self.partials.claim(peer_id).await.resume_request(budget).await?;
        let identity = Some(self.identity(peer_id));
        let request = pb::FetchSnapshotRequest { identity, applied_index, resume: Some(resume) };
        let mut client = self.client(peer_id, Purpose::Snapshot).await?;
        let fetching = async {
            let mut parts = client.fetch_snapshot(request).await?.into_inner();
            let first = parts.next().await.transpose()?.and_then(|message| message.part);
            let Some(Part::Header(header)) = first else {
                return Err(DecodeError::Missing("header").into());
            };
            progress.begin(header.offset, header.size_bytes);
            let parts = parts.inspect(|message| {
                if let Ok(pb::SnapshotRequest { part: Some(Part::Chunk(chunk)) }) = message {
                    progress.add(chunk.len() as u64);
                }
            });
            Ok(snapshot_stream::receive(&self.partials, partial, budget, header, parts).await?)
        };
        // The peer sends nothing while it computes the size, so probe it separately.
        tokio::select! {
            fetched = fetching => fetched,
            () = self.wait_silent(peer_id) => Err(PeerError::Stalled),
        }
    }

    /// Waits until a peer has not been serving for `limits::TRANSFER_STALL`.
    async fn wait_silent(&self, peer_id: u64) {
        let probe = || async {
            loop {
                tokio::time::sleep(self.election_timeout).await;
                if self.is_serving(peer_id).await {
                    return;
                }
            }
        };
        while tokio::time::timeout(limits::TRANSFER_STALL, probe()).await.is_ok() {}
    }
}
