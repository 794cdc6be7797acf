//! Fetches a snapshot from whichever of several members proves fastest.
//!
//! Only a transfer shows how fast a source is. The fetch begins with the preferred source. If that transfer
//! is slow and far from complete, the next source is tried in parallel, and the transfer that would finish
//! later is cancelled. A transfer that has stopped may resume, so it is cancelled only once the other has
//! overtaken it. If the receiver's own link is the bottleneck, the first transfer keeps its head start and
//! wins.
//!
//! Invariant: a transfer is cancelled only in favour of another that is receiving data.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, select_all};
use tokio::time::{Instant, sleep_until};

use crate::limits;
use crate::transport::client::{FetchProgress, PeerError};
use crate::transport::error::SnapshotError;

/// Why each source that was tried did not deliver.
pub type Failures = Vec<(u64, PeerError)>;

struct Transfer<'a, T> {
    source_id: u64,
    fetching: BoxFuture<'a, Result<T, PeerError>>,
    progress: FetchProgress,
    /// What had arrived at the last review.
    reviewed_bytes: u64,
}

/// What a review has found of one transfer.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Pace {
    /// Its source is measuring its state, or is frozen.
    NotBegun,
    /// It has not been sending for a whole interval yet.
    Beginning,
    Measured {
        /// Infinite if nothing has arrived.
        seconds_left: f64,
        bytes_per_second: f64,
    },
}

impl Pace {
    fn is_good(self) -> bool {
        let Pace::Measured { seconds_left, bytes_per_second } = self else { return false };
        // Trying another source takes two intervals, so it cannot beat a transfer that ends within that time.
        seconds_left <= 2.0 * limits::SNAPSHOT_REVIEW_INTERVAL.as_secs_f64()
            || bytes_per_second >= limits::SNAPSHOT_GOOD_RATE as f64
    }
}

impl<T> Transfer<'_, T> {
    fn review(&mut self, interval: Duration) -> Pace {
        let (received, size) = self.progress.received_of_size();
        let before = std::mem::replace(&mut self.reviewed_bytes, received);
        if received == 0 {
            return Pace::NotBegun;
        }
        let bytes_per_second = received.saturating_sub(before) as f64 / interval.as_secs_f64();
        let left = size.saturating_sub(received);
        let seconds_left = if left == 0 { 0.0 } else { left as f64 / bytes_per_second };
        let pace = Pace::Measured { seconds_left, bytes_per_second };
        // The first interval understates the rate.
        if before == 0 && !pace.is_good() { Pace::Beginning } else { pace }
    }
}

/// Runs `fetch` for these sources, in order of preference, until one succeeds.
///
/// # Errors
/// None has. If the disk lacks space, no further source is tried.
pub async fn fetch<'a, T, F>(
    source_ids: &[u64],
    fetch: impl Fn(u64, FetchProgress) -> F,
) -> Result<T, Failures>
where
    F: Future<Output = Result<T, PeerError>> + Send + 'a,
{
    let mut untried = source_ids.iter().map(|&source_id| {
        let progress = FetchProgress::default();
        let fetching = fetch(source_id, progress.clone()).boxed();
        Transfer { source_id, fetching, progress, reviewed_bytes: 0 }
    });
    let mut transfers = Vec::new();
    let mut failures = Failures::new();
    let mut trials = 0;
    let mut reviewed = Instant::now();
    loop {
        if transfers.is_empty() {
            let is_full = failures.last().is_some_and(|(_, error)| lacks_space(error));
            match untried.next() {
                Some(transfer) if !is_full => transfers.push(transfer),
                _ => return Err(failures),
            }
            reviewed = Instant::now();
        }
        let ended = tokio::select! {
            biased;
            (result, at, _) = select_all(transfers.iter_mut().map(|it| &mut it.fetching)) => {
                Some((result, at))
            }
            () = sleep_until(reviewed + limits::SNAPSHOT_REVIEW_INTERVAL) => None,
        };
        match ended {
            Some((Ok(fetched), _)) => return Ok(fetched),
            Some((Err(error), at)) => {
                let source_id = transfers.remove(at).source_id;
                tracing::warn!(peer = format!("{source_id:x}"), %error, "cannot fetch a snapshot");
                failures.push((source_id, error));
            }
            None => {
                let needs_trial = review(&mut transfers, reviewed.elapsed());
                reviewed = Instant::now();
                if needs_trial
                    && trials < limits::SNAPSHOT_TRIALS
                    && let Some(transfer) = untried.next()
                {
                    let peer = format!("{:x}", transfer.source_id);
                    tracing::info!(peer, "the snapshot arrives slowly; trying another source too");
                    transfers.push(transfer);
                    trials += 1;
                }
            }
        }
    }
}

fn lacks_space(error: &PeerError) -> bool {
    matches!(error, PeerError::Transfer(SnapshotError::NoSpace(_)))
}

