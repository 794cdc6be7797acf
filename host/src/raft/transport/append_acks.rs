//! Decides which requests on an append stream need a response, and which responses reach openraft.
//!
//! openraft applies an acknowledgement of entry X to every request that ends at or before X, and
//! treats the send time of the last of them as proof that the peer was following then. An empty
//! request, which only carries a new commit index, ends at the same entry as the request before it.
//! The response to the earlier request would thus confirm the later one, which the peer may never
//! have seen. A leader that was paused between the two could confirm a read with a response from
//! before the pause, while another leader accepts writes.
//!
//! So a response is passed on only if the next outstanding request ends after it. Otherwise it is
//! dropped, and the response to that next request confirms both.
//!
//! An empty request needs no response if none is outstanding that could wrongly confirm it. For a
//! single put, this saves a third of the messages and their wake-ups.
//!
//! Invariant: requests and responses are processed in the order in which openraft produces and
//! consumes them. The Raft runtime has one thread, and openraft handles a response without
//! yielding, so no request is produced in between.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use crate::raft::types::LogId;

/// The outstanding requests of one append stream.
#[derive(Debug, Default)]
pub struct AppendAcks(Mutex<Requests>);

#[derive(Debug, Default)]
struct Requests {
    has_begun: bool,
    /// The last log ID of each request that awaits a response.
    ends: VecDeque<Option<LogId>>,
}

impl AppendAcks {
    /// Registers a request whose last entry (or `prev_log_id`, if it is empty) is `end`. Returns
    /// whether it needs a response.
    pub fn expect(&self, end: Option<LogId>, has_entries: bool) -> bool {
        let mut requests = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // openraft abandons a stream that never got a response, and backs off.
        let is_first = !std::mem::replace(&mut requests.has_begun, true);
        let needs_response = is_first || has_entries || !requests.ends.is_empty();
        if needs_response {
            requests.ends.push_back(end);
        }
        needs_response
    }

    /// Registers a response that acknowledges up to `matching`. Returns whether to pass it to
    /// openraft.
    pub fn settle(&self, matching: Option<LogId>) -> bool {
        let mut requests = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // Older versions respond to every request.
        requests.ends.pop_front_if(|end| *end <= matching);
        requests.ends.front().is_none_or(|next| *next > matching)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::LeaderId;

    fn entry(index: u64) -> Option<LogId> {
        Some(LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index })
    }

    /// Without this, a response from before a leader's pause confirmed a request sent after it. The
    /// deposed leader then served a linearizable read at revision 950 after another member had
    /// served 952.
    #[test]
    fn old_response_does_not_confirm_a_later_request() {
        let requests = AppendAcks::default();
        assert!(requests.expect(entry(7), true));
        assert!(requests.expect(entry(7), false));
        assert!(!requests.settle(entry(7)), "the second request is still outstanding");
        assert!(requests.settle(entry(7)));
    }

    #[test]
    fn responses_in_order_are_all_passed_on() {
        let requests = AppendAcks::default();
        requests.expect(None, false);
        requests.expect(entry(3), true);
        requests.expect(entry(5), true);
        assert!(requests.settle(None));
        assert!(requests.settle(entry(3)));
        assert!(requests.settle(entry(5)));
    }

    #[test]
    fn response_that_covers_a_later_request_is_dropped() {
        let requests = AppendAcks::default();
        requests.expect(entry(3), true);
        requests.expect(entry(5), true);
        assert!(!requests.settle(entry(5)));
        assert!(requests.settle(entry(5)));
    }

    #[test]
    fn empty_request_needs_no_response_on_an_idle_stream() {
        let requests = AppendAcks::default();
        assert!(requests.expect(entry(3), false), "the first request always needs a response");
        assert!(requests.settle(entry(3)));
        assert!(!requests.expect(entry(3), false));
        assert!(requests.expect(entry(4), true));
        assert!(requests.settle(entry(3)), "an older version responds to the empty request too");
        assert!(requests.expect(entry(4), false), "the previous response would confirm it");
        assert!(!requests.settle(entry(4)));
        assert!(requests.settle(entry(4)));
    }
}
