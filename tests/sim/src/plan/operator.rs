//! What a seed decides about its operator. `operator` does it.

use rand::RngExt;
use rand::rngs::StdRng;

use super::one_of;

/// A seed has an operator if it ends in one of these digits.
const LAST_DIGITS: [u64; 4] = [3, 7, 8, 9];

/// What happens to the data directory of a member while the others keep a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    Wipe,
    /// The same, while the only voter that it reaches lacks the last writes.
    WipeNextToLaggingVoter,
    /// It is replaced by an earlier copy.
    OldCopy,
    /// Its log or its identity is deleted.
    MissingFile,
}

/// What the operator does wrong while the cluster is healthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// A voter restarts with `--force-new-cluster`.
    LeftoverForce,
    /// A voter loses its disk, and its `--initial-cluster` has no other member.
    ListsOnlyItself,
    /// The directory of a replaced member starts on another host.
    RemovedMemberStarts,
    RestoreOnOneMember,
}

/// An action that ends the cluster's history, or begins a second one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disaster {
    /// One voter starts with `--force-new-cluster` while the others are down, and they return.
    ForcedCluster,
    /// A majority of the voters is wiped, and a survivor later forces a new cluster.
    LostMajority,
    /// The voters are restored from a backup, with their old IDs.
    Restore,
    /// All voters are wiped, and found a cluster with their old IDs.
    Reinstall,
    /// Voters on old copies of their directories elect a leader that lacks an acknowledged write.
    ForgottenWrite,
}

#[derive(Debug)]
pub struct Operator {
    pub has_auto_join: bool,
    pub losses: Vec<Loss>,
    pub sets_clocks: bool,
    /// Whether the cluster starts in the oldest execution environment.
    pub has_upgrade: bool,
    pub disaster: Option<Disaster>,
    pub mistake: Option<Mistake>,
}

impl Operator {
    pub fn is_in(seed: u64) -> bool {
        LAST_DIGITS.contains(&(seed % 10))
    }

    pub(super) fn new(seed: u64, random: &mut StdRng) -> Self {
        let has_auto_join = random.random_bool(0.6);
        let mut losses = vec![one_of(random, &[Loss::Wipe, Loss::WipeNextToLaggingVoter])];
        let mut disasters = vec![
            Disaster::ForcedCluster,
            Disaster::Restore,
            Disaster::Reinstall,
            Disaster::ForgottenWrite,
        ];
        let mut mistakes = vec![Mistake::LeftoverForce];
        if random.random() {
            losses.push(Loss::OldCopy);
        }
        if has_auto_join {
            losses.push(one_of(random, &[Loss::Wipe, Loss::MissingFile]));
            // Without the flag, an empty majority founds a new cluster, as documented.
            disasters.push(Disaster::LostMajority);
            mistakes.extend([
                Mistake::ListsOnlyItself,
                Mistake::RemovedMemberStarts,
                Mistake::RestoreOnOneMember,
            ]);
        }
        let disaster = one_of(random, &disasters);
        Self {
            has_auto_join,
            losses,
            sets_clocks: random.random_bool(0.4),
            has_upgrade: random.random_bool(0.2),
            disaster: random.random_bool(0.75).then_some(disaster),
            // Not from `random`, so that the rest of each seed's plan stays as it was.
            mistake: mistakes.get((seed / 10 % 5) as usize).copied(),
        }
    }
}
