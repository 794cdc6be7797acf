//! Decides a member's next step in a take-over, from its own status and those of its peers.
//!
//! The members elect a winner by Raft's rules, comparing the last entries of their etcd logs. The winner replays
//! its log into a state. The protocol treats that state like a single new Raft entry: a member that has accepted it
//! is more up to date than any etcd log, a later winner that holds it proposes it again, and it is *chosen*
//! (committed) once a quorum has accepted it in the same term. As in joint consensus, a quorum is a majority of the
//! voters in each of the log's configurations.
//!
//! Invariants:
//! - A member reports its log position and votes only after it is fenced, so that etcd can no
//!   longer run on its data. A quorum of votes therefore shows that etcd can commit nothing more,
//!   and that the winner has every committed entry.
//! - At most one state is ever chosen.
//! - Safety holds with outdated statuses, because votes and accepted terms are durable facts.

use proto::instar::log::membership::Voters;
use proto::instar::peer::takeover_status::Phase;
use proto::instar::peer::{AcceptedState, TakeoverStatus as Status};

#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    Wait,
    /// Replay this member's log into a new state, and enter the phase `Checked`.
    DryRun,
    Fence,
    Vote {
        term: u64,
        candidate: u64,
    },
    /// Propose and accept this member's state: the one that it has already accepted, or else its replayed log.
    Propose(AcceptedState),
    /// Copy the winner's state, and accept it.
    Fetch {
        winner: u64,
        state: AcceptedState,
    },
    /// The accepted state is chosen.
    Finish,
}

/// `peers` are the other members that run Instar and have responded recently.
pub fn next_step(own: &Status, peers: &[Status]) -> Step {
    let all: Vec<&Status> = peers.iter().chain([own]).collect();
    match own.phase() {
        Phase::Waiting if has_majority(own, &all) => Step::DryRun,
        Phase::Checked if has_majority(own, &all) => Step::Fence,
        Phase::Waiting | Phase::Checked => Step::Wait,
        Phase::Fenced => {
            let commit_index =
                all.iter().map(|member| member.commit_index).max().unwrap_or_default();
            let fenced = all.into_iter().filter(|member| member.phase() == Phase::Fenced);
            fenced_step(own, &fenced.collect::<Vec<_>>(), commit_index)
        }
    }
}

/// Whether a quorum that includes this member has reached this member's phase. The configurations of a member that
/// may have missed a membership change are ignored: etcd could still have a quorum of the real voters.
fn has_majority(own: &Status, all: &[&Status]) -> bool {
    let commit_index = all.iter().map(|member| member.commit_index).max().unwrap_or_default();
    let mut current = all.iter().filter(|member| member.config_index >= commit_index);
    current.any(|member| {
        is_voter(&member.configs, own)
            && is_quorum(&member.configs, all, |it| it.phase >= own.phase)
    })
}

/// `commit_index` is the highest that any member reports, fenced or not.
fn fenced_step(own: &Status, all: &[&Status], commit_index: u64) -> Step {
    let (term, voted_for) = vote(own);
    let state = proposal(own);
    if state.term > 0 {
        let has_same = |member: &Status| accepted_term(member) == state.term;
        let is_chosen = is_quorum(&state.configs, all, has_same)
            || all.iter().any(|it| has_same(it) && it.record.as_ref().is_some_and(|r| r.is_chosen));
        // A member that the chosen state removes does not finish: the others may need it for their quorum.
        if is_chosen
            && state.configs.last().is_some_and(|last| last.member_ids.contains(&own.member_id))
        {
            return Step::Finish;
        }
    }
    let newest_term = all.iter().map(|member| vote(member).0).max().unwrap_or(term);
    let mut candidates = all.iter().filter(|it| vote(it) == (newest_term, it.member_id));
    if let Some(winner) = candidates.clone().find(|it| accepted_term(it) == newest_term) {
        return match winner.member_id {
            candidate if (term, voted_for) != (newest_term, candidate) => {
                Step::Vote { term: newest_term, candidate }
            }
            _ if state.term == newest_term => Step::Wait,
            id => Step::Fetch { winner: id, state: proposal(winner) },
        };
    }
    let is_candidate = voted_for == own.member_id && term == newest_term;
    if is_candidate && is_quorum(&state.configs, all, |member| vote(member) == vote(own)) {
        return Step::Propose(AcceptedState { term, ..state });
    }
    if term < newest_term
        && let Some(candidate) = candidates.find(|member| position(member) >= position(own))
    {
        return Step::Vote { term: newest_term, candidate: candidate.member_id };
    }
    let is_split = all.iter().any(|member| vote(member).0 == term && vote(member) != vote(own));
    if best_candidate(all, commit_index) != Some(own.member_id) || is_candidate && !is_split {
        return Step::Wait;
    }
    let etcd_term = all.iter().map(|member| member.etcd_term).max().unwrap_or_default();
    Step::Vote { term: newest_term.max(etcd_term).saturating_add(1), candidate: own.member_id }
}

