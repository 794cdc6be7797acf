//! Copies an accepted state between members.
//!
//! The state file is closed and does not change, so its bytes are sent as they are. With a Raft snapshot, the
//! receiver would have to build the B-trees and the key index, and clients would wait longer.

use std::fs::File;
use std::io::{self, Read, Write};
use std::time::Duration;

use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use instar_env::thread::spawn_blocking;
use instar_storage::takeover::Staged;
use instar_storage::{DataDir, DataDirError, Identity, create_private};
use proto::instar::peer::StatePart;
use proto::instar::peer::state_part::Part;
use tonic::Status;
use xxhash_rust::xxh3::Xxh3;

use crate::limits;

#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    /// Can be retried.
    #[error("cannot copy the state from a peer: {0}")]
    Peer(String),
    #[error(transparent)]
    Local(#[from] DataDirError),
}

pub fn send(staged: &Staged) -> Result<BoxStream<'static, Result<StatePart, Status>>, Status> {
    fn failed(error: impl ToString) -> Status {
        Status::internal(error.to_string())
    }
    let machine = staged.first_machine().map_err(failed)?;
    let file = File::open(staged.state_file()).map_err(failed)?;
    let mut sum = Box::new(Xxh3::new());
    sum.update(&machine);
    let rest = stream::try_unfold(Some((file, sum)), async |reading| {
        let Some((file, mut sum)) = reading else { return Ok(None) };
        let read = spawn_blocking(move || {
            let mut chunk = Vec::with_capacity(limits::SNAPSHOT_CHUNK_BYTES);
            (&file).take(limits::SNAPSHOT_CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
            sum.update(&chunk);
            Ok::<_, io::Error>(if chunk.is_empty() {
                (Part::Checksum(sum.digest()), None)
            } else {
                (Part::Chunk(chunk.into()), Some((file, sum)))
            })
        });
        read.await.map_err(failed)?.map(Some).map_err(failed)
    });
    let parts = stream::iter([Ok(Part::FirstMachine(machine.into()))]).chain(rest);
    Ok(parts.map(|part| part.map(|part| StatePart { part: Some(part) })).boxed())
}

/// Fails a stream once it has been silent for `interval` and its sender seems down, so that the state is copied
/// from another member. Both are required: on a slow link, the sender's statuses queue behind the stream.
pub fn while_sender_is_up<T>(
    parts: impl Stream<Item = Result<T, Status>> + Unpin,
    interval: Duration,
    is_up: impl Fn() -> bool,
) -> impl Stream<Item = Result<T, Status>> {
    stream::unfold((parts, is_up), move |(mut parts, is_up)| async move {
        let part = loop {
            match tokio::time::timeout(interval, parts.next()).await {
                Ok(part) => break part?,
                Err(_) if is_up() => {}
                Err(_) => break Err(Status::unavailable("it no longer responds")),
            }
        };
        Some((part, (parts, is_up)))
    })
}

/// Creates a durable staged directory from the parts. After a failure the caller deletes it.
pub async fn receive(
    mut parts: impl Stream<Item = Result<StatePart, Status>> + Unpin,
    identity: Identity,
    staged: &Staged,
) -> Result<(), TransferError> {
    let peer = |reason: &str| TransferError::Peer(reason.to_owned());
    let local = |error| DataDirError::Io { path: staged.state_file(), error };
    let mut next = async || match tokio::time::timeout(limits::TRANSFER_STALL, parts.next()).await {
        Ok(Some(Ok(StatePart { part: Some(part) }))) => Ok(part),
        Ok(Some(Err(status))) => Err(peer(status.message())),
        Ok(_) => Err(peer("the stream ended early")),
        Err(_) => Err(peer("the stream stalled")),
    };
    let Part::FirstMachine(machine) = next().await? else {
        return Err(peer("the stream does not start with a state machine"));
    };
    drop(DataDir::begin(staged.path(), identity, &machine)?);
    let mut file = create_private(&staged.state_file()).map_err(local)?;
    let mut sum = Box::new(Xxh3::new());
    sum.update(&machine);
    loop {
        let chunk = match next().await? {
            Part::Chunk(chunk) => chunk,
            Part::Checksum(expected) if expected == sum.digest() => break,
            _ => return Err(peer("the checksum is wrong")),
        };
        sum.update(&chunk);
        let written = spawn_blocking(move || file.write_all(&chunk).map(|()| file));
        file = written.await.map_err(io::Error::other).flatten().map_err(local)?;
    }
    let synced = spawn_blocking(move || file.sync_all()).await;
    Ok(synced.map_err(io::Error::other).flatten().map_err(local)?)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    async fn paused_stream_fails_only_once_its_sender_is_down() {
        let checks = Cell::new(0);
        let is_up = || checks.replace(checks.get() + 1) < 2;
        let parts = stream::iter([Ok(1)]).chain(stream::pending());
        let mut parts = Box::pin(while_sender_is_up(parts, Duration::from_millis(1), is_up));
        assert!(matches!((parts.next().await, checks.get()), (Some(Ok(1)), 0)));
        assert!(matches!((parts.next().await, checks.get()), (Some(Err(_)), 3)));
    }
}
