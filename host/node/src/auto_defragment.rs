//! Returns unused space in the state file to the file system, without an operator.
//!
//! New writes reuse the pages that compaction frees. A defragmentation copies all data, so it pays only for space
//! that stays unused: after the data has shrunk, or where a few live values keep mostly empty blocks allocated. It
//! runs only if it frees at least half as much as it copies, which bounds the extra writes. If other programs are
//! about to fill the disk, the file keeps its space for the member's own writes. On a full disk, the member first
//! frees a little space, to see whether another program takes it.
//!
//! A defragmentation also waits if new writes are expected to fill the freed space within 10 minutes. If the disk has
//! no space for the copy, the member warns, and retries after 5 minutes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use instar_env::thread::spawn_blocking;
use instar_env::tick;
use instar_storage::{DiskBudget, StateFormat, View, Views};

use super::Node;
use super::defragment::Pace;
use crate::limits;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The samples over which growth is measured, and in which the space must have been unused.
const SAMPLES: usize = 15;
/// Space is kept if the data grows into it within this many samples: two of Kubernetes' compaction
/// intervals.
const HORIZON_SAMPLES: u64 = 600;
/// The pause after a defragmentation that failed or could not start, and between two probes.
const RETRY_INTERVAL: Duration = Duration::from_secs(300);

