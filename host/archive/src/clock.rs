//! Corrects timestamps from a wrong clock, in a sequence whose true order is known.
//!
//! A wrong clock shows as a backward step in the sequence. Either the timestamps before the step are too
//! late, or those after it are too early. The former is assumed if those timestamps began with a forward jump
//! at least as large as the step.
//!
//! A corrected timestamp errs on the late side, so that a search for "before T" excludes a doubtful write. A
//! clock that is ahead at the end of the sequence causes no backward step, and cannot be detected.

use std::time::SystemTime;

/// How far the clocks of members may differ, or a time be late, without counting as wrong.
pub const TOLERANCE_MS: u64 = 10_000;

/// Milliseconds since 1970, or 0 if the clock is set to an earlier date.
pub fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64)
}

/// Changes `times` so that none is more than `TOLERANCE_MS` before the previous one.
pub fn correct(times: &mut [u64], now_ms: u64) {
    for at in 1..times.len() {
        let (before, after) = times.split_at_mut(at);
        let (high, low) = (before[at - 1], after[0]);
        let step = high.saturating_sub(low);
        if step <= TOLERANCE_MS {
            continue;
        }
        let (start, was_ahead) = match before.iter().rposition(|time| *time <= low) {
            Some(last) => (last + 1, before[last + 1] - before[last] + TOLERANCE_MS >= step),
            None => (0, before[0] > now_ms),
        };
        if was_ahead {
            let floor = before[..start].last().copied().unwrap_or(0);
            for time in &mut before[start..] {
                *time = time.saturating_sub(step).max(floor);
            }
        } else if let Some(end) = after.iter().position(|time| *time >= high) {
            let next = after[end];
            after[..end].fill(next);
        } else {
            for time in after {
                *time = time.saturating_add(step).max(high);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The times are in minutes, and it is minute 1,000.
    fn corrected<const N: usize>(times: [u64; N]) -> [u64; N] {
        let mut times = times.map(|time| time * 60_000);
        correct(&mut times, 1_000 * 60_000);
        times.map(|time| time / 60_000)
    }

    #[test]
    fn times_of_a_clock_that_was_ahead_end_at_the_next_right_one() {
        assert_eq!(corrected([10, 11, 9_012, 14, 15]), [10, 11, 14, 14, 15]);
        assert_eq!(corrected([10, 71, 72, 73, 20]), [10, 18, 19, 20, 20]);
        assert_eq!(corrected([9_010, 9_011, 12]), [11, 12, 12]);
        assert_eq!(corrected([10, 9_011, 12, 9_013, 14]), [10, 12, 12, 14, 14]);
    }

    #[test]
    fn times_of_a_clock_that_was_behind_move_to_the_next_right_one() {
        assert_eq!(corrected([100, 101, 0, 1, 105]), [100, 101, 105, 105, 105]);
        assert_eq!(corrected([100, 110, 120, 130, 105, 140]), [100, 110, 120, 130, 140, 140]);
        assert_eq!(corrected([100, 101, 0, 2]), [100, 101, 101, 103]);
    }

    #[test]
    fn idle_time_and_small_differences_are_kept() {
        assert_eq!(corrected([1, 2, 900, 901]), [1, 2, 900, 901]);
        let mut times = [50_000, 49_000, 51_000];
        correct(&mut times, 60_000);
        assert_eq!(times, [50_000, 49_000, 51_000]);
    }
}
