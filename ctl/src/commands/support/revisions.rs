//! Reads every revision of a cluster, in order and without a gap.

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::mvccpb::Event;

use super::watch_stream::WatchStream;
use crate::client::Client;
use crate::commands::rpc;
use crate::failure::{Cause, Failure};

/// Reads a cluster's revision with a linearizable request.
pub async fn current(client: &Client) -> Result<i64, Failure> {
    read_at(client, 0).await
}

/// Like [`current`], but fails unless `revision` can be read.
pub async fn read_at(client: &Client, revision: i64) -> Result<i64, Failure> {
    let key = Bytes::from_static(b"\0");
    let request = pb::RangeRequest { key, revision, count_only: true, ..Default::default() };
    let response = rpc!(client, Read, kv.range(request))?;
    Ok(response.header.map_or(0, |header| header.revision))
}

/// Passes the events of each revision after `last` to `visit`, until something fails.
pub async fn follow(
    client: &Client,
    mut last: i64,
    mut visit: impl AsyncFnMut(i64, Vec<Event>) -> Result<(), Failure>,
) -> Result<std::convert::Infallible, Failure> {
    let revision = |event: &Event| event.kv.as_ref().map_or(0, |pair| pair.mod_revision);
    let missing = |next: i64| Failure {
        cause: Cause::Compacted,
        ..Failure::error(format!("cannot watch from {next}: that revision has been compacted"))
    };
    loop {
        let (key, range_end) = (Bytes::from_static(b"\0"), Bytes::from_static(b"\0"));
        let request = pb::WatchCreateRequest {
            key,
            range_end,
            start_revision: last + 1,
            ..Default::default()
        };
        let mut stream = WatchStream::open(client, request).await?;
        while let Some(response) = stream.next(client).await? {
            if response.compact_revision != 0 {
                return Err(missing(last + 1));
            }
            if response.canceled {
                let failure = Failure::relayed(response.cancel_reason);
                return Err(failure.map(|why| format!("the watch was cancelled: {why}")));
            }
            for events in response.events.chunk_by(|a, b| revision(a) == revision(b)) {
                last += 1;
                // A compaction at the revision of a delete may have removed it.
                if revision(&events[0]) != last {
                    return Err(missing(last));
                }
                visit(last, events.to_vec()).await?;
            }
        }
    }
}
