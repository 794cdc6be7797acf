//! Streams a snapshot between members in chunks, with a temporary file on each side.
//!
//! The sender writes its view to a file, and deletes it when the stream ends. The receiver verifies
//! the complete file before passing it to openraft. A transfer has no time limit as long as chunks
//! keep arriving.

use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use instar_config::limits;
use instar_storage::snapshot;
use proto::instar::peer as pb;
use tokio::sync::mpsc;

use super::error::SnapshotError;
use super::snapshot_progress::{Direction, TransferReport};
use crate::raft::state_machine::{Snapshot, SnapshotData, SnapshotMeta, applied_state};
use crate::raft::temporary_file::TemporaryFile;
use crate::raft::types::{self, Vote};

/// Makes file names unique within this process.
static NEXT_FILE: AtomicU64 = AtomicU64::new(0);

fn new_file(directory: &Path, purpose: &str) -> PathBuf {
    directory.join(format!("{purpose}-{}.tmp", NEXT_FILE.fetch_add(1, Ordering::Relaxed)))
}

/// Runs blocking file I/O on the blocking thread pool.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, SnapshotError> + Send + 'static,
) -> Result<T, SnapshotError> {
    tokio::task::spawn_blocking(work).await?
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
    let file = TemporaryFile::new(new_file(directory, "send"));
    let (size_bytes, file) = blocking(move || {
        snapshot::write(&view, file.path())?;
        Ok((std::fs::metadata(file.path())?.len(), file))
    })
    .await?;
    let report =
        Arc::new(TransferReport::begin(Direction::Send, identity.to_member_id, size_bytes));
    let header = pb::SnapshotHeader {
        identity: Some(identity),
        vote: Some(types::vote_to_pb(&vote)),
        last_log_id: snapshot.meta.last_log_id.as_ref().map(types::log_id_to_pb),
        last_membership: Some(types::stored_membership_to_pb(&snapshot.meta.last_membership)),
        size_bytes,
    };
    let (parts, stream) = mpsc::channel(limits::SNAPSHOT_CHUNKS);
    tokio::task::spawn_blocking(move || {
        if let Err(error) = send_parts(file.path(), header, &parts) {
            // The receiver will reject the truncated file.
            tracing::warn!(error = %error, "cannot read the snapshot that is being sent");
        }
    });
    let counted = Arc::downgrade(&report);
    let stream = tokio_stream::wrappers::ReceiverStream::new(stream).inspect(move |message| {
        if let Some(pb::snapshot_request::Part::Chunk(chunk)) = &message.part
            && let Some(report) = counted.upgrade()
        {
            report.advance(chunk.len());
        }
    });
    Ok((stream, report))
}

fn send_parts(
    path: &Path,
    header: pb::SnapshotHeader,
    parts: &mpsc::Sender<pb::SnapshotRequest>,
) -> io::Result<()> {
    let mut file = std::fs::File::open(path)?;
    let mut part = pb::snapshot_request::Part::Header(header);
    loop {
        if parts.blocking_send(pb::SnapshotRequest { part: Some(part) }).is_err() {
            // The connection is closed, and reports that to openraft itself.
            return Ok(());
        }
        let mut chunk = vec![0; limits::SNAPSHOT_CHUNK_BYTES];
        let length = file.read(&mut chunk)?;
        if length == 0 {
            return Ok(());
        }
        chunk.truncate(length);
        part = pb::snapshot_request::Part::Chunk(Bytes::from(chunk));
    }
}

/// A complete, verified snapshot, and its sender's vote.
pub struct Received {
    pub vote: Vote,
    pub snapshot: Snapshot,
}

/// Writes the chunks that follow the header to a file, and verifies it.
///
/// Fails if the stream breaks or stalls, or if the file is incomplete or does not match the header.
pub async fn receive<S>(
    directory: &Path,
    peer_id: u64,
    header: pb::SnapshotHeader,
    parts: S,
) -> Result<Received, SnapshotError>
where
    S: Stream<Item = Result<pb::SnapshotRequest, tonic::Status>> + Unpin,
{
    let report = TransferReport::begin(Direction::Receive, peer_id, header.size_bytes);
    let received = receive_file(directory, header, parts, &report).await;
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
    header: pb::SnapshotHeader,
    mut parts: S,
    report: &TransferReport,
) -> Result<Received, SnapshotError>
where
    S: Stream<Item = Result<pb::SnapshotRequest, tonic::Status>> + Unpin,
{
    let vote = types::vote_from_pb(header.vote)?;
    let last_log_id = types::optional_log_id_from_pb(header.last_log_id)?;

    let file = TemporaryFile::new(new_file(directory, "receive"));
    let (chunks, queue) = mpsc::channel(limits::SNAPSHOT_CHUNKS);
    let size_bytes = header.size_bytes;
    // The thread owns the file, so that it is deleted even if the transfer ends before the thread
    // creates it.
    let writing = blocking(move || write_chunks(file.path(), queue, size_bytes).map(|()| file));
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
    let ((), file) = tokio::try_join!(feeding, writing)?;
    let path = file.path().to_owned();
    let state = blocking(move || Ok(snapshot::verify(&path)?)).await?;
    let (applied, last_membership) = applied_state(&state)?;
    if applied != last_log_id || applied.is_none() {
        return Err(SnapshotError::Mismatch);
    }
    let meta = SnapshotMeta { last_log_id: applied, last_membership };
    let snapshot = Snapshot { meta, snapshot: SnapshotData::File(file) };
    Ok(Received { vote, snapshot })
}

fn write_chunks(
    path: &Path,
    mut queue: mpsc::Receiver<Bytes>,
    size_bytes: u64,
) -> Result<(), SnapshotError> {
    let mut file = instar_storage::create_private(path)?;
    let mut written = 0;
    while let Some(chunk) = queue.blocking_recv() {
        written += chunk.len() as u64;
        if written > size_bytes {
            break;
        }
        file.write_all(&chunk)?;
    }
    if written != size_bytes {
        return Err(SnapshotError::WrongSize { received: written, expected: size_bytes });
    }
    Ok(file.sync_all()?)
}
