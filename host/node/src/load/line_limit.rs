//! The rate limit of the slow-request line.

use std::time::{Duration, Instant};

use crate::limits::SLOW_REQUEST_LINES;

#[derive(Default)]
pub struct LineLimit {
    /// When the current second ends, and the lines that it has had.
    second: Option<(Instant, u64)>,
    /// The lines that were not allowed, until they are reported.
    pub dropped: u64,
}

impl LineLimit {
    pub fn allows(&mut self, now: Instant) -> bool {
        self.second.take_if(|(end, _)| now >= *end);
        let (_, lines) = self.second.get_or_insert((now + Duration::from_secs(1), 0));
        *lines += 1;
        self.dropped += u64::from(*lines > SLOW_REQUEST_LINES);
        *lines <= SLOW_REQUEST_LINES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_second_has_its_own_lines() {
        let (mut limit, start) = (LineLimit::default(), Instant::now());
        let allowed = (0..3_000).filter(|ms| limit.allows(start + Duration::from_millis(*ms)));
        assert_eq!(allowed.count() as u64, 3 * SLOW_REQUEST_LINES);
        assert_eq!(limit.dropped, 3_000 - 3 * SLOW_REQUEST_LINES);
    }
}
