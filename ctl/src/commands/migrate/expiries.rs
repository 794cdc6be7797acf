//! Distinguishes revisions caused by lease expiry from clients' writes. Leases go on expiring after
//! the old cluster's clients have stopped, and that must not delay the switch.

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::mvccpb::Event;
use proto::mvccpb::event::EventType;

use super::records::granted_ttl;
use crate::client::Client;
use crate::commands::support::revisions;
use crate::commands::support::watch_stream::{WatchStream, key_request};
use crate::failure::Failure;

/// Whether every revision after `revision` only deleted the keys of one lease that no longer exists. A client's
/// revocation looks the same, which is harmless: that lease expires on the new cluster too.
pub async fn only_expiries_after(client: &Client, revision: i64) -> Result<bool, Failure> {
    let latest = revisions::current(client).await?;
    if latest == revision {
        return Ok(true);
    }
    let request = pb::WatchCreateRequest {
        range_end: Bytes::from_static(b"\0"),
        prev_kv: true,
        ..key_request(Bytes::from_static(b"\0"), revision + 1)
    };
    let number = |event: &Event| event.kv.as_ref().map_or(0, |pair| pair.mod_revision);
    let mut stream = WatchStream::open(client, request).await?;
    while let Some(response) = stream.next(client).await?
        && !response.canceled
    {
        for events in response.events.chunk_by(|a, b| number(a) == number(b)) {
            let Some(lease) = emptied_lease(events) else { return Ok(false) };
            if granted_ttl(client, lease).await?.is_some() {
                return Ok(false);
            }
            if number(&events[0]) >= latest {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// If all events delete keys that were attached to the same lease, returns that lease.
fn emptied_lease(events: &[Event]) -> Option<i64> {
    let lease = |event: &Event| event.prev_kv.as_ref().map_or(0, |pair| pair.lease);
    let first = lease(events.first()?);
    let is_of_it = |it: &Event| it.r#type == EventType::Delete as i32 && lease(it) == first;
    (first != 0 && events.iter().all(is_of_it)).then_some(first)
}