/// Runs on the Raft runtime until it shuts down.
pub async fn run(node: Arc<Node>, views: Views) {
    let mut policy = Policy::default();
    let mut next_probe = Instant::now();
    loop {
        tick::sleep(SAMPLE_INTERVAL).await;
        let sample = Sample::of(&views.latest());
        let is_busy = node.status.service.out_of_service().is_some()
            || node.defragmenting.try_lock().is_err();
        if is_busy {
            policy.needed_bytes.clear();
        } else if policy.is_due(&sample) {
            policy.needed_bytes.clear();
            if node.status.budget.keeps_space() {
                if Instant::now() >= next_probe {
                    next_probe = Instant::now() + RETRY_INTERVAL;
                    probe(node.status.budget.clone()).await;
                }
                continue;
            }
            let Sample { file_bytes, needed_bytes, .. } = sample;
            tracing::info!(file_bytes, needed_bytes, "starting an automatic defragmentation");
            match node.defragment_at(Pace::Half).await {
                Ok(()) => {
                    let after = Sample::of(&views.latest());
                    tracing::info!(
                        file_bytes = after.file_bytes,
                        "finished the automatic defragmentation"
                    );
                    policy.learn(&after);
                }
                Err(error) => {
                    tracing::warn!(%error, "the automatic defragmentation failed; retrying later");
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }
}

async fn probe(budget: DiskBudget) {
    let probed = spawn_blocking(move || budget.probe_for_other_programs()).await;
    match probed.unwrap_or_else(|error| Err(error.into())) {
        Ok(()) => tracing::info!(
            "postponing the automatic defragmentation, because another program might take the space \
             that it frees; `instarctl defrag` frees that space at once"
        ),
        Err(error) => {
            tracing::warn!(%error, "cannot free space for an automatic defragmentation; retrying later");
        }
    }
}

#[derive(Clone, Copy)]
struct Sample {
    file_bytes: u64,
    needed_bytes: u64,
    format: StateFormat,
    has_unpacked_rows: bool,
}

impl Sample {
    fn of(view: &View) -> Self {
        Self {
            file_bytes: view.size().file_bytes(),
            needed_bytes: view.size().needed_bytes(),
            format: view.applied_state().format,
            has_unpacked_rows: view.size().has_unpacked_rows(),
        }
    }
}

/// Decides from samples when to defragment.
#[derive(Default)]
struct Policy {
    /// The latest samples, oldest first.
    needed_bytes: VecDeque<u64>,
    /// The size of the last copy as a multiple of its estimate. Some data, such as long keys in a
    /// custom table, needs more than estimated, and must not be copied over and over.
    measured_factor: f64,
}

impl Policy {
    fn is_due(&mut self, sample: &Sample) -> bool {
        self.needed_bytes.push_back(sample.needed_bytes);
        if self.needed_bytes.len() <= SAMPLES {
            return false;
        }
        let oldest = self.needed_bytes.pop_front().unwrap_or_default();
        let growth = sample.needed_bytes.saturating_sub(oldest) * HORIZON_SAMPLES / SAMPLES as u64;
        let highest = self.needed_bytes.iter().copied().fold(oldest, u64::max);
        let factor = match sample.format {
            // Each value is rounded up to a power of two.
            StateFormat::V1 => 2.0,
            StateFormat::V2 => self.measured_factor.max(1.0),
            // Only the copy shows how well the earlier values compress.
            StateFormat::V3 | StateFormat::V4 if sample.has_unpacked_rows => return true,
            StateFormat::V3 | StateFormat::V4 => self.measured_factor.max(1.0),
        };
        let copied = (highest as f64 * factor) as u64;
        let (kept, least_freed) = if sample.has_unpacked_rows {
            // Converting the old rows happens once, and new writes do not reuse their padding.
            (copied, copied / 10)
        } else {
            (copied + growth, copied / 2)
        };
        sample.file_bytes.saturating_sub(kept) >= least_freed.max(limits::RECLAIM_MIN_BYTES)
    }

    fn learn(&mut self, after: &Sample) {
        // The file's fixed overhead would dominate a small sample.
        if after.format >= StateFormat::V2 && after.needed_bytes >= limits::RECLAIM_MIN_BYTES / 4 {
            self.measured_factor = (after.file_bytes as f64 / after.needed_bytes as f64).min(2.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(file_mib: u64, needed_mib: u64) -> Sample {
        let (file_bytes, needed_bytes) = (file_mib << 20, needed_mib << 20);
        Sample { file_bytes, needed_bytes, format: StateFormat::V2, has_unpacked_rows: false }
    }

    /// The second at which a defragmentation is first due, within an hour.
    fn first_due(policy: &mut Policy, at: impl Fn(u64) -> Sample) -> Option<u64> {
        (0..3600).find(|second| policy.is_due(&at(*second)))
    }

    fn due(at: impl Fn(u64) -> Sample) -> Option<u64> {
        first_due(&mut Policy::default(), at)
    }

    #[test]
    fn space_is_returned_after_the_data_has_shrunk() {
        assert_eq!(due(|second| sample(1000, if second < 100 { 1000 } else { 600 })), Some(115));
        assert_eq!(due(|second| sample(1000, 100 + second / 10)), Some(15), "with a few writes");
    }

    #[test]
    fn little_space_is_not_worth_a_copy() {
        assert_eq!(due(|_| sample(1000, 700)), None);
        assert_eq!(due(|_| sample(16, 1)), None);
    }

    #[test]
    fn space_that_every_compaction_cycle_reuses_is_kept() {
        for period in [5, 14, 60, 300] {
            assert_eq!(due(|second| sample(1000, 100 + second % period * 900 / period)), None);
        }
    }

    #[test]
    fn rows_of_format_1_are_converted_once_format_2_is_allowed() {
        let upgraded =
            |_| Sample { format: StateFormat::V3, has_unpacked_rows: true, ..sample(1000, 1000) };
        assert!(due(upgraded).is_some());
        assert_eq!(due(|_| Sample { format: StateFormat::V1, ..sample(2000, 1000) }), None);
        let unpacked = |second| Sample { has_unpacked_rows: true, ..sample(1400, 1000 + second) };
        assert_eq!(due(unpacked), Some(15));
    }

    #[test]
    fn data_that_needs_more_than_estimated_is_copied_only_once() {
        let mut policy = Policy::default();
        assert_eq!(first_due(&mut policy, |_| sample(2000, 1000)), Some(15));
        policy.learn(&sample(2000, 1000));
        assert_eq!(first_due(&mut policy, |_| sample(2000, 1000)), None);
        assert!(first_due(&mut policy, |_| sample(2000, 500)).is_some());
    }
}
