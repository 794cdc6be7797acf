//! Reads the events of past revisions with a watch, which works on etcd too.
//!
//! A watch request has no end revision. The reader therefore stops at the first event after the
//! wanted range, or at a progress notification.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use instar_plan::read::Span;
use proto::etcdserverpb as pb;
use proto::mvccpb::event::EventType;

use super::watch_stream::{WatchStream, progress_request};
use crate::client::Client;
use crate::commands::rpc;
use crate::failure::Failure;

/// The silence after which progress is requested. etcd before 3.5.13 may respond to that before it
/// has sent all events, which it starts to do within 100 ms.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// Reads the first key of a span at a revision, or the latest for 0. Returns the latest revision.
pub async fn check_revision(client: &Client, span: &Span, revision: i64) -> Result<i64, Failure> {
    let key = span.0.clone();
    let request = pb::RangeRequest { key, revision, count_only: true, ..Default::default() };
    Ok(rpc!(client, Read, kv.range(request))?.header.map_or(0, |header| header.revision))
}

pub struct Event {
    pub key: Bytes,
    pub revision: i64,
    pub is_delete: bool,
}

/// How a read has ended.
#[derive(Debug, PartialEq, Eq)]
pub enum End {
    Complete,
    /// The revisions up to this one are compacted.
    Compacted(i64),
}

/// Visits the events of some revisions in order. The last must not be in the future.
pub async fn read(
    client: &Client,
    (key, range_end): Span,
    revisions: RangeInclusive<i64>,
    mut visit: impl FnMut(Event) -> Result<(), Failure>,
) -> Result<End, Failure> {
    if revisions.is_empty() {
        return Ok(End::Complete);
    }
    let (start_revision, last) = revisions.into_inner();
    let request = pb::WatchCreateRequest {
        key,
        range_end,
        start_revision,
        fragment: true,
        ..Default::default()
    };
    let mut stream = WatchStream::open(client, request).await?;
    loop {
        let response = next(client, &mut stream).await?;
        if response.compact_revision != 0 {
            return Ok(End::Compacted(response.compact_revision));
        }
        if response.canceled {
            return Err(Failure::relayed(response.cancel_reason));
        }
        let mut reached = response.header.map_or(0, |header| header.revision);
        for event in response.events {
            let is_delete = event.r#type() == EventType::Delete;
            let pair = event.kv.unwrap_or_default();
            reached = pair.mod_revision;
            if reached > last {
                return Ok(End::Complete);
            }
            visit(Event { key: pair.key, revision: reached, is_delete })?;
        }
        if reached >= last && !response.fragment {
            return Ok(End::Complete);
        }
    }
}

async fn next(client: &Client, stream: &mut WatchStream) -> Result<pb::WatchResponse, Failure> {
    let requests = stream.requests();
    let ask_for_progress = async {
        loop {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            // It fails while the stream reconnects, or has unsent requests.
            drop(requests.borrow().try_send(progress_request()));
        }
    };
    tokio::select! {
        response = stream.next(client) => {
            response?.ok_or_else(|| Failure::error("the server ended the watch"))
        }
        never = ask_for_progress => never,
    }
}