/// The member with the latest position among those that can win. Only it campaigns, so that an
/// election usually takes one round.
fn best_candidate(all: &[&Status], commit_index: u64) -> Option<u64> {
    let can_win = |candidate: &&&Status| {
        let configs = proposal(candidate).configs;
        // Winning the votes implies this, unless the member's files were rolled back to a time with fewer voters.
        let has_committed = accepted_term(candidate) > 0 || candidate.last_index >= commit_index;
        has_committed
            && is_voter(&configs, candidate)
            && is_quorum(&configs, all, |member| position(member) <= position(candidate))
    };
    let best = all.iter().filter(can_win).max_by_key(|it| (position(it), it.member_id));
    best.map(|member| member.member_id)
}

/// The state that a member proposes if it wins. Its term is 0 if it has not been accepted.
fn proposal(member: &Status) -> AcceptedState {
    let accepted = member.record.as_ref().and_then(|record| record.accepted.clone());
    accepted.unwrap_or_else(|| AcceptedState {
        term: 0,
        configs: member.configs.clone(),
        last_term: member.last_term,
        last_index: member.last_index,
    })
}

/// The term and the candidate of a member's last vote.
fn vote(member: &Status) -> (u64, u64) {
    member.record.as_ref().map_or((0, 0), |record| (record.term, record.voted_for))
}

fn accepted_term(member: &Status) -> u64 {
    member.record.as_ref().and_then(|it| it.accepted.as_ref()).map_or(0, |state| state.term)
}

fn position(member: &Status) -> (u64, u64, u64) {
    match accepted_term(member) {
        0 => (0, member.last_term, member.last_index),
        term => (term, 0, 0),
    }
}

fn is_voter(configs: &[Voters], member: &Status) -> bool {
    configs.iter().any(|voters| voters.member_ids.contains(&member.member_id))
}

