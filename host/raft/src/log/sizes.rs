//! Estimates the size of a suffix of the Raft log, from about one sample per `SAMPLE_BYTES`.

use std::collections::VecDeque;

const SAMPLE_BYTES: u64 = 256 << 10;

#[derive(Debug, Default)]
pub struct LogSizes {
    appended_bytes: u64,
    /// Pairs of an index and the bytes appended before that entry. Both increase.
    samples: VecDeque<(u64, u64)>,
}

impl LogSizes {
    pub fn append(&mut self, index: u64, bytes: u64) {
        debug_assert!(
            self.samples.back().is_none_or(|(last, _)| *last <= index),
            "indices increase"
        );
        // A large entry gets its own sample. Otherwise it would not count after a small one.
        if self.samples.back().is_none_or(|(_, at)| self.appended_bytes + bytes - at > SAMPLE_BYTES)
        {
            self.samples.push_back((index, self.appended_bytes));
        }
        self.appended_bytes += bytes;
    }

    pub fn truncate_after(&mut self, index: u64) {
        while let Some((_, at)) = self.samples.pop_back_if(|(sampled, _)| *sampled > index) {
            self.appended_bytes = at;
        }
    }

    pub fn purge(&mut self, through: u64) {
        self.samples.drain(..self.first_after(through));
    }

    /// The bytes appended after `index`. Underestimates by at most `SAMPLE_BYTES`.
    pub fn bytes_after(&self, index: u64) -> u64 {
        self.samples.get(self.first_after(index)).map_or(0, |(_, at)| self.appended_bytes - at)
    }

    /// An index after which about `bytes` were appended up to `end`, or 0 if there were no more.
    pub fn index_before(&self, end: u64, bytes: u64) -> u64 {
        let at_end = self.appended_bytes - self.bytes_after(end);
        let Some(start) = at_end.checked_sub(bytes) else { return 0 };
        let sample = self.samples.partition_point(|(_, at)| *at <= start).checked_sub(1);
        sample.map_or(0, |sample| self.samples[sample].0.saturating_sub(1).min(end))
    }

    fn first_after(&self, index: u64) -> usize {
        self.samples.partition_point(|(sampled, _)| *sampled <= index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_follow_appends_truncations_and_purges() {
        let mut sizes = LogSizes::default();
        (1..=40).for_each(|index| sizes.append(index, SAMPLE_BYTES / 4));
        let samples = |sizes: &LogSizes, index| sizes.bytes_after(index) / SAMPLE_BYTES;
        assert_eq!([0, 20, 21, 40].map(|index| samples(&sizes, index)), [10, 5, 4, 0]);
        let before = |end, samples| sizes.index_before(end, samples * SAMPLE_BYTES);
        assert_eq!([before(40, 2), before(20, 2), before(20, 5), before(20, 6)], [32, 12, 0, 0]);
        sizes.truncate_after(32);
        sizes.purge(8);
        assert_eq!([8, 20].map(|index| samples(&sizes, index)), [6, 3]);
        assert_eq!(sizes.samples.len(), 6);
    }

    #[test]
    fn error_is_bounded_for_any_mix_of_sizes() {
        let large = 6 * SAMPLE_BYTES;
        let entries = [large, 10, large, large, 10, 10, SAMPLE_BYTES - 1, 10, large, 10];
        let mut sizes = LogSizes::default();
        (1..).zip(entries).for_each(|(index, bytes)| sizes.append(index, bytes));
        for index in 0..=entries.len() {
            let missed = entries[index..].iter().sum::<u64>() - sizes.bytes_after(index as u64);
            assert!(missed <= SAMPLE_BYTES, "{missed} bytes after entry {index} are not counted");
        }
    }
}
