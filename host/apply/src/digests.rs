//! The state digests of recent entries, which members compare to detect divergence.
//!
//! Each digest is chained over all earlier entries. Two members that diverge once differ at every
//! later index, so a few recent digests are enough.

use std::collections::VecDeque;

use parking_lot::Mutex;
use proto::instar::peer as pb;

use crate::limits;

/// The state digest after the entry at `index`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Digest {
    pub index: u64,
    pub digest: u128,
}

impl Digest {
    pub fn to_pb(self) -> pb::Digest {
        pb::Digest { index: self.index, digest: self.digest.to_le_bytes().to_vec().into() }
    }

    /// Returns `None` if the digest has the wrong length.
    pub fn from_pb(digest: &pb::Digest) -> Option<Self> {
        let bytes = digest.digest.as_ref().try_into().ok()?;
        Some(Self { index: digest.index, digest: u128::from_le_bytes(bytes) })
    }
}

/// A ring buffer of the latest digests, in index order. Only the apply thread writes it.
#[derive(Debug, Default)]
pub struct RecentDigests(Mutex<VecDeque<Digest>>);

impl RecentDigests {
    pub fn record(&self, batch: impl IntoIterator<Item = Digest>) {
        let mut ring = self.0.lock();
        for digest in batch {
            // A state that has applied nothing reports index 0, which is also the first entry's.
            assert!(
                ring.back().is_none_or(|last| last.index <= digest.index),
                "digests are recorded in index order"
            );
            if ring.len() == limits::DIGESTS_KEPT {
                ring.pop_front();
            }
            ring.push_back(digest);
        }
    }

    /// Replaces them with one digest, after the state was replaced.
    pub fn restart_from(&self, digest: Digest) {
        let mut ring = self.0.lock();
        ring.clear();
        ring.push_back(digest);
    }

    /// The retained digests of these indices.
    pub fn find(&self, indices: &[u64]) -> Vec<Digest> {
        let ring = self.0.lock();
        let found = |index: &u64| {
            let at = ring.binary_search_by_key(index, |digest| digest.index).ok()?;
            ring.get(at).copied()
        };
        indices.iter().take(limits::DIGESTS_COMPARED).filter_map(found).collect()
    }

    /// Digests spread over the whole ring, newest first, so that a lagging member has some of them
    /// too.
    pub fn sample(&self) -> Vec<Digest> {
        let ring = self.0.lock();
        let step = ring.len().div_ceil(limits::DIGESTS_COMPARED).max(1);
        ring.iter().rev().step_by(step).copied().collect()
    }
}

/// The result of comparing this member's digests with the voters'.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DigestComparison {
    /// A quorum has this member's digest.
    Agrees,
    /// A quorum has a different digest at this index.
    Differs { index: u64 },
    /// All voters responded, and no digest has a quorum.
    Split { index: u64 },
    /// Too few voters responded with comparable digests.
    Unknown,
}

/// Compares this member's digests (newest first) with its peers'. `voters` is the number of voters,
/// and `own_vote` is true if this member is one. A learner has no vote, but compares itself with
/// the voters.
pub fn compare(
    own: &[Digest],
    own_vote: bool,
    voters: usize,
    responses: &[Vec<Digest>],
) -> DigestComparison {
    let quorum = voters / 2 + 1;
    for Digest { index, digest } in own {
        let at_index =
            |response: &Vec<Digest>| response.iter().find(|found| found.index == *index).copied();
        let others: Vec<u128> = responses.iter().filter_map(at_index).map(|it| it.digest).collect();
        let votes = |for_digest: u128| {
            let own_vote = own_vote && for_digest == *digest;
            others.iter().filter(|other| **other == for_digest).count() + usize::from(own_vote)
        };
        if votes(*digest) >= quorum {
            return DigestComparison::Agrees;
        }
        if others.iter().any(|other| votes(*other) >= quorum) {
            return DigestComparison::Differs { index: *index };
        }
        if others.len() + usize::from(own_vote) == voters {
            return DigestComparison::Split { index: *index };
        }
    }
    DigestComparison::Unknown
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digests(pairs: &[(u64, u128)]) -> Vec<Digest> {
        pairs.iter().map(|(index, digest)| Digest { index: *index, digest: *digest }).collect()
    }

    #[test]
    fn only_the_latest_digests_are_kept() {
        let ring = RecentDigests::default();
        let last = limits::DIGESTS_KEPT as u64 + 10;
        ring.record((1..=last).map(|index| Digest { index, digest: u128::from(index) }));
        assert_eq!(ring.find(&[10, 11, last, last + 1]), digests(&[(11, 11), (last, last.into())]));
        let sample = ring.sample();
        assert_eq!(sample[0].index, last);
        assert!(sample.len() <= limits::DIGESTS_COMPARED);
        assert!(sample[sample.len() - 1].index < last / 4);
        ring.restart_from(Digest { index: 3, digest: 4 });
        assert_eq!(ring.sample(), digests(&[(3, 4)]));
    }

    #[test]
    fn quorum_decides_which_digest_is_right() {
        let own = digests(&[(9, 90), (8, 80)]);
        let same = digests(&[(9, 90)]);
        let other = digests(&[(9, 91)]);
        let third = digests(&[(9, 92)]);
        let behind = digests(&[(8, 80)]);
        let nothing = Vec::new();
        let of_three = |responses: &[&Vec<Digest>]| {
            let responses: Vec<_> = responses.iter().map(|response| response.to_vec()).collect();
            compare(&own, true, 3, &responses)
        };
        assert_eq!(of_three(&[&same, &other]), DigestComparison::Agrees);
        assert_eq!(of_three(&[&same]), DigestComparison::Agrees);
        assert_eq!(of_three(&[&behind]), DigestComparison::Agrees);
        assert_eq!(of_three(&[&other, &other]), DigestComparison::Differs { index: 9 });
        assert_eq!(of_three(&[&other, &third]), DigestComparison::Split { index: 9 });
        assert_eq!(of_three(&[&other]), DigestComparison::Unknown);
        assert_eq!(of_three(&[&other, &nothing]), DigestComparison::Unknown);
        assert_eq!(of_three(&[]), DigestComparison::Unknown);
        // A single voter is a quorum. A learner has no vote.
        assert_eq!(compare(&own, true, 1, &[]), DigestComparison::Agrees);
        assert_eq!(
            compare(&own, false, 1, std::slice::from_ref(&other)),
            DigestComparison::Differs { index: 9 }
        );
        assert_eq!(compare(&own, false, 3, &[same.clone(), other]), DigestComparison::Unknown);
        assert_eq!(compare(&[], true, 3, &[same]), DigestComparison::Unknown);
    }
}
