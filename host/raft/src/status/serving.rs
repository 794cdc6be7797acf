//! Decides whether this member serves clients, and if not, why. Nothing here waits or reads a clock.
//!
//! Invariants:
//! - If a member has several faults, one that keeps it from storing entries is reported first, because the
//!   leader must not count on such a member for a quorum.
//! - Clients are told to retry on another member only if they can be served there: the leader, or a quorum of
//!   the other members, must report that it serves.

use std::sync::Arc;

use proto::instar::v1::ServingState;

const NO_ENTRIES: &str = "the leader's heartbeats reach this member, but its entries do not; check \
    the network between them, above all its MTU, and use another member meanwhile";

const UNREACHED: &str = "the other members have a leader, but it cannot connect to this member; check \
    the firewall and the MTU between them, run `instarctl member update` if this member has moved, and \
    use another member meanwhile";

const COMPILING: &str = "this member is compiling a module or the state machine, which takes some \
    seconds; use another member meanwhile";

/// Why a member cannot use its state. It then serves neither requests nor streams, and does not
/// respond to peers as their leader. It keeps replicating the log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OutOfService {
    #[error("this member's state differs from that of its peers")]
    Corrupt,
    /// The state file is damaged at the given location. Service resumes once a peer's state is
    /// installed.
    #[error("{0}; this member is fetching a peer's state")]
    Damaged(Arc<str>),
    /// The member cannot run the active components, for the given reason. Service resumes as soon
    /// as it can.
    #[error("{0}")]
    Stalled(Arc<str>),
    /// It can run them again, or has been repaired.
    #[error("this member is applying the entries that it missed")]
    CatchingUp,
}

impl OutOfService {
    /// Whether a repair is in progress, after which service resumes automatically.
    pub fn is_repairing(&self) -> bool {
        matches!(self, Self::Damaged(_) | Self::CatchingUp)
    }

    fn state(&self) -> ServingState {
        match self {
            Self::Corrupt => ServingState::Corrupt,
            Self::Damaged(_) => ServingState::Damaged,
            Self::Stalled(_) => ServingState::Stalled,
            Self::CatchingUp => ServingState::CatchingUp,
        }
    }
}

/// What a follower has learned from the last heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaderReport {
    /// The leader has a fault of its own or no disk space, or has not reported yet.
    DoesNotServe,
    Serves,
    /// The leader serves, and its entries do not reach this member.
    ServesWithoutThisMember,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum Role {
    #[default]
    Leaderless,
    /// A quorum of the others serves, but their leader does not reach this member.
    Unreached,
    Follower(LeaderReport),
    Leader {
        /// Why its entries do not reach a quorum.
        cannot_commit: Option<Arc<str>>,
    },
}

/// The facts that decide whether a member serves. They are set and cleared independently.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Conditions {
    pub role: Role,
    pub disk_stall: Option<Arc<str>>,
    /// The applied index at which entries or a snapshot did not fit on the disk, and the error.
    pub lack_of_space: Option<(u64, Arc<str>)>,
    pub is_corrupt: bool,
    pub is_compiling: bool,
    pub damage: Option<Arc<str>>,
    /// `Stalled` or `CatchingUp`.
    pub stall: Option<OutOfService>,
}

impl Conditions {
    pub fn out_of_service(&self) -> Option<OutOfService> {
        match (&self.damage, &self.stall) {
            _ if self.is_corrupt => Some(OutOfService::Corrupt),
            (Some(reason), _) => Some(OutOfService::Damaged(reason.clone())),
            (None, stall) => stall.clone(),
        }
    }

    /// The first of the member's own faults.
    fn fault(&self) -> Option<(ServingState, Arc<str>)> {
        if let Some(reason) = &self.disk_stall {
            return Some((ServingState::DiskStalled, reason.clone()));
        }
        if let Some((_, reason)) = &self.lack_of_space {
            return Some((ServingState::DiskFull, reason.clone()));
        }
        match (&self.role, self.out_of_service()) {
            (Role::Follower(LeaderReport::ServesWithoutThisMember), _) => {
                Some((ServingState::NoEntries, NO_ENTRIES.into()))
            }
            (Role::Unreached, _) => Some((ServingState::NoEntries, UNREACHED.into())),
            (_, Some(why)) => Some((why.state(), why.to_string().into())),
            _ if self.is_compiling => Some((ServingState::Compiling, COMPILING.into())),
            (Role::Leader { cannot_commit: Some(reason) }, None) => {
                Some((ServingState::CannotCommit, reason.clone()))
            }
            _ => None,
        }
    }
}

