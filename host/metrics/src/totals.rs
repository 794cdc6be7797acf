//! The counters from which a member computes the samples of its charts.

use prometheus::Histogram;
use prometheus::core::Metric;

/// Counts since the process started.
#[derive(Debug, Clone, Default)]
pub struct Totals {
    pub reads: u64,
    pub writes: u64,
    /// Calls that failed through the cluster's fault.
    pub errors: u64,
    pub compactions: u64,
    pub read_seconds: Distribution,
    pub write_seconds: Distribution,
    pub fsync_seconds: Distribution,
}

/// A copy of a histogram: upper bounds, each with the number of observations up to it. The last
/// bound is repeated for the observations beyond it.
#[derive(Debug, Clone, Default)]
pub struct Distribution(Vec<(f64, u64)>);

impl Distribution {
    pub(super) fn of(histogram: &Histogram) -> Distribution {
        let metric = histogram.metric();
        let histogram = metric.get_histogram();
        let buckets = histogram.get_bucket().iter();
        let mut buckets =
            Vec::from_iter(buckets.map(|it| (it.upper_bound(), it.cumulative_count())));
        buckets.extend(buckets.last().map(|(bound, _)| (*bound, histogram.get_sample_count())));
        Distribution(buckets)
    }

    /// A quantile of the observations since `earlier`, interpolated within its bucket as Prometheus
    /// does. 0 if there are none.
    pub fn quantile_since(&self, earlier: &Distribution, share: f64) -> f64 {
        let pairs = self.0.iter().zip(&earlier.0);
        let buckets =
            pairs.map(|((bound, now), (_, then))| (*bound, now.saturating_sub(*then) as f64));
        let rank = share * buckets.clone().next_back().map_or(0.0, |(_, count)| count);
        let mut lower = 0.0;
        let mut below = 0.0;
        for (bound, count) in buckets {
            if count >= rank && count > below {
                return lower + (bound - lower) * (rank - below) / (count - below);
            }
            lower = bound;
            below = count;
        }
        0.0
    }
}

#[cfg(test)]
mod tests {
    use prometheus::HistogramOpts;

    use super::*;

    #[test]
    fn quantile_covers_only_new_observations() {
        let options = HistogramOpts::new("test", "test").buckets(vec![1.0, 2.0, 4.0]);
        let histogram = Histogram::with_opts(options).unwrap();
        histogram.observe(0.5);
        let earlier = Distribution::of(&histogram);
        assert_eq!(earlier.quantile_since(&earlier, 0.5), 0.0);
        [1.5, 3.0, 3.0, 99.0].into_iter().for_each(|value| histogram.observe(value));
        let quantile = |share| Distribution::of(&histogram).quantile_since(&earlier, share);
        assert_eq!([quantile(0.25), quantile(0.5), quantile(0.99)], [2.0, 3.0, 4.0]);
    }
}
