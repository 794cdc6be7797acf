//! Proposes the steps of one task, several at a time, so that slow links do not limit its rate.
//!
//! Some steps, such as a compaction's, do not name a position and are the same command every time, so the next can
//! be proposed before the previous one is applied. Each applied step of that command allows one more in flight. A
//! step that names its position differs each time, so only one is in flight. Surplus steps at the end of a task are
//! stale and harmless, as when two leaders propose the same step.
//!
//! Invariants:
//! - Steps are spaced by twice the time that applying the last one took. They then use about half
//!   of the apply thread's time, so a slower follower keeps up, and a client's write seldom waits
//!   for more than one step. A member without followers skips the pause when no step is in flight.
//! - No more steps are in flight than that spacing needs over the shortest round trip. More would pile up
//!   while the CPU or a disk is busy, and a client's write would then wait for all of them.
//! - Client writes override both rules: a step is due once clients have written a quarter of what
//!   one compaction step removes. No rate of writes can therefore outrun a compaction.
//! - Steps that dirty many pages are delayed until the disk catches up, so that they never block the apply thread.

use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use instar_env::RarePath;
use instar_raft::error::ProposeError;
use instar_raft::status::Checkpoints;
use tokio::time::{Instant, sleep_until};

use crate::limits;

/// The shortest interval between overlapping steps: the resolution of timers.
const MIN_INTERVAL: Duration = Duration::from_millis(1);
/// The longest wait for a heavy checkpoint in progress, during which reads are slow. It is bounded
/// because the disk is never idle under constant writes.
const DISK_WAIT: Duration = Duration::from_millis(20);
/// How many steps may be taken per heavy checkpoint. Each can dirty hundreds of pages, and applying would
/// block if the disk fell too far behind.
const MAX_STEPS_PER_CHECKPOINT: u32 = 16;
/// A step is due after this many rows were put, or after `STEP_PUT_BYTES`.
const STEP_PUT_ROWS: u64 = 250;
const STEP_PUT_BYTES: u64 = 1 << 20;

/// What else goes on in the cluster.
#[derive(Clone, Copy, Default)]
pub struct Activity {
    pub has_followers: bool,
    /// Counters of the rows that were put. They can restart from zero.
    pub put_rows: u64,
    pub put_bytes: u64,
}

/// Why a step did not advance its task.
#[derive(Debug, PartialEq, Eq)]
pub enum StepError {
    /// With the rejection's message.
    Rejected(String),
    Failed(ProposeError),
}

/// Proposes steps until `next` has none. `submit` proposes one, and its future returns how long
/// applying it took.
///
/// # Errors
/// A proposal failed, or a step that is still the next one was rejected.
pub async fn run<C, F>(
    mut next: impl FnMut() -> Option<C>,
    submit: impl Fn(C) -> F,
    activity: impl Fn() -> Activity,
    checkpoints: &Checkpoints,
) -> Result<(), StepError>
where
    C: Clone + PartialEq,
    F: Future<Output = Result<Duration, StepError>>,
{
    let mut in_flight = FuturesUnordered::new();
    let mut throttle = DiskThrottle::default();
    let mut current = None;
    let mut window = 1;
    let mut pace = Pace::new(activity());
    while let Some(step) = next() {
        if current.as_ref() != Some(&step) {
            current = Some(step.clone());
            window = 1;
            pace.round_trip = Duration::MAX;
        }
        pace.observe(activity());
        if in_flight.len() < window.min(pace.most_in_flight()) && pace.is_due(in_flight.len()) {
            throttle.step(checkpoints).await;
            if !in_flight.is_empty() {
                RarePath::StepsOverlapped.reached();
            }
            let sent_at = Instant::now();
            in_flight.push(submit(step.clone()).map(move |result| (step, sent_at, result)));
            pace.sent();
        }
        let has_room = in_flight.len() < window.min(pace.most_in_flight());
        tokio::select! {
            biased;
            Some((step, sent_at, result)) = in_flight.next() => match result {
                Ok(apply_time) => {
                    pace.applied(sent_at.elapsed(), apply_time);
                    if current == Some(step) {
                        window = (window + 1).min(limits::BACKGROUND_STEPS);
                    }
                }
                Err(StepError::Rejected(_)) if next().as_ref() != Some(&step) => {}
                Err(error) => return Err(error),
            },
            () = sleep_until(pace.next_at()), if has_room => {}
        }
    }
    Ok(())
}

