//! Records when a thread was recently busy, so that the report of a slow request can say what it waited for.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::limits::{TIMELINE_PERIODS, TIMELINE_STEP};

/// One thread records, and only a slow request reads, so the lock is rarely contended.
#[derive(Default)]
pub struct Timeline(Mutex<State>);

#[derive(Default)]
struct State {
    periods: VecDeque<Period>,
    /// The start of the work in progress. A hung disk never ends it.
    busy_since: Option<Instant>,
}

/// One piece of work, or several short ones.
struct Period {
    began: Instant,
    ended: Instant,
    busy: Duration,
}

impl Timeline {
    /// Records work from `began` until the guard is dropped.
    pub fn begin(&self, began: Instant) -> Busy<'_> {
        self.0.lock().busy_since = Some(began);
        Busy { timeline: self, began }
    }

    pub fn add(&self, began: Instant, busy: Duration) {
        let (State { periods, busy_since }, ended) = (&mut *self.0.lock(), began + busy);
        *busy_since = None;
        match periods.back_mut() {
            Some(last) if ended - last.began <= TIMELINE_STEP => {
                last.ended = ended;
                last.busy += busy;
            }
            _ => {
                if periods.len() == TIMELINE_PERIODS {
                    periods.pop_front();
                }
                periods.push_back(Period { began, ended, busy });
            }
        }
    }

    /// How long the thread was busy between two moments, to within `TIMELINE_STEP` at either end.
    pub fn busy_between(&self, from: Instant, to: Instant) -> Duration {
        let state = self.0.lock();
        let overlap = |began: Instant, ended: Instant| ended.min(to) - began.max(from);
        let periods = state.periods.iter().rev().take_while(|period| period.ended > from);
        let past = periods.map(|period| period.busy.min(overlap(period.began, period.ended)));
        past.chain(state.busy_since.map(|began| overlap(began, to))).sum()
    }
}

pub struct Busy<'a> {
    timeline: &'a Timeline,
    began: Instant,
}

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        self.timeline.add(self.began, self.began.elapsed());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_time_is_clipped_and_includes_work_in_progress() {
        let (timeline, start, ms) = (Timeline::default(), Instant::now(), Duration::from_millis);
        for (began, busy) in [(0, 100), (200, 1), (202, 1), (300, 100)] {
            timeline.add(start + ms(began), ms(busy));
        }
        let between = |from, to| timeline.busy_between(start + ms(from), start + ms(to));
        assert_eq!([between(50, 310), between(100, 200), between(400, 900)], [62, 0, 0].map(ms));
        let _busy = timeline.begin(start + ms(500));
        assert_eq!(between(350, 900), ms(450));
    }
}
