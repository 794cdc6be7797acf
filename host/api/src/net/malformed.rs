//! Counts and logs the requests that are rejected before any service sees them. Their clients get
//! only an error code, so the log is the one place that has the reason.

use std::fmt::Display;
use std::net::SocketAddr;
use std::time::Instant;

use instar_metrics::metrics;
use parking_lot::Mutex;

use crate::limits;

/// Allows one line per `limits::MALFORMED_LINE_INTERVAL`.
struct Lines {
    next: Option<Instant>,
    omitted: u64,
}

impl Lines {
    /// If a line is allowed, returns how many were not since the previous one.
    fn allow(&mut self, now: Instant) -> Option<u64> {
        if self.next.is_some_and(|next| now < next) {
            self.omitted += 1;
            return None;
        }
        self.next = Some(now + limits::MALFORMED_LINE_INTERVAL);
        Some(std::mem::take(&mut self.omitted))
    }
}

/// `address` is `None` for a Unix socket.
pub(crate) fn report(address: Option<SocketAddr>, reason: &dyn Display) {
    static LINES: Mutex<Lines> = Mutex::new(Lines { next: None, omitted: 0 });
    metrics().calls.malformed.inc();
    let Some(omitted) = LINES.lock().allow(Instant::now()) else { return };
    let remote = address.map_or_else(|| "a Unix socket".to_owned(), |it| it.to_string());
    tracing::warn!("remote-addr" = remote, %reason, omitted, "rejected a malformed request");
}

/// Reports the error that has ended an HTTP/1 connection, if a malformed request caused it.
pub fn report_http1(address: Option<SocketAddr>, error: &hyper::Error) {
    if error.is_parse() {
        report(address, &format_args!("HTTP/1: {error}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_line_counts_the_omitted_ones() {
        let mut lines = Lines { next: None, omitted: 0 };
        let start = Instant::now();
        let mut allow = |halves| lines.allow(start + limits::MALFORMED_LINE_INTERVAL * halves / 2);
        assert_eq!([0, 0, 1, 2, 4].map(&mut allow), [Some(0), None, None, Some(2), Some(0)]);
    }
}
