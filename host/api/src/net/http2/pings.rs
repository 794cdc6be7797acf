//! Limits how often a client may ping, like grpc-go's keepalive enforcement
//! (internal/transport/http2_server.go).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::limits;

/// The ping history of a connection, as grpc-go keeps it.
#[derive(Debug)]
pub struct Pings {
    min_time: Duration,
    /// Calls in flight.
    calls: Arc<AtomicUsize>,
    last: Option<Instant>,
    strikes: u32,
    /// The server has responded to a call since the last ping, so the next ping is not a strike.
    sent_since_ping: bool,
}

impl Pings {
    pub(crate) fn new(min_time: Duration, calls: Arc<AtomicUsize>) -> Pings {
        Pings { min_time, calls, last: None, strikes: 0, sent_since_ping: false }
    }

    pub(super) fn note_response(&mut self) {
        self.sent_since_ping = true;
    }

    /// Counts a ping. Returns whether the client has exceeded the limit.
    pub(super) fn count(&mut self, now: Instant) -> bool {
        let last = self.last.replace(now);
        if std::mem::take(&mut self.sent_since_ping) {
            self.strikes = 0;
            return false;
        }
        let is_idle = self.calls.load(Ordering::Relaxed) == 0;
        let min_interval = if is_idle { limits::IDLE_PING_INTERVAL } else { self.min_time };
        if last.is_some_and(|last| last + min_interval > now) {
            self.strikes += 1;
        }
        self.strikes > limits::PING_STRIKES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strikes_match_grpc_go() {
        let mut pings = Pings::new(Duration::from_secs(5), Arc::new(AtomicUsize::new(1)));
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        // Allowed: at the minimum interval, and at any time after a response.
        assert!(!pings.count(at(0)) && !pings.count(at(5)) && !pings.count(at(10)));
        for _ in 0..10 {
            pings.note_response();
            assert!(!pings.count(at(10)));
        }
        // The third early ping exceeds the limit.
        assert!(!pings.count(at(11)) && !pings.count(at(12)) && pings.count(at(13)));
        // Without a call in flight, the minimum interval is much longer.
        pings.note_response();
        pings.calls.store(0, Ordering::Relaxed);
        assert!(!pings.count(at(20)) && !pings.count(at(30)) && !pings.count(at(40)));
        assert!(pings.count(at(50)));
    }
}
