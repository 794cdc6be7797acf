//! Streams a snapshot between members in chunks.
//!
//! The sender encodes its view straight into the stream, and needs a file only for a slow peer
//! (`snapshot_sink`). The receiver builds a state file from the chunks as they arrive, and passes
//! only a complete and valid one to openraft. A restart deletes that file. A transfer has no time
//! limit as long as chunks keep arriving.

use std::io::{self, BufWriter, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf, Bytes};
use futures_util::{Stream, StreamExt, stream};
use instar_env::thread::{spawn_blocking, wait};
use instar_env::tunable;
use instar_storage::budget::{Purpose, Work};
use instar_storage::{AppliedState, DiskBudget, View, files, snapshot};
use proto::instar::peer as pb;
use tokio::sync::mpsc;

use super::error::SnapshotError;
use super::snapshot_progress::{Direction, TransferReport};
use super::snapshot_sink::ChunkSink;
use crate::limits;
use crate::membership::AppliedMembership;
use crate::state_machine::{Snapshot, SnapshotData, SnapshotMeta, applied_state};
use crate::temporary_file::TemporaryFile;
use crate::types::{self, Vote};

/// Makes file names unique within this process.
static NEXT_FILE: AtomicU64 = AtomicU64::new(0);

fn new_file(directory: &Path) -> PathBuf {
    directory.join(format!("{}.received", NEXT_FILE.fetch_add(1, Ordering::Relaxed)))
}

/// Runs blocking file I/O on the blocking thread pool.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, SnapshotError> + Send + 'static,
) -> Result<T, SnapshotError> {
    spawn_blocking(work).await?
}

/// A snapshot's header, without its size.
pub fn header(identity: pb::Identity, vote: Vote, meta: &SnapshotMeta) -> pb::SnapshotHeader {
    pb::SnapshotHeader {
        identity: Some(identity),
        vote: Some(types::vote_to_pb(&vote)),
        last_log_id: meta.last_log_id.as_ref().map(types::log_id_to_pb),
        last_membership: Some(types::stored_membership_to_pb(&meta.last_membership)),
        size_bytes: 0,
    }
}

