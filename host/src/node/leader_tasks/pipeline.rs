//! Proposes the steps of one task, several at a time, so that slow links do not limit its rate.
//!
//! A step that does not name its position, such as a compaction's, is the same command every time,
//! so the next can be proposed before the previous one is applied. Each applied step of that command
//! allows one more in flight. A step that names its position is never the same twice, and stays
//! alone. Surplus steps at the end of a task are stale, as when two leaders propose one.
//!
//! Invariants:
//! - Overlapping steps are spaced by twice the time that applying the last one took. They use about
//!   half of the apply thread's time at most, and a client's write seldom waits for more than one.
//! - Steps that dirty many pages wait for the disk, so that applying never blocks on those.

use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use instar_config::limits;
use instar_env::RarePath;
use tokio::time::{Instant, sleep_until};

use crate::raft::error::ProposeError;
use crate::raft::status::Checkpoints;

/// The shortest interval between overlapping steps: the resolution of timers.
const MIN_INTERVAL: Duration = Duration::from_millis(1);
/// The longest wait for a heavy checkpoint in progress, during which reads are slow. It is bounded
/// because the disk is never idle under constant writes.
const DISK_WAIT: Duration = Duration::from_millis(20);
/// How many steps may be taken per heavy checkpoint. Each can dirty hundreds of pages, and applying would
/// block if the disk fell too far behind.
const MAX_STEPS_PER_CHECKPOINT: u32 = 16;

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
    let mut sent_at = Instant::now();
    let mut interval = MIN_INTERVAL;
    while let Some(step) = next() {
        if current.as_ref() != Some(&step) {
            current = Some(step.clone());
            window = 1;
        }
        let is_due = in_flight.len() < window && Instant::now() >= sent_at + interval;
        if is_due || in_flight.is_empty() {
            throttle.step(checkpoints).await;
            if !in_flight.is_empty() {
                RarePath::StepsOverlapped.reached();
            }
            in_flight.push(submit(step.clone()).map(move |result| (step, result)));
            sent_at = Instant::now();
        }
        let has_room = in_flight.len() < window;
        tokio::select! {
            biased;
            Some((step, result)) = in_flight.next() => match result {
                Ok(apply_time) => {
                    interval = (apply_time * 2).max(MIN_INTERVAL);
                    if current == Some(step) {
                        window = (window + 1).min(limits::BACKGROUND_STEPS);
                    }
                }
                Err(StepError::Rejected(_)) if next().as_ref() != Some(&step) => {}
                Err(error) => return Err(error),
            },
            () = sleep_until(sent_at + interval), if has_room => {}
        }
    }
    Ok(())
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
        let began = Instant::now();
        let (ends, longest_wait) = (RefCell::new(Vec::new()), Cell::new(Duration::ZERO));
        let next = || {
            let applied = ends.borrow().iter().filter(|end| **end <= Instant::now()).count() as u32;
            (applied < STEPS).then(|| command(applied))
        };
        let submit = |_| {
            let (mut ends, committed) = (ends.borrow_mut(), Instant::now() + ROUND_TRIP);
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
        assert_eq!(run(next, submit, &no_checkpoints()).await, Ok(()));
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

    #[tokio::test(start_paused = true)]
    async fn slow_steps_do_not_overlap() {
        let run = simulate(ROUND_TRIP * 2, |_| 0).await;
        assert_eq!((run.proposed, run.longest_wait), (STEPS, Duration::ZERO));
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
        assert_eq!(run(|| steps.next(), submit, &no_checkpoints()).await, Err(rejection()));
        assert_eq!(steps.next(), None, "the first step was stale, and the second was proposed");
    }
}
