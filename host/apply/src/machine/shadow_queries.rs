//! The reads of a shadow run: the inactive machine answers the queries that the active one has
//! answered, on the same view, and the responses are compared.
//!
//! They have their own queue and thread, so that many reads do not displace the entries. The thread
//! that serves a client never waits here: a read that finds the queue full is skipped and counted.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use instar_env::mpsc::{Receiver, SyncSender};
use instar_runtime::{CallError, LocalFailure, Machine, QueryError, QueryResponse, Rejection};
use instar_storage::{StorageError, View};
use prost::Message;
use proto::instar::kv::Paged;
use proto::instar::v1 as pb;

use super::readable;
use super::shadow::Shared;
use crate::limits;

/// A query, and the active machine's response to it.
pub(super) struct ShadowQuery {
    pub view: Arc<View>,
    pub request: Bytes,
    pub reply: Result<QueryResponse, Rejection>,
}

impl ShadowQuery {
    fn bytes(&self) -> usize {
        self.request.len() + self.reply.as_ref().map_or(0, |reply| reply.body.len())
    }

    /// Queues the query, or counts it as skipped.
    pub fn offer(self, queue: &SyncSender<Self>, shared: &Shared) {
        let bytes = self.bytes();
        let queued = shared.queued_query_bytes.fetch_add(bytes, Ordering::Relaxed);
        if queued + bytes > limits::SHADOW_QUERY_BYTES || queue.try_send(self).is_err() {
            shared.queued_query_bytes.fetch_sub(bytes, Ordering::Relaxed);
            shared.skipped_queries.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Whether a client would notice no difference. A page of a list may come with or without a bookmark.
    fn has_reply(&self, shadow: &Result<QueryResponse, Rejection>) -> bool {
        let is_page = || Paged::decode(&self.request[..]).is_ok_and(|it| it.bookmark.is_some());
        match (&self.reply, shadow) {
            (Ok(active), Ok(shadow)) if active.next != shadow.next && is_page() => {
                active.revision == shadow.revision && active.body == shadow.body
            }
            (active, shadow) => active == shadow,
        }
    }

    /// `shadow` describes the shadow machine's response.
    fn difference(&self, shadow: String) -> pb::Difference {
        let active = readable::reply(&self.request, &self.reply);
        let (active, shadow) = readable::contrasted(active, shadow);
        let index = self.view.applied_state().applied_index();
        pb::Difference {
            first_index: index,
            last_index: index,
            part: "query".to_owned(),
            active,
            shadow,
            command: readable::request(&self.request),
        }
    }
}

/// The query thread's loop. Returns when the run is detached, cancelled or aborted.
pub(super) fn follow(machine: &Machine, queue: &Receiver<ShadowQuery>, shared: &Shared) {
    let mut reader = machine.reader();
    for query in queue.iter() {
        if shared.is_cancelled.load(Ordering::Relaxed) {
            return;
        }
        shared.queued_query_bytes.fetch_sub(query.bytes(), Ordering::Relaxed);
        let reply = match reader.query(&query.view, &query.request) {
            Ok(response) => Ok(Ok(response)),
            Err(QueryError::Rejected(rejection)) => Ok(Err(rejection)),
            Err(QueryError::Failed(CallError::Fault(fault))) => Err(fault),
            // It reads a table of its own newer schema, which exists only after the activation.
            Err(QueryError::Failed(CallError::Local(LocalFailure::Storage(
                StorageError::NoTable(_),
            )))) => {
                shared.skipped_queries.fetch_add(1, Ordering::Relaxed);
                continue;
            }
            Err(QueryError::Failed(CallError::Local(failure))) => {
                shared.lock().aborted = failure.to_string();
                return;
            }
        };
        let differs = !reply.as_ref().is_ok_and(|reply| query.has_reply(reply));
        let has_room =
            |report: &pb::ShadowReport| report.differences.len() < limits::SHADOW_DIFFERENCES;
        let is_described = differs && has_room(&shared.lock());
        // The apply thread takes the lock too, so it is not held while decoding.
        let difference = match &reply {
            _ if !is_described => None,
            Ok(reply) => Some(query.difference(readable::reply(&query.request, reply))),
            Err(fault) => Some(query.difference(format!("failed: {fault}"))),
        };
        let mut report = shared.lock();
        report.queries += 1;
        report.differing_queries += u64::from(differs);
        if has_room(&report) {
            report.differences.extend(difference);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use instar_env::mpsc::sync_channel;
    use instar_storage::host_table::with_host_tables;
    use instar_storage::{State, in_memory};

    use super::*;

    #[test]
    fn continuations_are_compared_unless_they_are_bookmarks() {
        let state = State::open(Path::new(""), &in_memory(), &with_host_tables(&[]));
        let view = state.expect("a state").view();
        let reply = |body: &'static str, next: Option<&'static str>| {
            Ok(QueryResponse { revision: 1, body: body.into(), next: next.map(Bytes::from) })
        };
        for bookmark in [None, Some(Bytes::new())] {
            let is_page = bookmark.is_some();
            let request = Paged { bookmark }.encode_to_vec().into();
            let query = ShadowQuery { view: view.clone(), request, reply: reply("a", Some("b")) };
            assert!(query.has_reply(&reply("a", Some("b"))));
            assert_eq!(query.has_reply(&reply("a", None)), is_page);
            assert!(!query.has_reply(&reply("other", None)));
        }
    }

    #[test]
    fn queries_beyond_the_limits_are_skipped_and_counted() {
        let state = State::open(Path::new(""), &in_memory(), &with_host_tables(&[]));
        let (view, shared) = (state.expect("a state").view(), Shared::default());
        let (sender, queue) = sync_channel(2);
        for bytes in [limits::SHADOW_QUERY_BYTES + 1, 10, 20, 40] {
            let reply = Ok(QueryResponse { revision: 1, body: vec![0; bytes].into(), next: None });
            ShadowQuery { view: view.clone(), request: Bytes::new(), reply }
                .offer(&sender, &shared);
        }
        let queued = std::iter::from_fn(|| queue.try_recv().ok());
        assert_eq!(queued.map(|query| query.bytes()).collect::<Vec<_>>(), [10, 20]);
        assert_eq!(shared.skipped_queries.load(Ordering::Relaxed), 2);
        assert_eq!(shared.queued_query_bytes.load(Ordering::Relaxed), 30);
    }
}
