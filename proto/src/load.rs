//! Arithmetic on the load that members report.

use crate::instar::v1::Usage;
use crate::instar::v1::top_request::Sort;

impl Usage {
    /// Adds `more` to this usage. Every metric is summed, except `lag`, which takes the maximum.
    pub fn add(&mut self, more: &Usage) {
        self.requests += more.requests;
        self.bytes_in += more.bytes_in;
        self.bytes_out += more.bytes_out;
        self.refused += more.refused;
        self.work += more.work;
        self.server_time += more.server_time;
        self.queue_time += more.queue_time;
        self.watchers = self.watchers.saturating_add(more.watchers);
        self.lag = self.lag.max(more.lag);
        self.leases = self.leases.saturating_add(more.leases);
    }

    /// The metric by which `sort` orders rows.
    pub fn sorted_by(&self, sort: Sort) -> f64 {
        match sort {
            Sort::Work => self.work,
            Sort::Requests => self.requests,
            Sort::BytesIn => self.bytes_in,
            Sort::BytesOut => self.bytes_out,
            Sort::ServerTime => self.server_time,
            Sort::QueueTime => self.queue_time,
            Sort::Refused => self.refused,
            Sort::Watchers => self.watchers as f64,
            Sort::Lag => self.lag as f64,
            Sort::Leases => self.leases as f64,
        }
    }
}
