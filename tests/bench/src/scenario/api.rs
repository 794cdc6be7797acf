//! A client of one member, with the calls that a Kubernetes API server and an operator make.

use std::net::SocketAddr;

use bytes::Bytes;
use h2::client::SendRequest;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::mvccpb::KeyValue;
use tokio::task::{JoinError, LocalSet};

use crate::error::BenchError;
use crate::grpc::{self, CallError, Stream};
use crate::message::{FRAME_BYTES, framed};

const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
const COMPACT: &str = "/etcdserverpb.KV/Compact";
const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";
/// The page size of Kubernetes' clients.
pub const PAGE_KEYS: i64 = 500;

/// Runs a future, and the local tasks that it spawns, on the calling thread.
pub fn block_on<T>(work: impl Future<Output = Result<T, BenchError>>) -> Result<T, BenchError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    LocalSet::new().block_on(&runtime.map_err(BenchError::io("start a runtime"))?, work)
}

/// The result of a task, or its panic as an error.
pub fn joined<T>(result: Result<Result<T, BenchError>, JoinError>) -> Result<T, BenchError> {
    result.map_err(|error| BenchError::Load(format!("a client failed: {error}")))?
}

/// Runs a bulk transfer on its own thread and connection, so that receiving it does not delay the
/// requests whose latency is measured.
pub async fn in_background<T: Send + 'static>(
    address: SocketAddr,
    work: impl AsyncFnOnce(Api) -> Result<T, BenchError> + Send + 'static,
) -> Result<T, BenchError> {
    let run = move || block_on(async { work(Api::connect(address).await?).await });
    joined(tokio::task::spawn_blocking(run).await)
}

pub fn decode<T: Message + Default>(message: Bytes) -> Result<T, CallError> {
    T::decode(message).map_err(|error| CallError::Connection(error.to_string()))
}

/// A request for all keys under a prefix.
pub fn prefix_range(prefix: &'static str) -> pb::RangeRequest {
    let range_end = proto::prefix_end(prefix.as_bytes());
    pb::RangeRequest { key: prefix.into(), range_end, ..Default::default() }
}

/// One connection. Clones share it.
#[derive(Clone)]
pub struct Api {
    sender: SendRequest<Bytes>,
    address: SocketAddr,
}

impl Api {
    pub async fn connect(address: SocketAddr) -> Result<Self, CallError> {
        Ok(Self { sender: grpc::connect(address).await?, address })
    }

    /// Opens `count` connections, to the members in turn.
    pub async fn connect_all(members: &[SocketAddr], count: usize) -> Result<Vec<Self>, CallError> {
        let mut all = Vec::new();
        for &member in members.iter().cycle().take(count) {
            all.push(Self::connect(member).await?);
        }
        Ok(all)
    }

    pub async fn call<T: Message + Default>(
        &self,
        path: &str,
        request: &impl Message,
    ) -> Result<T, CallError> {
        let (mut sender, head) = (self.sender.clone(), grpc::head(self.address, path)?);
        decode(grpc::call(&mut sender, &head, framed(request), usize::MAX).await?.message)
    }

    pub async fn open(&self, path: &str, request: &impl Message) -> Result<Stream, CallError> {
        let head = grpc::head(self.address, path)?;
        Stream::open(&mut self.sender.clone(), &head, framed(request)).await
    }

    /// Calls a method that has one request and a stream of responses.
    async fn download(&self, path: &str, request: &impl Message) -> Result<Stream, CallError> {
        let head = grpc::head(self.address, path)?;
        Stream::start(&mut self.sender.clone(), &head, framed(request), true).await
    }

    pub async fn range(&self, request: &pb::RangeRequest) -> Result<pb::RangeResponse, CallError> {
        self.call(grpc::RANGE, request).await
    }

    /// Discards the response to a range request as it arrives, and returns its length.
    pub async fn range_bytes(&self, request: &pb::RangeRequest) -> Result<u64, CallError> {
        let (mut sender, head) = (self.sender.clone(), grpc::head(self.address, grpc::RANGE)?);
        Ok(grpc::call(&mut sender, &head, framed(request), FRAME_BYTES).await?.bytes)
    }

    /// The current revision, from a linearizable read of a key that does not exist.
    pub async fn revision(&self) -> Result<i64, CallError> {
        let probe = pb::RangeRequest { key: "/registry".into(), limit: 1, ..Default::default() };
        Ok(self.range(&probe).await?.header.unwrap_or_default().revision)
    }

