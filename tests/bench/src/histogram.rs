//! Latencies in nanoseconds, in an HDR histogram with three significant digits.

/// Durations up to an hour are counted. No run takes longer.
const MAX_NS: u64 = 3_600_000_000_000;
const SIGNIFICANT_DIGITS: u8 = 3;

pub struct Histogram(hdrhistogram::Histogram<u64>);

impl Default for Histogram {
    fn default() -> Self {
        let histogram = hdrhistogram::Histogram::new_with_max(MAX_NS, SIGNIFICANT_DIGITS);
        Self(histogram.expect("the constant bounds are valid"))
    }
}

impl Histogram {
    pub fn record(&mut self, ns: u64) {
        self.0.saturating_record(ns);
    }

    pub fn merge(&mut self, other: &Self) {
        self.0.add(&other.0).expect("all histograms have the same bounds");
    }

    pub fn count(&self) -> u64 {
        self.0.len()
    }

    /// The mean, or 0 if the histogram is empty.
    pub fn mean_ns(&self) -> f64 {
        self.0.mean()
    }

    /// The duration at a quantile from 0 to 1, or 0 if the histogram is empty.
    pub fn percentile_ns(&self, quantile: f64) -> u64 {
        self.0.value_at_quantile(quantile)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_and_mean_of_a_known_series() {
        let mut histogram = Histogram::default();
        let mut other = Histogram::default();
        for us in 1..=1_000_u64 {
            let target = if us % 2 == 0 { &mut histogram } else { &mut other };
            target.record(us * 1_000);
        }
        histogram.merge(&other);
        assert_eq!(histogram.count(), 1_000);
        assert!((histogram.mean_ns() - 500_500.0).abs() < 500.0);
        for (share, exact) in [(0.5, 500_000.0), (0.99, 990_000.0), (1.0, 1_000_000.0)] {
            let found = histogram.percentile_ns(share) as f64;
            assert!((exact..exact * 1.02).contains(&found), "{share}: {found}");
        }
        assert_eq!(Histogram::default().percentile_ns(0.99), 0);
    }
}
