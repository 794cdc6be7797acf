//! The last hour of this member's rates and latencies, for charts and for `doctor`.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use instar_apply::MachineDigest;
use instar_metrics::Totals;
use parking_lot::Mutex;
use proto::instar::v1::Sample;
use proto::instar::v1::sample::Event;

use crate::limits;

/// The member's counters at one moment.
#[derive(Debug, Clone)]
pub struct Reading {
    pub time: Instant,
    pub totals: Totals,
    pub term: u64,
    pub applied_index: u64,
    pub machine: MachineDigest,
    pub revision: i64,
    pub size_bytes: u64,
}

#[derive(Default)]
pub struct Samples(Mutex<VecDeque<(Instant, Sample)>>);

impl Samples {
    /// Adds the sample between two readings.
    pub fn add(&self, before: &Reading, after: &Reading) {
        let seconds = (after.time - before.time).as_secs_f32().max(1e-3);
        let rate = |before: u64, after: u64| after.saturating_sub(before) as f32 / seconds;
        let (old, new) = (&before.totals, &after.totals);
        // A state names its machine only from its first entry on.
        let has_switched = before.applied_index > 0 && after.machine != before.machine;
        let events = [
            (after.term != before.term).then_some(Event::Election),
            (new.compactions != old.compactions).then_some(Event::Compaction),
            has_switched.then_some(Event::Switch),
        ];
        let sample = Sample {
            age_ms: 0,
            reads: rate(old.reads, new.reads),
            writes: rate(old.writes, new.writes),
            errors: rate(old.errors, new.errors),
            entries: rate(before.applied_index, after.applied_index),
            read_p99: new.read_seconds.quantile_since(&old.read_seconds, 0.99) as f32,
            write_p50: new.write_seconds.quantile_since(&old.write_seconds, 0.5) as f32,
            write_p99: new.write_seconds.quantile_since(&old.write_seconds, 0.99) as f32,
            fsync_p99: new.fsync_seconds.quantile_since(&old.fsync_seconds, 0.99) as f32,
            size_bytes: after.size_bytes,
            revision: after.revision,
            events: events.into_iter().flatten().map(i32::from).collect(),
        };
        let mut samples = self.0.lock();
        if samples.len() == limits::LOAD_SAMPLES {
            samples.pop_front();
        }
        samples.push_back((after.time, sample));
    }

    /// The samples up to an age, oldest first.
    pub fn recent(&self, now: Instant, max_age: Duration) -> Vec<Sample> {
        let samples = self.0.lock();
        let aged = samples.iter().map(|(time, sample)| (now - *time, sample));
        let sample = |(age, sample): (Duration, &Sample)| Sample {
            age_ms: u32::try_from(age.as_millis()).unwrap_or(u32::MAX),
            ..sample.clone()
        };
        aged.filter(|(age, _)| *age <= max_age).map(sample).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_hold_rates_and_events_for_an_hour() {
        let (samples, start) = (Samples::default(), Instant::now());
        let reading = |number: u32| Reading {
            time: start + number * limits::LOAD_INTERVAL,
            totals: Totals { writes: 50 * u64::from(number), ..Totals::default() },
            term: u64::from(number / 999),
            applied_index: number.into(),
            machine: [u8::from(number >= 1_000); 32],
            revision: 1,
            size_bytes: 0,
        };
        (0..1_000).for_each(|number| samples.add(&reading(number), &reading(number + 1)));
        let now = reading(1_000).time;
        assert_eq!(samples.recent(now, Duration::MAX).len(), limits::LOAD_SAMPLES);
        let last = samples.recent(now, 2 * limits::LOAD_INTERVAL).into_iter();
        let last =
            Vec::from_iter(last.map(|it| (it.age_ms, it.writes, Vec::from_iter(it.events()))));
        let (election, switch) = (vec![Event::Election], vec![Event::Switch]);
        assert_eq!(last, [(10_000, 10.0, vec![]), (5_000, 10.0, election), (0, 10.0, switch)]);
    }
}