/// Decides when the next step is due.
struct Pace {
    seen: Activity,
    /// The steps that writes have made due, in units of `1 / Self::STEP`.
    owed: u64,
    /// `None` before the first step.
    sent_at: Option<Instant>,
    interval: Duration,
    /// The shortest time in which the current step was committed.
    round_trip: Duration,
}

impl Pace {
    const STEP: u64 = STEP_PUT_ROWS * STEP_PUT_BYTES;

    fn new(seen: Activity) -> Self {
        Self { seen, owed: 0, sent_at: None, interval: MIN_INTERVAL, round_trip: Duration::MAX }
    }

    fn observe(&mut self, now: Activity) {
        let rows = now.put_rows.saturating_sub(self.seen.put_rows);
        let bytes = now.put_bytes.saturating_sub(self.seen.put_bytes);
        let added = rows.saturating_mul(STEP_PUT_BYTES).max(bytes.saturating_mul(STEP_PUT_ROWS));
        let most = limits::BACKGROUND_STEPS as u64 * Self::STEP;
        self.owed = self.owed.saturating_add(added).min(most);
        self.seen = now;
    }

    fn applied(&mut self, latency: Duration, apply_time: Duration) {
        self.interval = (apply_time * 2).max(MIN_INTERVAL);
        self.round_trip = self.round_trip.min(latency.saturating_sub(apply_time));
    }

    fn most_in_flight(&self) -> usize {
        if self.owed >= Self::STEP {
            return usize::MAX;
        }
        // Applying a step takes half an interval.
        (self.round_trip.div_duration_f64(self.interval) + 0.5).ceil() as usize
    }

    fn next_at(&self) -> Instant {
        match self.sent_at {
            Some(sent_at) if self.owed < Self::STEP => sent_at + self.interval,
            _ => Instant::now(),
        }
    }

    fn is_due(&self, in_flight: usize) -> bool {
        self.next_at() <= Instant::now() || in_flight == 0 && !self.seen.has_followers
    }

    fn sent(&mut self) {
        self.sent_at = Some(Instant::now());
        self.owed = self.owed.saturating_sub(Self::STEP);
    }
}

/// Counts the steps since the last checkpoint.
#[derive(Default)]
struct DiskThrottle {
    persisted: u64,
    steps: u32,
}

