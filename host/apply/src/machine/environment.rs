//! The cluster's execution environment ([`Environment`]), as part of the replicated state.
//!
//! - Only a `Settle` entry changes it. That entry is applied in the old environment, and all later
//!   ones in the new one.
//! - A member stalls at that entry if its binary lacks the new environment, or if its CPU architecture differs from
//!   the cluster's in an environment where that affects results. It never guesses a result.
//! - Every supported binary accepts and rejects a `Settle` alike, from the log alone. Checks that
//!   need more, such as whether members respond, are made before it is proposed (`instar_node::upgrade`).

use instar_config::{Environment, Ruleset, check_support};
use instar_raft::types::StoredMembership;
use instar_storage::Overlay;
use proto::instar::log as pb;

use super::upgrade;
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

/// The command that moves a state to an environment that this binary serves in.
pub fn command(slots: &pb::Slots, target: Environment) -> pb::Settle {
    assert!(target >= Environment::PREVIOUS, "no cluster enters {target} any more");
    let (environment, expected) = (target.to_string(), slots.environment.clone());
    pb::Settle { environment, expected, ..pb::Settle::default() }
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
    write_slots(overlay, &slots)?;
    if let Some(progress) = &settle.upgrade {
        upgrade::record(progress, overlay)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use instar_config::ARCHITECTURE;
    use instar_config::Environment::{V3, V6};

    use super::*;

    fn slots(environment: &str, architecture: &str) -> pb::Slots {
        let (environment, architecture) = (environment.to_owned(), architecture.to_owned());
        pb::Slots { environment, architecture, ..pb::Slots::default() }
    }

    #[test]
    fn unsupported_environment_or_architecture_is_rejected() {
        for supported in [slots("", ""), slots(V3.name(), ""), slots(V6.name(), ARCHITECTURE)] {
            check(&supported).expect("it is supported");
        }
        for (other, named) in
            [(slots("wasmtime-99/1", ""), "wasmtime-99/1"), (slots(V6.name(), "vax"), "on vax")]
        {
            let rejected = check(&other).expect_err("it is not supported").to_string();
            assert!(rejected.contains(named), "{rejected}");
        }
    }
}
