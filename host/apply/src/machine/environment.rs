//! The cluster's execution environment ([`Environment`]), as part of the replicated state.
//!
//! - Only a `Settle` entry changes it. That entry is applied in the old environment, and all later
//!   ones in the new one.
//! - A member stalls at that entry if its binary lacks the new environment, or if its CPU architecture differs from
//!   the cluster's in an environment where that affects results. It never guesses a result.
//! - Every supported binary accepts and rejects a `Settle` alike, from the log alone. Checks that
//!   need more, such as whether members respond, are made before it is proposed (`upgrade`).

use instar_config::{ARCHITECTURE, Environment, Ruleset, check_support};
use instar_raft::types::StoredMembership;
use instar_storage::Overlay;
use proto::instar::log as pb;

use crate::command::{CommandContext, FAILED_PRECONDITION, Failed, reject};
use crate::failure::ApplyFailure;
use crate::host_table::{slots, write_slots};

/// The environment of a state. An unknown one is newer than all that this binary knows, and
/// [`check`] stops the member from applying entries in it.
pub fn of(slots: &pb::Slots) -> Environment {
    if slots.environment.is_empty() {
        Environment::OLDEST
    } else {
        Environment::parse(&slots.environment).unwrap_or(Environment::NEWEST)
    }
}

/// Checks that this member supports the state's environment and architecture.
pub fn check(slots: &pb::Slots) -> Result<(), ApplyFailure> {
    // A member that joins once the architecture is free may still have to replay such entries.
    let is_portable = Ruleset::of(of(slots)) == Ruleset::Bounded;
    check_support(&slots.environment, if is_portable { "" } else { &slots.architecture })
        .map_err(|why| ApplyFailure::CannotRun(why.to_string()))
}

/// The environments that all voters have published.
pub fn common(membership: &StoredMembership) -> Vec<String> {
    let of = |id: u64| {
        membership
            .get_node(&id)
            .map(|member| member.attributes().environments.clone())
            .unwrap_or_default()
    };
    let common = membership.voter_ids().map(of).reduce(|mut common, others| {
        common.retain(|environment| others.contains(environment));
        common
    });
    common.unwrap_or_default()
}

/// Whether the state names its environment, and its architecture where that environment needs one.
pub fn is_settled(slots: &pb::Slots) -> bool {
    let lacks_architecture = of(slots).rules().pins_architecture && slots.architecture.is_empty();
    !slots.environment.is_empty() && !lacks_architecture
}

/// The command that moves a state to an environment, on this member's architecture.
pub fn command(slots: &pb::Slots, target: Environment) -> pb::Settle {
    let architecture = if target.rules().pins_architecture { ARCHITECTURE } else { "" };
    pb::Settle {
        environment: target.to_string(),
        expected: slots.environment.clone(),
        architecture: architecture.to_owned(),
    }
}

/// The `Settle` that the leader proposes automatically, if any. Only a new cluster gets the newest
/// environment that way.
pub fn due(slots: &pb::Slots, membership: &StoredMembership, is_new: bool) -> Option<pb::Settle> {
    if is_settled(slots) {
        return None;
    }
    let common = common(membership);
    let is_common = |target: Environment| common.iter().any(|name| name == target.name());
    let current = of(slots);
    if is_new && slots.environment.is_empty() && is_common(Environment::NEWEST) {
        Some(command(slots, Environment::NEWEST))
    } else if is_common(current) {
        Some(command(slots, current))
    } else {
        None
    }
}

/// Executes a `Settle` command.
pub fn settle(
    settle: &pb::Settle,
    overlay: &mut Overlay,
    context: &CommandContext<'_>,
) -> Result<(), Failed> {
    let mut slots = slots(overlay)?;
    let target = Environment::parse(&settle.environment);
    // A leader with an older binary proposes its own newest environment, even if the cluster has a
    // newer one.
    let is_downgrade = target.is_some_and(|target| target < of(&slots));
    if slots.environment != settle.expected || is_downgrade {
        let message = "the cluster has another execution environment already";
        return Err(reject(FAILED_PRECONDITION, message).into());
    }
    if !context.environments.contains(&settle.environment) {
        let environment = &settle.environment;
        let message = format!("not all voters have the execution environment {environment}");
        return Err(reject(FAILED_PRECONDITION, message).into());
    }
    slots.environment = settle.environment.clone();
    if target.is_some_and(|it| !it.rules().pins_architecture) {
        slots.architecture.clear();
    } else if slots.architecture.is_empty() && target.is_some() {
        slots.architecture = settle.architecture.clone();
    }
    Ok(write_slots(overlay, &slots)?)
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use instar_config::Environment::{V3, V4};
    use instar_raft::types::{Member, MemberAttributes, Membership};

    use super::*;

    const OLD: &[Environment] = &[V3];
    const NEW: &[Environment] = &Environment::ALL;

    /// Three voters that have published these environments.
    fn membership(environments: [&[Environment]; 3]) -> StoredMembership {
        let member = |environments: &[Environment]| {
            let environments = environments.iter().map(ToString::to_string).collect();
            Member::new(MemberAttributes { environments, ..MemberAttributes::default() })
        };
        let members: BTreeMap<u64, Member> = (1..).zip(environments.map(member)).collect();
        let membership = Membership::new(vec![BTreeSet::from([1, 2, 3])], members);
        StoredMembership::new(None, membership.expect("a membership"))
    }

    fn slots(environment: &str, architecture: &str) -> pb::Slots {
        let (environment, architecture) = (environment.to_owned(), architecture.to_owned());
        pb::Slots { environment, architecture, ..pb::Slots::default() }
    }

    #[test]
    fn only_a_new_cluster_gets_the_newest_environment_automatically() {
        let (fresh, upgraded) = (slots("", ""), membership([NEW; 3]));
        assert_eq!(due(&fresh, &upgraded, true), Some(command(&fresh, Environment::NEWEST)));
        assert_eq!(due(&fresh, &upgraded, false), Some(command(&fresh, V3)));
        assert_eq!(due(&fresh, &membership([NEW, OLD, NEW]), true), Some(command(&fresh, V3)));
        assert_eq!(due(&fresh, &membership([NEW, NEW, &[]]), true), None);
        for is_new in [true, false] {
            assert_eq!(due(&slots(V3.name(), ""), &upgraded, is_new), None);
            assert_eq!(due(&slots(V4.name(), ARCHITECTURE), &upgraded, is_new), None);
        }
    }

    #[test]
    fn restored_cluster_gets_its_leaders_architecture() {
        let settle = due(&slots(V4.name(), ""), &membership([NEW; 3]), false).expect("it is due");
        assert_eq!([settle.environment, settle.expected], [V4.name(); 2]);
        assert_eq!(settle.architecture, ARCHITECTURE);
    }

    #[test]
    fn unsupported_environment_or_architecture_is_rejected() {
        for supported in [slots("", ""), slots(V3.name(), ""), slots(V4.name(), ARCHITECTURE)] {
            check(&supported).expect("it is supported");
        }
        for (other, named) in
            [(slots("wasmtime-99/1", ""), "wasmtime-99/1"), (slots(V4.name(), "vax"), "on vax")]
        {
            let rejected = check(&other).expect_err("it is not supported").to_string();
            assert!(rejected.contains(named), "{rejected}");
        }
    }
}
