//! Remembers the member that an operator last asked to become leader. The old leader sends this choice along
//! with the leadership transfer, so that the new leader does not immediately transfer leadership to a member
//! of higher priority (`placement::handover`).

use std::time::Instant;

use parking_lot::Mutex;

use crate::limits;

#[derive(Debug, Default)]
pub struct OperatorChoice(Mutex<Option<Choice>>);

#[derive(Debug, Clone, Copy)]
struct Choice {
    member_id: u64,
    /// The term of the leader that got the request.
    term: u64,
    at: Instant,
}

impl OperatorChoice {
    pub fn record(&self, member_id: u64, term: u64) {
        let choice = Choice { member_id, term, at: Instant::now() };
        *self.0.lock() = Some(choice);
    }

    /// Whether the leader of `term` was asked to transfer to this member.
    pub fn is_requested(&self, member_id: u64, term: u64) -> bool {
        self.get().is_some_and(|it| (it.member_id, it.term) == (member_id, term))
    }

    /// Whether this member, which leads in `term`, ignores leader priorities because an operator chose it.
    /// That ends with the next election, or after `limits::OPERATOR_LEADER_HOLD`.
    pub fn holds(&self, member_id: u64, term: u64, now: Instant) -> bool {
        self.get().is_some_and(|it| {
            let is_recent = now < it.at + limits::OPERATOR_LEADER_HOLD;
            it.member_id == member_id && term <= it.term.saturating_add(1) && is_recent
        })
    }

    fn get(&self) -> Option<Choice> {
        *self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn choice_holds_for_its_member_until_it_expires_or_another_election() {
        let (choice, before) = (OperatorChoice::default(), Instant::now());
        choice.record(2, 5);
        assert!(choice.is_requested(2, 5) && !choice.is_requested(2, 7));
        assert!(choice.holds(2, 6, before + limits::OPERATOR_LEADER_HOLD / 2));
        assert!(!choice.holds(2, 6, Instant::now() + limits::OPERATOR_LEADER_HOLD));
        assert!(!choice.holds(3, 6, before) && !choice.holds(2, 7, before));
    }
}