/// Cancels the transfers that have lost. Returns whether another source should be tried.
fn review<T>(transfers: &mut Vec<Transfer<'_, T>>, interval: Duration) -> bool {
    let paces: Vec<Pace> = transfers.iter_mut().map(|it| it.review(interval)).collect();
    let ends = paces.iter().enumerate().filter_map(|(at, pace)| match pace {
        Pace::Measured { seconds_left, .. } if seconds_left.is_finite() => {
            Some((at, *seconds_left))
        }
        _ => None,
    });
    let best = ends.min_by(|a, b| a.1.total_cmp(&b.1)).map(|(at, _)| at);
    let is_good = best.is_some_and(|best| paces[best].is_good());
    if let Some(best) = best {
        let received = Vec::from_iter(transfers.iter().map(|it| it.reviewed_bytes));
        let has_lost = |at: usize| match paces[at] {
            Pace::Measured { seconds_left, .. } if seconds_left.is_finite() => at != best,
            Pace::Measured { .. } => received[at] <= received[best],
            Pace::NotBegun | Pace::Beginning => is_good,
        };
        for at in (0..paces.len()).rev().filter(|at| has_lost(*at)) {
            transfers.remove(at);
        }
    }
    // If the first source is slow, try another at once. But wait until that one is measured before trying a
    // third.
    let is_in_trial = paces.len() > 1 && paces.last() == Some(&Pace::Beginning);
    !is_good && !is_in_trial
}

#[cfg(test)]
mod tests {

    use parking_lot::Mutex;

    use super::*;

    const MB: u64 = 1_000_000;
    const SIZE: u64 = 100 * MB;
    const NEVER: u64 = u64::MAX;

    /// Sources send at a rate until they freeze after some bytes, and one with no rate fails.
    /// Returns the source that delivered, after how many seconds, and those that were tried.
    async fn race(sources: &[(u64, u64)]) -> (Option<u64>, u64, Vec<u64>) {
        let (began, tried) = (Instant::now(), Mutex::new(Vec::new()));
        let send = |id: u64, progress: FetchProgress| {
            let (tried, (rate, freezes_at)) = (&tried, sources[id as usize]);
            async move {
                tried.lock().push(id);
                if rate == 0 {
                    return Err(PeerError::Stalled);
                }
                progress.begin(0, SIZE);
                for sent in (0..SIZE).step_by(rate as usize / 10) {
                    if sent >= freezes_at {
                        std::future::pending::<()>().await;
                    }
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    progress.add(rate / 10);
                }
                Ok(id)
            }
        };
        let ids = Vec::from_iter(0..sources.len() as u64);
        let winner = fetch(&ids, send).await.ok();
        (winner, began.elapsed().as_secs(), tried.into_inner())
    }

    #[tokio::test(start_paused = true)]
    async fn slow_or_frozen_source_is_replaced_within_seconds() {
        let (fast, slow) = ((100 * MB, NEVER), (MB, NEVER));
        assert_eq!(race(&[(20 * MB, NEVER), fast]).await, (Some(0), 5, vec![0]));
        assert_eq!(race(&[slow, fast, fast]).await, (Some(1), 3, vec![0, 1]));
        assert_eq!(race(&[(100 * MB, 0), fast]).await, (Some(1), 3, vec![0, 1]));
        assert_eq!(race(&[(100 * MB, 90 * MB), fast]).await, (Some(1), 5, vec![0, 1]));
        assert_eq!(race(&[slow, slow, fast]).await, (Some(2), 7, vec![0, 1, 2]));
        assert_eq!(race(&[slow, (5 * MB, NEVER)]).await, (Some(1), 22, vec![0, 1]));
    }

    #[tokio::test(start_paused = true)]
    async fn interrupted_transfer_keeps_its_lead() {
        let send = |id: u64, progress: FetchProgress| async move {
            progress.begin(if id == 0 { 90 * MB } else { 0 }, SIZE);
            if id == 0 {
                tokio::time::sleep(Duration::from_secs(20)).await;
            }
            while progress.received_of_size().0 < SIZE {
                tokio::time::sleep(Duration::from_millis(500)).await;
                progress.add(MB);
            }
            Ok(id)
        };
        assert_eq!(fetch(&[0, 1], send).await.ok(), Some(0));
    }

    #[tokio::test(start_paused = true)]
    async fn first_source_stays_unless_another_is_better_and_trials_are_few() {
        let (slow, failing) = ((MB, NEVER), (0, NEVER));
        assert_eq!(race(&[slow; 5]).await, (Some(0), 100, vec![0, 1, 2]));
        assert_eq!(race(&[slow, (MB, 0), failing]).await, (Some(0), 100, vec![0, 1, 2]));
        assert_eq!(race(&[failing; 5]).await, (None, 0, vec![0, 1, 2, 3, 4]));
    }
}
