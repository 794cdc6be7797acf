//! Transfers from a sender to a receiver, without a connection between them.

use std::os::unix::fs::PermissionsExt;

use instar_storage::testing::scratch;
use instar_storage::{AppliedId, AppliedState, State, StateFormat, TableKind, TableSpec, files};

use super::*;
use crate::transport::snapshot::{Received, receive};
use crate::transport::snapshot_partials::Partials;

const PEER: u64 = 2;
const VALUE_BYTES: usize = 1 << 20;

struct Link {
    state: State,
    sender: SnapshotSender,
    partials: Partials,
    directory: tempfile::TempDir,
}

impl Link {
    /// The state has applied entry 1, and has more bytes than the sender queues.
    fn new() -> Self {
        let directory = scratch();
        let path = directory.path().to_owned();
        let table = TableSpec { id: 1, name: "rows".into(), kind: TableKind::Durable };
        let state = State::open(&path, &files(), &[table]).expect("a state");
        let sender = SnapshotSender::new(path.clone());
        let mut link = Self { state, sender, partials: Partials::new(path), directory };
        link.overwrite();
        link
    }

    /// Applies an entry that replaces all rows.
    fn overwrite(&mut self) {
        let mut overlay = self.state.overlay();
        for key in 0..4 {
            let mut value = vec![0; VALUE_BYTES];
            rand::fill(&mut value[..]);
            overlay.put(1, &[key], &value).expect("a row");
        }
        let index = self.state.view().applied_state().applied_index() + 1;
        let applied = Some(AppliedId { term: 1, leader_id: 1, index });
        let applied_state = AppliedState { applied, format: StateFormat::V4, ..Default::default() };
        self.state.commit(overlay.into_writes(), applied_state).expect("a commit");
        self.state.persist().expect("a checkpoint");
    }

    /// Asks for what the receiver lacks. Returns the header and the chunks.
    async fn request(
        &self,
        applied_index: u64,
    ) -> (pb::SnapshotHeader, impl Stream<Item = pb::SnapshotRequest> + Unpin + use<>) {
        let partial = self.partials.claim(1).await;
        let (_, resume) = partial.resume_request(&DiskBudget::default()).await.expect("a request");
        let identity = pb::Identity { to_member_id: PEER, ..Default::default() };
        let wanted = Wanted { identity, applied_index, resume: Some(resume) };
        let sending = self.sender.send(wanted, Vote::new(1, 1), self.state.view());
        let mut parts = Box::pin(sending.await.expect("a snapshot").0);
        match parts.next().await.and_then(|message| message.part) {
            Some(Part::Header(header)) => (header, parts),
            other => panic!("expected a header: {other:?}"),
        }
    }

    async fn receive(
        &self,
        header: pb::SnapshotHeader,
        parts: impl Stream<Item = pb::SnapshotRequest> + Unpin,
    ) -> Result<Received, SnapshotError> {
        let partial = self.partials.claim(1).await;
        receive(&self.partials, partial, &DiskBudget::default(), header, parts.map(Ok)).await
    }

    /// Cuts a new transfer within its third row.
    async fn interrupt(&self) {
        let (header, parts) = self.request(1).await;
        let chunks = 5 * VALUE_BYTES / 2 / limits::SNAPSHOT_CHUNK_BYTES;
        assert!(self.receive(header, parts.take(chunks)).await.is_err());
    }

    /// Completes a transfer. Returns its offset, and the last entry of its snapshot.
    async fn complete(&self, applied_index: u64) -> (u64, u64) {
        let (header, parts) = self.request(applied_index).await;
        let offset = header.offset;
        let received = self.receive(header, parts).await.expect("a valid snapshot");
        assert!(self.partials.source_ids().await.is_empty());
        (offset, received.snapshot.meta.last_log_id.expect("an entry").index)
    }

    fn kept(&self) -> Weak<Outgoing> {
        self.sender.kept.lock()[&PEER].clone()
    }
}

/// Lets the paused clock run until the snapshot is dropped. Returns how long that took.
async fn time_until_dropped(kept: Weak<Outgoing>) -> Duration {
    let began = Instant::now();
    while kept.strong_count() > 0 {
        assert!(began.elapsed() < 2 * limits::SNAPSHOT_RESUME_WAIT, "it is kept for ever");
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    began.elapsed()
}

#[tokio::test]
async fn transfer_resumes_with_the_old_snapshot_unless_a_newer_one_is_needed() {
    let mut link = Link::new();
    link.interrupt().await;
    let file = link.directory.path().join("1.partial").metadata().expect("a partial file");
    assert_eq!(file.permissions().mode() & 0o777, 0o600);
    link.overwrite();
    let (offset, index) = link.complete(1).await;
    assert_eq!((offset / VALUE_BYTES as u64, index), (2, 1));

    link.interrupt().await;
    link.overwrite();
    assert_eq!(link.complete(3).await, (0, 3));
}

#[tokio::test]
async fn damaged_transfer_is_not_continued() {
    let link = Link::new();
    link.interrupt().await;
    let (header, parts) = link.request(1).await;
    let damaged = parts.enumerate().map(|(number, mut message)| {
        if let (5, Some(Part::Chunk(chunk))) = (number, &mut message.part) {
            *chunk = vec![0; chunk.len()].into();
        }
        message
    });
    let error = link.receive(header, damaged).await.err().expect("it is rejected");
    assert!(error.to_string().contains("checksum is wrong"), "{error}");
    assert_eq!(link.complete(1).await, (0, 1));
}

#[tokio::test]
async fn view_that_pins_much_is_replaced_by_a_file_with_the_same_bytes() {
    let mut link = Link::new();
    link.interrupt().await;
    let (header, mut parts) = link.request(1).await;
    let first_chunk = parts.next().await;
    let first_view = Arc::downgrade(&link.state.view());
    while first_view.upgrade().expect("it is kept").pinned_bytes() <= limits::SNAPSHOT_PINNED_BYTES
    {
        link.overwrite();
    }
    // The transfer in flight waits for its receiver, and must drop the view too.
    let is_dropped = async {
        while first_view.strong_count() > 0 {
            tokio::task::yield_now().await;
        }
    };
    let mut content = link.kept().upgrade().expect("it is kept").content.subscribe();
    content.wait_for(|it| matches!(it, Content::File(_))).await.map(drop).expect("a file");
    tokio::time::timeout(limits::TRANSFER_STALL, is_dropped).await.expect("the view is dropped");
    let parts = stream::iter(first_chunk).chain(parts);
    link.receive(header, parts).await.expect("a valid snapshot");
}

#[tokio::test(start_paused = true)]
async fn snapshot_is_dropped_when_released_or_when_its_receiver_does_not_return() {
    let link = Link::new();
    link.interrupt().await;
    assert!(time_until_dropped(link.kept()).await >= limits::SNAPSHOT_RESUME_WAIT - CHECK_INTERVAL);
    assert_eq!(link.complete(1).await, (0, 1));

    let kept = link.kept();
    link.sender.release(PEER);
    assert!(time_until_dropped(kept).await <= 2 * CHECK_INTERVAL);
}
