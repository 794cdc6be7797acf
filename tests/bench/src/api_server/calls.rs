//! The lists, compactions and backups of an API server and its operator. Lists are checked.

use std::fs::File;
use std::io::Write;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::mvccpb::KeyValue;

use crate::grpc::Api;
use crate::message::{get, prefix_range};

const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
const COMPACT: &str = "/etcdserverpb.KV/Compact";
const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";
/// A backup's file is synced after this many bytes. It shares the members' disk, where more unwritten
/// data would delay their fsyncs.
const SYNC_BYTES: u64 = 8 << 20;
/// The page size of Kubernetes' clients.
pub const PAGE_KEYS: i64 = 500;

impl Api {
    /// Compacts, and waits until the member has removed the old revisions.
    pub async fn compact(&self, revision: i64) -> Result<()> {
        let request = pb::CompactionRequest { revision, physical: true };
        self.call::<pb::CompactionResponse>(COMPACT, &request).await.map(|_| ())
    }

    /// Checks that the revisions before `revision` can no longer be read.
    pub async fn check_compacted(&self, revision: i64) -> Result<()> {
        let request = pb::RangeRequest { revision: revision - 1, ..get("/registry".into()) };
        let error = self.range(&request).await.err().context("a compacted revision can be read")?;
        ensure!(error.to_string().contains("compacted"), "a read after a compaction: {error}");
        Ok(())
    }

    /// Lists in pages at `revision` or, if that is 0, at the revision of the first page.
    pub async fn list_in_pages(&self, expected: Listing, revision: i64) -> Result<()> {
        let range = prefix_range(expected.prefix);
        let mut request = pb::RangeRequest { revision, limit: PAGE_KEYS, ..range };
        let mut seen = Seen::default();
        loop {
            let page = self.range(&request).await?;
            if request.revision == 0 {
                request.revision = page.header.unwrap_or_default().revision;
            }
            let left = expected.keys as i64 - seen.keys as i64;
            let (keys, count) = (page.kvs.len() as i64, page.count);
            ensure!(
                count == left && keys == left.min(PAGE_KEYS),
                "a page has {keys} keys and the count {count}; {left} are left"
            );
            seen.add(&page.kvs, request.revision)?;
            if !page.more {
                return seen.check(expected);
            }
            request.key = [&seen.last_key[..], b"\0"].concat().into();
        }
    }

    /// Lists by RangeStream.
    pub async fn list_as_stream(&self, expected: Listing, revision: i64) -> Result<()> {
        let request = pb::RangeRequest { revision, ..prefix_range(expected.prefix) };
        let (mut stream, mut seen) =
            (self.download(RANGE_STREAM, &request).await?, Seen::default());
        while let Some(chunk) = stream.next_or_end::<pb::RangeStreamResponse>().await? {
            seen.add(&chunk.range_response.unwrap_or_default().kvs, revision)?;
        }
        seen.check(expected)
    }

    /// Receives a backup into `file`, or else discards it. Returns its size.
    pub async fn back_up(&self, mut file: Option<File>) -> Result<u64> {
        let mut stream = self.download(SNAPSHOT, &pb::SnapshotRequest {}).await?;
        let (mut bytes, mut remaining) = (0, u64::MAX);
        while let Some(chunk) = stream.next_or_end::<pb::SnapshotResponse>().await? {
            let received = bytes + chunk.blob.len() as u64;
            if let Some(file) = &mut file {
                file.write_all(&chunk.blob).context("cannot write the backup")?;
                if received / SYNC_BYTES > bytes / SYNC_BYTES {
                    file.sync_data().context("cannot sync the backup")?;
                }
            }
            (bytes, remaining) = (received, chunk.remaining_bytes);
        }
        ensure!(remaining == 0, "a backup ended early, after {bytes} bytes");
        Ok(bytes)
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
    fn add(&mut self, rows: &[KeyValue], revision: i64) -> Result<()> {
        for row in rows {
            let is_next = row.key > self.last_key && row.mod_revision <= revision;
            ensure!(is_next, "{:?} is out of order, or newer than {revision}", row.key);
            self.keys += 1;
            self.payload_bytes += (row.key.len() + row.value.len()) as u64;
            self.last_key = row.key.clone();
        }
        Ok(())
    }

    fn check(&self, expected: Listing) -> Result<()> {
        let (keys, bytes) = (self.keys, self.payload_bytes);
        let is_complete = (keys, bytes) == (expected.keys, expected.payload_bytes);
        ensure!(is_complete, "a list has {keys} keys and {bytes} bytes: {expected:?}");
        Ok(())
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
