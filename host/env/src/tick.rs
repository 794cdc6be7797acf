//! Timers for periodic work, aligned so that they expire together.
//!
//! Waking a thread costs more than most periodic work. Each timer therefore ticks when the wall clock is at a
//! multiple of its period, so that a 100 ms loop and a 1 s loop, for example, share a wake-up. The wall clock
//! sets only the phase: if it jumps, one interval becomes shorter or longer, by less than a period.

use std::time::{Duration, Instant, SystemTime};

/// The time of the next tick. A tick that is very close is skipped, or a timer that expires early would tick
/// twice.
pub fn next(period: Duration) -> Instant {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    Instant::now() + until_next(now, period)
}

pub async fn sleep(period: Duration) {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    tokio::time::sleep(until_next(now, period)).await;
}

fn until_next(now: Duration, period: Duration) -> Duration {
    let past = now.as_nanos().checked_rem(period.as_nanos()).unwrap_or(0);
    let left = period - Duration::from_nanos(past as u64);
    if left < period / 16 { left + period } else { left }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_are_multiples_of_their_period_and_never_close_together() {
        let next = |now, period| {
            now + until_next(Duration::from_millis(now), Duration::from_millis(period)).as_millis()
                as u64
        };
        assert_eq!([100, 500, 1_000].map(|period| next(7_930, period)), [8_000; 3]);
        assert_eq!([7_999, 8_000, 8_001].map(|now| next(now, 100)), [8_100; 3]);
        assert_eq!(next(5, 0), 5);
    }
}
