//! The requests of one API thread in the current interval and the one before it.

use std::time::Instant;

use proto::instar::peer::LoadResponse as Part;
use proto::instar::v1::{TopRequest, Usage};

use super::rows::Table;
use super::source::Source;
use crate::limits::LOAD_INTERVAL;

pub struct Tally {
    previous: Table,
    current: Table,
    /// When the current interval ends.
    ends: Instant,
}

impl Tally {
    pub fn new(now: Instant) -> Tally {
        Tally { previous: Table::default(), current: Table::default(), ends: now + LOAD_INTERVAL }
    }

    pub fn add(
        &mut self,
        now: Instant,
        source: &Source<'_>,
        method: &str,
        key: &[u8],
        usage: &Usage,
    ) {
        self.advance(now);
        self.current.add((source, method), key, usage, || source.row(method));
    }

    /// The rates over both intervals.
    pub fn select(&mut self, now: Instant, request: &TopRequest) -> [Part; 2] {
        self.advance(now);
        let seconds = (2 * LOAD_INTERVAL - (self.ends - now).min(LOAD_INTERVAL)).as_secs_f64();
        [&self.previous, &self.current].map(|table| table.select(request, seconds))
    }

    fn advance(&mut self, now: Instant) {
        if now < self.ends {
            return;
        }
        self.previous = std::mem::take(&mut self.current);
        self.ends += LOAD_INTERVAL;
        if now >= self.ends {
            *self = Tally::new(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scheduler::ClientId;

    #[test]
    fn request_counts_for_two_intervals() {
        let start = Instant::now();
        let mut tally = Tally::new(start);
        let source = Source { client: ClientId::Member, user_agent: b"" };
        tally.add(start, &source, "KV/Put", b"k", &Usage { requests: 1.0, ..Usage::default() });
        let mut requests_per_interval = |intervals| {
            let parts = tally.select(start + LOAD_INTERVAL.mul_f64(intervals), &Default::default());
            let rates =
                parts.iter().flat_map(|part| &part.rows).map(|row| row.usage.unwrap().requests);
            rates.sum::<f64>() * LOAD_INTERVAL.as_secs_f64()
        };
        assert_eq!(requests_per_interval(1.0), 1.0);
        assert_eq!(requests_per_interval(1.6), 0.625);
        assert_eq!(requests_per_interval(2.0), 0.0);
    }
}