fn is_quorum(configs: &[Voters], all: &[&Status], counts: impl Fn(&Status) -> bool) -> bool {
    let has_majority = |voters: &Voters| {
        let counted = |id: &&u64| all.iter().any(|it| it.member_id == **id && counts(it));
        voters.member_ids.iter().filter(counted).count() > voters.member_ids.len() / 2
    };
    !configs.is_empty() && configs.iter().all(has_majority)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proto::instar::peer::TakeoverRecord;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn member(member_id: u64, configs: &[&[u64]], phase: Phase) -> Status {
        let configs = configs.iter().map(|ids| Voters { member_ids: ids.to_vec() }).collect();
        let record = Some(TakeoverRecord::default());
        Status { member_id, configs, phase: phase.into(), record, ..Status::default() }
    }

    #[test]
    fn nothing_happens_without_a_majority_of_voters_in_every_configuration() {
        let step = |configs: &[&[u64]], running: &[u64]| {
            let all: Vec<_> =
                running.iter().map(|id| member(*id, configs, Phase::Waiting)).collect();
            next_step(&all[0], &all[1..])
        };
        assert_eq!(step(&[&[1, 2, 3]], &[1]), Step::Wait);
        assert_eq!(step(&[&[1, 2, 3]], &[1, 2]), Step::DryRun);
        assert_eq!(step(&[&[1, 2, 3]], &[1, 9]), Step::Wait, "9 is a learner");
        assert_eq!(step(&[&[1, 2, 3]], &[9, 1, 2]), Step::Wait, "a learner joins later");
        assert_eq!(step(&[&[1, 2, 3, 4]], &[1, 2]), Step::Wait);
        assert_eq!(step(&[&[1, 2, 3], &[1, 2, 3, 4]], &[1, 2]), Step::Wait);
        assert_eq!(step(&[&[1, 2, 3], &[1, 2, 3, 4]], &[1, 2, 4]), Step::DryRun);
        assert_eq!(step(&[&[]], &[1]), Step::Wait, "a member that has received no entry");
    }

    #[test]
    fn member_is_fenced_only_after_a_majority_has_passed_the_dry_run() {
        let of_three = |id, phase| member(id, &[&[1, 2, 3]], phase);
        let own = of_three(1, Phase::Checked);
        assert_eq!(next_step(&own, &[of_three(2, Phase::Waiting)]), Step::Wait);
        assert_eq!(next_step(&own, &[of_three(2, Phase::Checked)]), Step::Fence);
        assert_eq!(next_step(&own, &[of_three(2, Phase::Fenced)]), Step::Fence);
    }

    #[test]
    fn outdated_configuration_does_not_start_a_takeover() {
        let at = |index, status| Status { commit_index: index, config_index: index, ..status };
        let outdated = at(5, member(1, &[&[1, 2, 3]], Phase::Waiting));
        let current = at(9, member(2, &[&[1, 2, 3, 4, 5]], Phase::Waiting));
        assert_eq!(next_step(&outdated, std::slice::from_ref(&current)), Step::Wait);
        assert_eq!(next_step(&current, &[outdated]), Step::Wait);
    }

    #[test]
    fn member_that_lacks_a_committed_entry_does_not_elect_itself() {
        let alone = Status { last_index: 5, ..member(1, &[&[1]], Phase::Fenced) };
        let peer =
            |commit_index| Status { commit_index, ..member(2, &[&[1, 2, 3]], Phase::Checked) };
        assert_eq!(next_step(&alone, &[peer(5)]), Step::Vote { term: 1, candidate: 1 });
        assert_eq!(next_step(&alone, &[peer(6)]), Step::Wait);
    }

    /// Fenced members that act on partial and outdated statuses.
    struct Cluster {
        members: Vec<Status>,
        /// Every status that a member has had.
        history: Vec<Status>,
        /// For each member that has finished, the member whose log its state replays.
        finished: BTreeMap<u64, u64>,
        sources: BTreeMap<u64, u64>,
    }

    impl Cluster {
        fn step(&mut self, at: usize, peers: &[Status]) {
            let (id, step) = (self.members[at].member_id, next_step(&self.members[at], peers));
            let mut record = self.members[at].record.clone().expect("a record");
            match step {
                _ if record.is_chosen => {}
                Step::Vote { term, candidate } => {
                    assert!(term >= record.term);
                    (record.term, record.voted_for) = (term, candidate);
                }
                Step::Propose(state) => {
                    self.sources.entry(id).or_insert(id);
                    record.accepted = Some(state);
                }
                Step::Fetch { winner, state }
                    if accepted_term(&self.members[winner as usize - 1]) == state.term =>
                {
                    self.sources.insert(id, self.sources[&winner]);
                    record.accepted = Some(state);
                }
                Step::Finish => {
                    record.is_chosen = true;
                    self.finished.insert(id, self.sources[&id]);
                }
                _ => {}
            }
            self.members[at].record = Some(record);
            self.history.push(self.members[at].clone());
        }
    }

    fn run(seed: u64) {
        let mut random = StdRng::seed_from_u64(seed);
        let ids: Vec<u64> = (1..=random.random_range(1..=5)).collect();
        let fenced = |id: &u64| {
            let (last_term, last_index) = (random.random_range(2..4), random.random_range(5..8));
            let status = member(*id, &[&ids], Phase::Fenced);
            Status { last_term, last_index, etcd_term: random.random_range(3..6), ..status }
        };
        let members: Vec<Status> = ids.iter().map(fenced).collect();
        let (logs, history) = (members.clone(), members.clone());
        let mut cluster =
            Cluster { members, history, finished: BTreeMap::new(), sources: BTreeMap::new() };
        for _ in 0..random.random_range(0..120) {
            let at = random.random_range(0..ids.len());
            let seen = |id: &u64| {
                let mut statuses = cluster.history.iter().rev().filter(|it| it.member_id == *id);
                let age = if random.random_bool(0.7) { 0 } else { random.random_range(0..6) };
                statuses.nth(age).filter(|_| random.random_bool(0.6)).cloned()
            };
            let peers: Vec<Status> =
                ids.iter().filter(|id| **id != ids[at]).filter_map(seen).collect();
            cluster.step(at, &peers);
        }
        // With a working network a state is chosen. The other members then copy it.
        for at in (0..ids.len()).cycle().take(12 * ids.len()) {
            let mut peers = cluster.members.clone();
            peers.remove(at);
            cluster.step(at, &peers);
        }
        let source =
            *cluster.finished.values().next().unwrap_or_else(|| panic!("seed {seed}: stuck"));
        assert!(cluster.finished.values().all(|it| *it == source), "seed {seed}: two states");
        let covered = logs.iter().filter(|it| position(it) <= position(&logs[source as usize - 1]));
        assert!(covered.count() > ids.len() / 2, "seed {seed}: a committed entry may be lost");
    }

    #[test]
    fn exactly_one_state_is_chosen_and_has_every_committed_entry() {
        let first = std::env::var("INSTAR_SEED").ok().and_then(|seed| seed.parse().ok());
        let first: u64 = first.unwrap_or_else(rand::random);
        println!("INSTAR_SEED={first}");
        (0..2_000).for_each(|offset| run(first.wrapping_add(offset)));
    }
}
