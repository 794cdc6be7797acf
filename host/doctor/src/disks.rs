//! The check of the members' disks, by the fsync times that they have measured.

use proto::instar::v1 as pb;

use crate::Finding;
use crate::load::member_name;

/// Ten times what etcd recommends, so that a disk that is only mediocre passes.
const FSYNC_SECONDS_MAX: f32 = 0.1;
/// So many samples in a row must be slow, not counting those without a write.
const SLOW_SAMPLES: usize = 2;
const SAMPLE_AGE_MS_MAX: u32 = 60_000;

/// Reports the members whose disks are slow. An idle member measures nothing.
pub fn disks(history: &pb::HistoryResponse) -> Vec<Finding> {
    history.members.iter().filter_map(slow_disk).collect()
}

fn slow_disk(history: &pb::MemberHistory) -> Option<Finding> {
    let recent = history.samples.iter().rev().take_while(|it| it.age_ms <= SAMPLE_AGE_MS_MAX);
    let measured = recent.map(|sample| sample.fsync_p99).filter(|seconds| *seconds > 0.0);
    let last = Vec::from_iter(measured.take(SLOW_SAMPLES));
    if last.len() < SLOW_SAMPLES || last.iter().any(|seconds| *seconds <= FSYNC_SECONDS_MAX) {
        return None;
    }
    let name = member_name(history.member.as_ref()?);
    Some(Finding::Problem(
        format!("{name}: its disk is slow: an fsync takes up to {:.0} ms", last.first()? * 1e3),
        "find what else uses that disk, or move the data directory to a dedicated local SSD",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_and_recent_slowness_is_reported() {
        let is_slow = |samples: &[(u32, f32)]| {
            let sample =
                |&(age_ms, fsync_p99)| pb::Sample { age_ms, fsync_p99, ..Default::default() };
            let samples = samples.iter().map(sample).collect();
            let member = Some(pb::LoadMember::default());
            slow_disk(&pb::MemberHistory { member, samples, ..Default::default() }).is_some()
        };
        assert!(is_slow(&[(15_000, 0.3), (10_000, 0.3), (5_000, 0.0)]));
        assert!(!is_slow(&[(10_000, 0.001), (5_000, 0.3)]));
        assert!(!is_slow(&[(15_000, 0.3), (10_000, 0.3), (5_000, 0.001)]));
        assert!(!is_slow(&[(90_000, 0.3), (5_000, 0.3)]));
    }
}