    /// Compacts, and waits until the member has removed the old revisions.
    pub async fn compact(&self, revision: i64) -> Result<(), CallError> {
        let request = pb::CompactionRequest { revision, physical: true };
        self.call::<pb::CompactionResponse>(COMPACT, &request).await.map(|_| ())
    }

    /// Lists in pages at `revision` or, if that is 0, at the revision of the first page.
    pub async fn list_in_pages(&self, expected: Listing, revision: i64) -> Result<(), BenchError> {
        let range = prefix_range(expected.prefix);
        let mut request = pb::RangeRequest { revision, limit: PAGE_KEYS, ..range };
        let mut seen = Seen::default();
        loop {
            let page = self.range(&request).await?;
            if request.revision == 0 {
                request.revision = page.header.unwrap_or_default().revision;
            }
            let left = expected.keys as i64 - seen.keys as i64;
            if page.count != left || page.kvs.len() as i64 != left.min(PAGE_KEYS) {
                let (keys, count) = (page.kvs.len(), page.count);
                let why = format!("a page has {keys} keys and the count {count}; {left} are left");
                return Err(BenchError::Load(why));
            }
            seen.add(&page.kvs, request.revision)?;
            if !page.more {
                return seen.check(expected);
            }
            request.key = [&seen.last_key[..], b"\0"].concat().into();
        }
    }

    /// Lists by RangeStream.
    pub async fn list_as_stream(&self, expected: Listing, revision: i64) -> Result<(), BenchError> {
        let request = pb::RangeRequest { revision, ..prefix_range(expected.prefix) };
        let (mut stream, mut seen) =
            (self.download(RANGE_STREAM, &request).await?, Seen::default());
        while let Some(message) = stream.next_or_end().await? {
            let chunk: pb::RangeStreamResponse = decode(message)?;
            seen.add(&chunk.range_response.unwrap_or_default().kvs, revision)?;
        }
        seen.check(expected)
    }

    /// Receives a backup and discards it. Returns its size.
    pub async fn back_up(&self) -> Result<u64, BenchError> {
        let mut stream = self.download(SNAPSHOT, &pb::SnapshotRequest {}).await?;
        let (mut bytes, mut remaining) = (0, u64::MAX);
        while let Some(message) = stream.next_or_end().await? {
            let chunk: pb::SnapshotResponse = decode(message)?;
            (bytes, remaining) = (bytes + chunk.blob.len() as u64, chunk.remaining_bytes);
        }
        match remaining {
            0 => Ok(bytes),
            _ => Err(BenchError::Load(format!("a backup ended early, after {bytes} bytes"))),
        }
    }
}

/// What a complete list contains.
#[derive(Clone, Copy, Debug)]
pub struct Listing {
    pub prefix: &'static str,
    pub keys: usize,
    pub payload_bytes: u64,
}

/// What a list has returned so far.
#[derive(Default)]
struct Seen {
    keys: usize,
    payload_bytes: u64,
    last_key: Bytes,
}

impl Seen {
    fn add(&mut self, rows: &[KeyValue], revision: i64) -> Result<(), BenchError> {
        for row in rows {
            if row.key <= self.last_key || row.mod_revision > revision {
                let why = format!("{:?} is out of order, or newer than {revision}", row.key);
                return Err(BenchError::Load(why));
            }
            self.keys += 1;
            self.payload_bytes += (row.key.len() + row.value.len()) as u64;
            self.last_key = row.key.clone();
        }
        Ok(())
    }

    fn check(&self, expected: Listing) -> Result<(), BenchError> {
        let (keys, bytes) = (self.keys, self.payload_bytes);
        if (keys, bytes) == (expected.keys, expected.payload_bytes) {
            return Ok(());
        }
        Err(BenchError::Load(format!("a list has {keys} keys and {bytes} bytes: {expected:?}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_unordered_and_too_new_lists_are_rejected() {
        let row = |key: &'static str, mod_revision| KeyValue {
            key: key.into(),
            mod_revision,
            ..Default::default()
        };
        let (mut seen, expected) =
            (Seen::default(), Listing { prefix: "", keys: 2, payload_bytes: 2 });
        seen.add(&[row("a", 5)], 5).expect("the first key");
        seen.check(expected).expect_err("a key is missing");
        seen.add(&[row("a", 5)], 5).expect_err("a duplicate");
        seen.add(&[row("b", 6)], 5).expect_err("a later revision");
        seen.add(&[row("b", 2)], 5).expect("the second key");
        seen.check(expected).expect("a complete list");
    }
}