impl DiskThrottle {
    /// Waits until another step is allowed.
    async fn step(&mut self, checkpoints: &Checkpoints) {
        let on_disk = checkpoints.wait_ended();
        if self.steps < MAX_STEPS_PER_CHECKPOINT {
            drop(tokio::time::timeout(DISK_WAIT, on_disk).await)
        } else {
            on_disk.await
        }
        let persisted = checkpoints.ended();
        if persisted != self.persisted {
            *self = Self { persisted, steps: 0 };
        }
        self.steps += 1;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;

    fn no_checkpoints() -> Checkpoints {
        Checkpoints::new(Default::default())
    }

    const ROUND_TRIP: Duration = Duration::from_millis(20);
    const STEPS: u32 = 400;

    /// What a task of `STEPS` steps did, on a paused clock.
    struct Run {
        took: Duration,
        proposed: u32,
        /// The longest time that a step waited for the apply thread, as a client's write would.
        longest_wait: Duration,
    }

    /// Surplus steps are rejected. `command` maps the number of applied steps to the next command.
    async fn simulate(apply_time: Duration, command: fn(u32) -> u32) -> Run {
        simulate_beside(Activity::default, apply_time, command).await
    }

    async fn simulate_beside(
        activity: impl Fn() -> Activity,
        apply_time: Duration,
        command: fn(u32) -> u32,
    ) -> Run {
        simulate_commits(|| Instant::now() + ROUND_TRIP, activity, apply_time, command).await
    }

    /// `commit` returns when a step that is proposed now is committed.
    async fn simulate_commits(
        commit: impl Fn() -> Instant,
        activity: impl Fn() -> Activity,
        apply_time: Duration,
        command: fn(u32) -> u32,
    ) -> Run {
        let began = Instant::now();
        let (ends, longest_wait) = (RefCell::new(Vec::new()), Cell::new(Duration::ZERO));
        let next = || {
            let applied = ends.borrow().iter().filter(|end| **end <= Instant::now()).count() as u32;
            (applied < STEPS).then(|| command(applied))
        };
        let submit = |_| {
            let (mut ends, committed) = (ends.borrow_mut(), commit());
            let start = ends.last().map_or(committed, |end| committed.max(*end));
            longest_wait.set(longest_wait.get().max(start - committed));
            ends.push(start + apply_time);
            let is_surplus = ends.len() as u32 > STEPS;
            sleep_until(start + apply_time).map(move |()| {
                if is_surplus {
                    Err(StepError::Rejected("the task has finished".to_owned()))
                } else {
                    Ok(apply_time)
                }
            })
        };
        assert_eq!(run(next, submit, activity, &no_checkpoints()).await, Ok(()));
        let proposed = ends.borrow().len() as u32;
        Run { took: began.elapsed(), proposed, longest_wait: longest_wait.get() }
    }

    /// One step per round trip removed 6,000 revisions per second at best.
    #[tokio::test(start_paused = true)]
    async fn repeated_step_is_limited_by_its_cost_instead_of_the_round_trip() {
        for apply_time in [1, 3, 8].map(Duration::from_millis) {
            let run = simulate(apply_time, |_| 0).await;
            let busy = apply_time * STEPS;
            assert!(run.took >= busy * 2, "steps use over half of the time: {:?}", run.took);
            assert!(run.took < busy * 2 + ROUND_TRIP * 8, "{apply_time:?}: {:?}", run.took);
            assert_eq!(run.longest_wait, Duration::ZERO);
            assert!(run.proposed < STEPS + limits::BACKGROUND_STEPS as u32);
        }
    }

    /// A client's write would wait for all steps that are committed together.
    #[tokio::test(start_paused = true)]
    async fn steps_do_not_pile_up_while_commits_stall() {
        let [round_trip, apply_time, stall] = [1, 3, 300].map(Duration::from_millis);
        let stalled = Instant::now() + stall..Instant::now() + stall * 2;
        let commit = || {
            let now = Instant::now();
            if stalled.contains(&now) { stalled.end } else { now + round_trip }
        };
        let followed = || Activity { has_followers: true, ..Activity::default() };
        let run = simulate_commits(commit, followed, apply_time, |_| 0).await;
        assert_eq!(run.longest_wait, Duration::ZERO);
        assert!(run.took <= apply_time * 2 * STEPS + stall, "{:?}", run.took);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_steps_do_not_overlap() {
        let run = simulate(ROUND_TRIP * 2, |_| 0).await;
        assert_eq!((run.proposed, run.longest_wait), (STEPS, Duration::ZERO));
    }

    /// Followers that shared a core fell hundreds of milliseconds behind a leader that had its own.
    #[tokio::test(start_paused = true)]
    async fn slow_steps_leave_half_of_the_time_only_if_there_are_followers() {
        let apply_time = ROUND_TRIP * 10;
        let alone = simulate(apply_time, |_| 0).await;
        assert_eq!(alone.took, (apply_time + ROUND_TRIP) * STEPS);
        let followed = || Activity { has_followers: true, ..Activity::default() };
        let followed = simulate_beside(followed, apply_time, |_| 0).await;
        assert!(followed.took >= apply_time * 2 * (STEPS - 1), "{:?}", followed.took);
    }

    /// With half of the apply thread, a compaction removed fewer rows than the other half wrote.
    #[tokio::test(start_paused = true)]
    async fn many_writes_override_the_spacing() {
        let apply_time = Duration::from_millis(8);
        for (rows, bytes) in [(STEP_PUT_ROWS, 0), (1, STEP_PUT_BYTES)] {
            let began = Instant::now();
            let activity = || {
                let turns = began.elapsed().div_duration_f64(apply_time) as u64;
                Activity { has_followers: true, put_rows: turns * rows, put_bytes: turns * bytes }
            };
            let run = simulate_beside(activity, apply_time, |_| 0).await;
            assert!(run.took < apply_time * STEPS + ROUND_TRIP * 8, "{:?}", run.took);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn step_that_names_its_position_is_proposed_once() {
        assert_eq!(simulate(MIN_INTERVAL, |applied| applied).await.proposed, STEPS);
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_rejection_of_a_current_step_is_an_error() {
        let rejection = || StepError::Rejected("rejected by the test".to_owned());
        let submit = |_| std::future::ready(Err(rejection()));
        let mut steps = [1, 2, 2, 2].into_iter();
        let result = run(|| steps.next(), submit, Activity::default, &no_checkpoints()).await;
        assert_eq!(result, Err(rejection()));
        assert_eq!(steps.next(), None, "the first step was stale, and the second was proposed");
    }
}