/// What a member does with its clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientPolicy {
    /// It serves what it can. No other member is known to do better.
    Keep,
    /// The same, but it ends the streams, because it has no state to serve them from.
    EndStreams,
    /// It ends the streams, and makes clients retry their calls on another member.
    SendAway,
}

/// The result of [`decide`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Serving {
    pub state: ServingState,
    /// For the operator. Set exactly if the state is not healthy.
    pub reason: Option<Arc<str>>,
    pub clients: ClientPolicy,
    is_leader: bool,
}

impl Serving {
    /// Why this member does not follow its leader. Requests that need the log then fail at once,
    /// because they would time out. A leader can still commit them on the other members.
    pub fn cannot_follow(&self) -> Option<&Arc<str>> {
        self.reason.as_ref().filter(|_| !self.state.stores_entries() && !self.is_leader)
    }

    /// Why streams must end, so that their clients reconnect.
    pub fn ends_streams(&self) -> Option<&Arc<str>> {
        self.reason.as_ref().filter(|_| self.clients != ClientPolicy::Keep)
    }

    /// Whether a load balancer should route clients here.
    pub fn wants_clients(&self) -> bool {
        self.clients == ClientPolicy::Keep && self.state != ServingState::CannotCommit
    }
}

pub(super) fn decide(conditions: &Conditions) -> Serving {
    let (state, reason) = match (conditions.fault(), &conditions.role) {
        (Some((state, reason)), _) => (state, Some(reason)),
        (None, Role::Leaderless | Role::Unreached) => (ServingState::NoLeader, None),
        (None, Role::Follower(_) | Role::Leader { .. }) => (ServingState::Serving, None),
    };
    let clients = match conditions.role {
        Role::Follower(report) if report != LeaderReport::DoesNotServe && !state.is_healthy() => {
            ClientPolicy::SendAway
        }
        Role::Unreached => ClientPolicy::SendAway,
        _ if conditions.out_of_service().is_some() => ClientPolicy::EndStreams,
        _ => ClientPolicy::Keep,
    };
    Serving { state, reason, clients, is_leader: matches!(conditions.role, Role::Leader { .. }) }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn all_conditions() -> Vec<Conditions> {
        let roles = [
            Role::Leaderless,
            Role::Unreached,
            Role::Follower(LeaderReport::DoesNotServe),
            Role::Follower(LeaderReport::Serves),
            Role::Follower(LeaderReport::ServesWithoutThisMember),
            Role::Leader { cannot_commit: None },
            Role::Leader { cannot_commit: Some("no quorum".into()) },
        ];
        let stalls =
            [None, Some(OutOfService::Stalled("trap".into())), Some(OutOfService::CatchingUp)];
        let mut all = Vec::new();
        for (role, stall) in roles.iter().flat_map(|it| stalls.iter().map(move |of| (it, of))) {
            all.extend((0..32).map(|bits| Conditions {
                is_compiling: bits & 16 != 0,
                role: role.clone(),
                disk_stall: (bits & 1 != 0).then(|| "hangs".into()),
                lack_of_space: (bits & 2 != 0).then(|| (7, "full".into())),
                is_corrupt: bits & 4 != 0,
                damage: (bits & 8 != 0).then(|| "page".into()),
                stall: stall.clone(),
            }));
        }
        all
    }

    #[test]
    fn invariants_hold_for_every_input() {
        let mut reached = BTreeSet::new();
        for conditions in all_conditions() {
            let serving = decide(&conditions);
            let Conditions { role, disk_stall, lack_of_space, .. } = &conditions;
            let is_left_out = matches!(
                role,
                Role::Follower(LeaderReport::ServesWithoutThisMember) | Role::Unreached
            );
            let lacks_entries = disk_stall.is_some() || lack_of_space.is_some() || is_left_out;
            let others_serve = is_left_out || *role == Role::Follower(LeaderReport::Serves);
            let lacks_state = conditions.out_of_service().is_some();
            let sends_away =
                others_serve && (lacks_entries || lacks_state || conditions.is_compiling);
            let is_leader = matches!(role, Role::Leader { .. });

            let context = format!("{conditions:?} gives {serving:?}");
            assert_eq!(serving.state.stores_entries(), !lacks_entries, "{context}");
            assert_eq!(serving.state.is_healthy(), serving.reason.is_none(), "{context}");
            assert_eq!(serving.clients == ClientPolicy::SendAway, sends_away, "{context}");
            assert_eq!(serving.ends_streams().is_some(), sends_away || lacks_state, "{context}");
            assert_eq!(serving.cannot_follow().is_some(), lacks_entries && !is_leader, "{context}");
            reached.insert(serving.state);
        }
        assert_eq!(reached, BTreeSet::from(ServingState::ALL));
    }
}
