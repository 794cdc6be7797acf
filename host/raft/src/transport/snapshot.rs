//! Receives a snapshot that a peer streams in chunks (`snapshot_sender`).
//!
//! The receiver builds a state file from the chunks as they arrive, and passes only a complete and valid one
//! to openraft. A transfer has no time limit as long as chunks keep arriving.
//!
//! Invariant: after a failure, the file is kept only if the stream ended early and the transfer can resume
//! (`snapshot_partials`). Bytes that were found to be invalid are never continued.

use std::io::{self, Read};

use bytes::{Buf, Bytes};
use futures_util::{Stream, StreamExt};
use instar_env::thread::{spawn_blocking, wait};
use instar_env::tunable;
use instar_storage::budget::{Purpose, Work};
use instar_storage::snapshot::{self, Transfer};
use instar_storage::{AppliedState, DiskBudget, files};
use proto::instar::peer as pb;
use tokio::sync::mpsc;

use super::error::SnapshotError;
use super::snapshot_partials::{Partial, Partials};
use super::snapshot_progress::{Direction, TransferReport};
use crate::limits;
use crate::membership::AppliedMembership;
use crate::state_machine::{Snapshot, SnapshotData, SnapshotMeta, applied_state};
use crate::temporary_file::TemporaryFile;
use crate::types::{self, Vote};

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
        ..Default::default()
    }
}

/// A complete, verified snapshot, and its sender's vote.
pub struct Received {
    pub vote: Vote,
    pub snapshot: Snapshot,
    /// Those of the state's `AppliedMembership`.
    pub first_entries: Vec<types::LogId>,
}

/// Verifies the chunks that follow the header, and adds them to the state file of `partial`.
///
/// Fails if the disk lacks space, the stream breaks or stalls, or the snapshot is invalid or does
/// not match the header.
pub async fn receive<S>(
    partials: &Partials,
    partial: Partial,
    budget: &DiskBudget,
    header: pb::SnapshotHeader,
    parts: S,
) -> Result<Received, SnapshotError>
where
    S: Stream<Item = Result<pb::SnapshotRequest, tonic::Status>> + Unpin,
{
    let report = TransferReport::begin(Direction::Receive, partial.source_id(), &header);
    let receiving = async {
        let partial = make_room(partials, partial, budget, &header).await?;
        receive_file(partial, budget.clone(), header, parts, &report).await
    };
    let received = receiving.await;
    report.finish(received.as_ref().err().map(|error| error as _));
    received
}

/// Removes the file that a new snapshot replaces. If the disk is still too full, also removes those of other
/// sources, unless their transfers may resume at any moment.
async fn make_room(
    partials: &Partials,
    partial: Partial,
    budget: &DiskBudget,
    header: &pb::SnapshotHeader,
) -> Result<Partial, SnapshotError> {
    if header.offset > 0 {
        return Ok(partial);
    }
    let (budget, needed_bytes) = (budget.clone(), snapshot::needed_bytes(header.size_bytes));
    let (partial, fits) = blocking(move || {
        partial.remove()?;
        Ok((partial, budget.check_copy(Work::Recover, needed_bytes).is_ok()))
    })
    .await?;
    if !fits {
        partials.discard(limits::TRANSFER_STALL).await;
    }
    Ok(partial)
}

/// Applies the stall timeout to one step: receiving a chunk, or queueing it for the disk.
async fn with_stall_timeout<T>(step: impl Future<Output = T>) -> Result<T, SnapshotError> {
    let limit = limits::TRANSFER_STALL;
    tokio::time::timeout(limit, step).await.map_err(|_| SnapshotError::Stalled(limit))
}

async fn receive_file<S>(
    partial: Partial,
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

    let pb::SnapshotHeader { snapshot_id, size_bytes, offset, .. } = header;
    let transfer = Transfer { snapshot_id, size_bytes, offset };
    let (chunks, queue) = mpsc::channel(tunable!(limits::SNAPSHOT_CHUNKS));
    // The thread owns the file, because it may still write when the transfer has been cancelled.
    let writing = blocking(move || write_file(partial, &budget, queue, transfer));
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

/// Returns the snapshot's applied state, and the complete file.
fn write_file(
    partial: Partial,
    budget: &DiskBudget,
    queue: mpsc::Receiver<Bytes>,
    transfer: Transfer,
) -> Result<(AppliedState, TemporaryFile), SnapshotError> {
    let error = match build_state(&partial, budget, queue, transfer) {
        Ok(state) => return Ok((state, partial.complete()?)),
        Err(error) => error,
    };
    let has_ended_early =
        matches!(error, SnapshotError::WrongSize { received, expected } if received < expected);
    if !has_ended_early || transfer.snapshot_id == 0 {
        partial.remove()?;
    }
    Err(error)
}

fn build_state(
    partial: &Partial,
    budget: &DiskBudget,
    queue: mpsc::Receiver<Bytes>,
    transfer: Transfer,
) -> Result<AppliedState, SnapshotError> {
    let Transfer { size_bytes, offset, .. } = transfer;
    let too_far = SnapshotError::WrongSize { received: offset, expected: size_bytes };
    let left_bytes = size_bytes.checked_sub(offset).ok_or(too_far)?;
    budget.check_copy(Work::Recover, snapshot::needed_bytes(left_bytes))?;
    let mut chunks =
        Chunks { queue, size_bytes, received: offset, unread: Bytes::new(), failure: None };
    let opener = budget.opener(&files(), Purpose::Replacement);
    let built = snapshot::receive(&mut chunks, transfer, partial.path(), &opener);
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
    /// Where in the snapshot the next chunk begins.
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
    use std::path::Path;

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
        let (chunks, queue) = mpsc::channel(2 * bytes.len());
        for chunk in bytes.chunks(7).flat_map(|chunk| [chunk, &[]]) {
            chunks.try_send(Bytes::copy_from_slice(chunk)).expect("there is room");
        }
        drop(chunks);
        let identity = Identity { cluster_id: 1, member_id: 1, incarnation: [0; 16] };
        let budget = DataDir::open(directory.path(), identity).and_then(|it| it.new_budget(None));
        let partial = wait(Partials::new(directory.path().to_owned()).claim(1));
        let path = partial.path().to_owned();
        let transfer = Transfer { size_bytes: announced, ..Transfer::default() };
        let written = write_file(partial, &budget.expect("a budget"), queue, transfer);
        assert!(!path.exists(), "a transfer that cannot resume has left its file");
        let (state, file) = written?;
        State::replace_with_received(directory.path(), file.path())?;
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