/// Returns the stream of messages for a snapshot, and a report that the caller must finish.
pub async fn send(
    directory: &Path,
    identity: pb::Identity,
    vote: Vote,
    snapshot: Snapshot,
) -> Result<
    (impl Stream<Item = pb::SnapshotRequest> + Send + 'static + use<>, Arc<TransferReport>),
    SnapshotError,
> {
    let SnapshotData::View(view) = snapshot.snapshot else {
        return Err(SnapshotError::NotLocal);
    };
    let measured = view.clone();
    let size_bytes = blocking(move || Ok(snapshot::size(&measured)?)).await?;
    let report =
        Arc::new(TransferReport::begin(Direction::Send, identity.to_member_id, size_bytes));
    let header = pb::SnapshotHeader { size_bytes, ..header(identity, vote, &snapshot.meta) };
    let (chunks, queue) = mpsc::channel(tunable!(limits::SNAPSHOT_CHUNKS));
    let directory = directory.to_owned();
    let reported = Arc::downgrade(&report);
    spawn_blocking(move || {
        let mut sink = ChunkSink::new(
            chunks,
            size_bytes,
            directory,
            view.budget().clone(),
            limits::SNAPSHOT_DIRECT_SLACK,
        );
        // The receiver rejects the truncated stream. A closed connection reports its own error.
        if let Err(error) = send_chunks(view, &mut sink)
            && !sink.is_closed()
            && let Some(report) = reported.upgrade()
        {
            report.finish(Some(&error));
        }
    });
    let counted = Arc::downgrade(&report);
    let chunks = tokio_stream::wrappers::ReceiverStream::new(queue).map(move |chunk: Bytes| {
        if let Some(report) = counted.upgrade() {
            report.advance(chunk.len());
        }
        pb::snapshot_request::Part::Chunk(chunk)
    });
    let parts = stream::iter([pb::snapshot_request::Part::Header(header)]).chain(chunks);
    Ok((parts.map(|part| pb::SnapshotRequest { part: Some(part) }), report))
}

fn send_chunks(view: Arc<View>, sink: &mut ChunkSink) -> Result<(), snapshot::WriteError> {
    let mut buffered = BufWriter::with_capacity(tunable!(limits::SNAPSHOT_CHUNK_BYTES), &mut *sink);
    snapshot::write_to(&view, &mut buffered)?;
    drop((view, buffered));
    Ok(sink.drain()?)
}

/// A complete, verified snapshot, and its sender's vote.
pub struct Received {
    pub vote: Vote,
    pub snapshot: Snapshot,
    /// Those of the state's `AppliedMembership`.
    pub first_entries: Vec<types::LogId>,
}

/// Verifies the chunks that follow the header, and builds a state file from them.
///
/// Fails if the disk lacks space, the stream breaks or stalls, or the snapshot is invalid or does
/// not match the header.
pub async fn receive<S>(
    directory: &Path,
    budget: &DiskBudget,
    peer_id: u64,
    header: pb::SnapshotHeader,
    parts: S,
) -> Result<Received, SnapshotError>
where
    S: Stream<Item = Result<pb::SnapshotRequest, tonic::Status>> + Unpin,
{
    let report = TransferReport::begin(Direction::Receive, peer_id, header.size_bytes);
    let received = receive_file(directory, budget.clone(), header, parts, &report).await;
    report.finish(received.as_ref().err().map(|error| error as _));
    received
}

/// Applies the stall timeout to one step: receiving a chunk, or queueing it for the disk.
async fn with_stall_timeout<T>(step: impl Future<Output = T>) -> Result<T, SnapshotError> {
    let limit = limits::TRANSFER_STALL;
    tokio::time::timeout(limit, step).await.map_err(|_| SnapshotError::Stalled(limit))
}

async fn receive_file<S>(
    directory: &Path,
    budget: DiskBudget,
    header: pb::SnapshotHeader,
    mut parts: S,
    report: &TransferReport,
) -> Result<Received, SnapshotError>
where
    S: Stream<Item = Result<pb::SnapshotRequest, tonic::Status>> + Unpin,
{
    let vote = types::vote_from_pb(header.vote)?;
    let last_log_id = types::optional_log_id_from_pb(header.last_log_id)?;

    let file = TemporaryFile::new(new_file(directory));
    let (chunks, queue) = mpsc::channel(tunable!(limits::SNAPSHOT_CHUNKS));
    let size_bytes = header.size_bytes;
    // The thread owns the file, so that it is deleted even if the transfer ends before the thread
    // creates it.
    let writing =
        blocking(move || Ok((build_state(file.path(), &budget, queue, size_bytes)?, file)));
    let feeding = async move {
        while let Some(part) = with_stall_timeout(parts.next()).await? {
            let part = part.map_err(|error| SnapshotError::Stream(Box::new(error)))?;
            let Some(pb::snapshot_request::Part::Chunk(chunk)) = part.part else {
                return Err(SnapshotError::NotAChunk);
            };
            report.advance(chunk.len());
            if with_stall_timeout(chunks.send(chunk)).await?.is_err() {
                break;
            }
        }
        Ok(())
    };
    let ((), (state, file)) = tokio::try_join!(feeding, writing)?;
    let (applied, last_membership) = applied_state(&state)?;
    if applied != last_log_id || applied.is_none() {
        return Err(SnapshotError::Mismatch);
    }
    let meta = SnapshotMeta { last_log_id: applied, last_membership };
    let snapshot = Snapshot { meta, snapshot: SnapshotData::File(file) };
    let first_entries = AppliedMembership::decode(&state.membership)?.first_entries;
    Ok(Received { vote, snapshot, first_entries })
}

/// Returns the snapshot's applied state.
fn build_state(
    path: &Path,
    budget: &DiskBudget,
    queue: mpsc::Receiver<Bytes>,
    size_bytes: u64,
) -> Result<AppliedState, SnapshotError> {
    // The state is somewhat larger than its snapshot.
    budget.check_copy(Work::Recover, size_bytes.saturating_add(size_bytes / 4))?;
    let mut chunks = Chunks { queue, size_bytes, received: 0, unread: Bytes::new(), failure: None };
    let built = snapshot::receive(
        &mut chunks,
        size_bytes,
        path,
        &budget.opener(&files(), Purpose::Replacement),
    );
    if built.is_err() && chunks.failure.is_none() {
        // The error of a write is only text by now.
        budget.check(Work::Recover, size_bytes - chunks.received + budget.margin_bytes() / 4)?;
    }
    // A failed transfer is the cause of the error that the reader reports.
    let state = chunks.failure.take().map_or_else(|| Ok(built?), Err)?;
    while chunks.take_next()? {}
    Ok(state)
}

/// Reads the chunks of a transfer.
struct Chunks {
    queue: mpsc::Receiver<Bytes>,
    /// The size that the header announced.
    size_bytes: u64,
    received: u64,
    unread: Bytes,
    /// Why `read` reported an early end.
    failure: Option<SnapshotError>,
}

impl Chunks {
    /// Returns false at the end of the stream.
    fn take_next(&mut self) -> Result<bool, SnapshotError> {
        let chunk = wait(self.queue.recv());
        self.received += chunk.as_ref().map_or(0, |chunk| chunk.len() as u64);
        let received = self.received;
        let expected = self.size_bytes;
        match chunk {
            Some(chunk) if received <= expected => {
                self.unread = chunk;
                Ok(true)
            }
            None if received == expected => Ok(false),
            _ => Err(SnapshotError::WrongSize { received, expected }),
        }
    }
}

impl Read for Chunks {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() {
            match self.take_next() {
                Ok(true) => {}
                ended => {
                    self.failure = ended.err();
                    return Ok(0);
                }
            }
        }
        let length = bytes.len().min(self.unread.len());
        self.unread.copy_to_slice(&mut bytes[..length]);
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use instar_storage::{DataDir, Identity, State, TableKind, TableSpec, in_memory};

    use super::*;

    fn valid_snapshot() -> Vec<u8> {
        let table = TableSpec { id: 1, name: "rows".into(), kind: TableKind::Durable };
        let mut state = State::open(Path::new(""), &in_memory(), &[table]).expect("a state");
        let mut overlay = state.overlay();
        overlay.put(1, b"key", &[7; 100]).expect("a row");
        let applied_state = AppliedState { revision: 9, ..AppliedState::default() };
        let view = state.commit(overlay.into_writes(), applied_state).expect("a commit");
        let mut bytes = Vec::new();
        snapshot::write_to(&view, &mut bytes).expect("a snapshot");
        bytes
    }

    /// Receives `bytes` in small chunks with empty ones in between. Returns the revision and the
    /// snapshot of the state that was built.
    fn received(bytes: &[u8], announced: u64) -> Result<(u64, Vec<u8>), SnapshotError> {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("snapshot");
        let (chunks, queue) = mpsc::channel(2 * bytes.len());
        for chunk in bytes.chunks(7).flat_map(|chunk| [chunk, &[]]) {
            chunks.try_send(Bytes::copy_from_slice(chunk)).expect("there is room");
        }
        drop(chunks);
        let identity = Identity { cluster_id: 1, member_id: 1, incarnation: [0; 16] };
        let budget = DataDir::open(directory.path(), identity).and_then(|it| it.new_budget(None));
        let state = build_state(&path, &budget.expect("a budget"), queue, announced)?;
        State::replace_with_received(directory.path(), &path)?;
        let (built, mut again) = (State::open(directory.path(), &files(), &[])?, Vec::new());
        snapshot::write_to(&built.view(), &mut again).expect("a snapshot");
        Ok((state.revision, again))
    }

    #[test]
    fn only_a_complete_and_valid_snapshot_is_received() {
        let bytes = valid_snapshot();
        let size = bytes.len() as u64;
        assert_eq!(received(&bytes, size).expect("it is valid"), (9, bytes.clone()));

        let longer = [&bytes[..], &[0; 7]].concat();
        for wrong in [&bytes[..bytes.len() - 1], &bytes[..10], &longer] {
            let rejected = received(wrong, size);
            assert!(matches!(rejected, Err(SnapshotError::WrongSize { .. })), "{rejected:?}");
        }
        let mut damaged = bytes.clone();
        damaged[bytes.len() - 30] ^= 1;
        for (wrong, reason) in [(&damaged, "checksum is wrong"), (&longer, "trailing data")] {
            let rejected = received(wrong, wrong.len() as u64).expect_err(reason).to_string();
            assert!(rejected.contains(reason), "{rejected}");
        }
    }

    #[test]
    fn snapshot_that_cannot_fit_is_rejected_before_its_first_chunk() {
        let rejected = received(b"never read", u64::MAX).expect_err("no disk is that large");
        assert!(matches!(rejected, SnapshotError::NoSpace(_)), "{rejected:?}");
        let reported = crate::transport::error::PeerError::from(rejected.into_status());
        assert!(reported.is_out_of_space(), "{reported:?}");
        assert!(reported.to_string().contains("free some space"), "{reported}");
    }
}
