//! The change of one key, and temporary files of messages.

use std::collections::HashSet;
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, IntoInnerError, Read, Seek, Write};

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::mvccpb::KeyValue;

use crate::failure::Failure;

/// The size of a transaction's keys and values: a third of the server's default limit, because
/// each key is sent three times.
const BATCH_BYTES: usize = 512 << 10;

#[derive(Clone, PartialEq, Message)]
pub struct Change {
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// `None` deletes the key.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub value: Option<Bytes>,
    #[prost(int64, tag = "3")]
    pub lease: i64,
    /// The `mod_revision` that the key must have. 0 if it must not exist.
    #[prost(int64, tag = "4")]
    pub guard: i64,
}

impl Change {
    /// The change that turns `current` into `wanted`.
    pub fn new(key: Bytes, wanted: Option<&KeyValue>, current: Option<&KeyValue>) -> Self {
        let value = wanted.map(|it| it.value.clone());
        let lease = wanted.map_or(0, |it| it.lease);
        Self { key, value, lease, guard: current.map_or(0, |it| it.mod_revision) }
    }

    pub fn is_done(&self, current: Option<&KeyValue>) -> bool {
        current.map(|it| (&it.value, it.lease)) == self.value.as_ref().map(|it| (it, self.lease))
    }
}

pub fn get(key: &Bytes, revision: i64) -> pb::RequestOp {
    let range = pb::RangeRequest { key: key.clone(), revision, ..Default::default() };
    pb::RequestOp { request: Some(Request::RequestRange(range)) }
}

/// The results of a transaction's `count` operations, which are all from `get`.
pub fn pairs(response: pb::TxnResponse, count: usize) -> Result<Vec<Option<KeyValue>>, Failure> {
    let pair = |operation: pb::ResponseOp| match operation.response? {
        pb::response_op::Response::ResponseRange(range) => Some(range.kvs.into_iter().next()),
        _ => None,
    };
    let pairs = Vec::from_iter(response.responses.into_iter().filter_map(pair));
    if pairs.len() == count {
        Ok(pairs)
    } else {
        Err(Failure::error("the server's response does not match the transaction"))
    }
}

/// Changes in an unlinked file, so that nothing is left after an interruption.
pub struct Spool(BufWriter<File>);

impl Spool {
    pub fn new() -> Result<Self, Failure> {
        Ok(Self(BufWriter::new(tempfile::tempfile().map_err(no_room)?)))
    }

    pub fn push(&mut self, change: &Change) -> Result<(), Failure> {
        let bytes = change.encode_to_vec();
        let length = self.0.write_all(&bytes.len().to_ne_bytes());
        length.and_then(|()| self.0.write_all(&bytes)).map_err(no_room)
    }

    pub fn finish(self) -> Result<Changes, Failure> {
        let mut file = self.0.into_inner().map_err(IntoInnerError::into_error).map_err(no_room)?;
        file.rewind()?;
        Ok(Changes { file: BufReader::new(file), next: None })
    }
}

pub fn no_room(error: impl std::fmt::Display) -> Failure {
    Failure::error(format!("cannot write a temporary file: {error}"))
        .with_hint("set TMPDIR to a directory with room for the keys and values")
}

pub struct Changes {
    file: BufReader<File>,
    /// A change that did not fit in the last batch.
    next: Option<Change>,
}

impl Changes {
    fn read(&mut self) -> Result<Option<Change>, Failure> {
        if self.next.is_some() || self.file.fill_buf()?.is_empty() {
            return Ok(self.next.take());
        }
        let mut length = [0; size_of::<usize>()];
        self.file.read_exact(&mut length)?;
        let mut bytes = vec![0; usize::from_ne_bytes(length)];
        self.file.read_exact(&mut bytes)?;
        Ok(Some(Change::decode(Bytes::from(bytes)).map_err(std::io::Error::from)?))
    }

    /// The next changes that fit in one transaction. `None` at the end.
    pub fn batch(&mut self, keys_max: usize) -> Result<Option<Vec<Change>>, Failure> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        let mut keys = HashSet::new();
        while let Some(change) = self.read()? {
            bytes += change.encoded_len();
            // A module can change a key twice in one revision, but a transaction cannot.
            let fits = keys.insert(change.key.clone()) && bytes <= BATCH_BYTES;
            if batch.len() == keys_max || !fits && !batch.is_empty() {
                self.next = Some(change);
                break;
            }
            batch.push(change);
        }
        Ok(Some(batch).filter(|batch| !batch.is_empty()))
    }

    /// Counts the batches, and starts again.
    pub fn count_batches(&mut self, keys_max: usize) -> Result<u64, Failure> {
        let mut count = 0;
        while self.batch(keys_max)?.is_some() {
            count += 1;
        }
        self.file.rewind()?;
        Ok(count)
    }
}
