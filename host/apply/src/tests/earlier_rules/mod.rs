//! One log for each rule that has an earlier value, in the last released environment with that value.
//! Its state digest changes if the rule gets its newest value there.
//!
//! `tests/releases/rules.txt` has the digests, each from a commit that did not change that environment. With `INSTAR_RECORD_RULES` set,
//! the test adds the missing lines. Never record a line again, or change a log or a guest, to make the
//! test pass.
//!
//! These rules have no log here, because a result of the fuel corpus changes without them:
//! - in `machines.txt`: `has_stable_codes`, `ruleset`, `fuel_per_search`, `fuel_per_search_byte` and
//!   `fuel_per_log_byte`;
//! - in `modules.txt`: `has_failure_policies`, `reaction_pages`, `admits_revocations` and
//!   `records_missed_reactions`.
//!
//! `state_format` changes no digest, and `admits_in_pages`, `limits_reaction_memory`, `offsets_index` and
//! `reports_enabling` none of a log that 0.7.0 and its modules can write.

mod calls;
mod guests;
mod hooks;
mod machines;
mod steps;

use std::{env, fs};

use instar_config::Environment;

use self::guests::{Guests, Machine, releases};
use super::Replica;
use super::fake_log::Log;

struct Scenario {
    rule: &'static str,
    environment: Environment,
    /// The state machine that the log starts with.
    machine: Machine,
    append: fn(&mut Log, &Guests),
}

/// A scenario whose function has the name of its rule.
macro_rules! scenario {
    ($file:ident::$rule:ident, $environment:ident, $machine:ident) => {
        Scenario {
            rule: stringify!($rule),
            environment: Environment::$environment,
            machine: Machine::$machine,
            append: $file::$rule,
        }
    };
}

const SCENARIOS: &[Scenario] = &[
    scenario!(hooks::checks_permissions, V3, Kv),
    scenario!(hooks::rejects_undecodable_requests, V3, Kv),
    scenario!(hooks::reads_committed_state, V3, Kv),
    scenario!(calls::empty_store_revision, V3, Kv),
    scenario!(machines::fuel_per_length_call, V6, Small),
    scenario!(machines::removals_raise_limits, V6, Kv),
    scenario!(machines::derived_key_bytes, V6, Small),
    scenario!(machines::prefix_events, V6, Kv),
    scenario!(hooks::isolates_reactions, V6, Kv),
    scenario!(calls::imports_stop_at_limits, V6, Kv),
    scenario!(calls::has_request_ids, V6, Kv),
    scenario!(machines::pins_architecture, V8, Kv),
    scenario!(calls::resumes_activation_hooks, V8, Kv),
    scenario!(calls::allows_shrinking_calls, V8, Kv),
    scenario!(calls::expires_request_ids, V8, Kv),
    scenario!(calls::guards_former_mounts, V8, Kv),
    scenario!(calls::has_transaction_procedures, V8, Kv),
    scenario!(calls::permissions_cover_paths, V8, Kv),
    scenario!(machines::guards_probation, V9, Kv),
    scenario!(machines::has_checksums, V9, Small),
    scenario!(calls::obeys_full_disks, V10, KvWithTenants),
    scenario!(calls::charges_tenants, V10, KvWithTenants),
    scenario!(calls::guards_leases, V11, KvWithTenants),
    scenario!(calls::records_versions, V11, KvWithTenants),
    scenario!(hooks::allows_repeated_writes, V11, KvWithTenants),
    scenario!(calls::keeps_former_mounts, V12, KvWithTenants),
];

impl Scenario {
    /// Returns a replica that has applied the log.
    fn apply(&self, guests: &Guests) -> Replica {
        let mut log = Log::new();
        log.time_ms = Some(0);
        // Without an architecture, the digest is the same on every CPU.
        steps::settle(&mut log, "", self.environment, "");
        (self.append)(&mut log, guests);
        let mut replica = Replica::new(1, guests.registry(self.machine, self.environment));
        replica.apply_to(&log, log.last_index());
        assert_eq!(replica.applied_index(), log.last_index(), "{} has stalled", self.rule);
        replica
    }
}

/// The rejected entries, one per line.
fn rejections(replica: &Replica) -> String {
    let responses = replica.responses.0.lock();
    let lines = responses.iter().filter_map(|(index, applied)| {
        let rejection = applied.response.as_ref().err()?;
        Some(format!("\n    entry {index} is rejected: {}", rejection.message))
    });
    lines.collect()
}

#[test]
fn logs_keep_their_digests() {
    let Some(guests) = Guests::unpack() else { return };
    let path = releases().join("rules.txt");
    let mut recorded = fs::read_to_string(&path).expect("the recorded digests");
    let mut differences = Vec::new();
    for scenario in SCENARIOS {
        let replica = scenario.apply(&guests);
        let name = format!("{} {} ", scenario.rule, scenario.environment);
        let now = format!("{name}{:032x}", replica.view().applied_state().digest);
        let line = recorded.lines().find(|line| line.starts_with(&name));
        if line.is_none() && env::var_os("INSTAR_RECORD_RULES").is_some() {
            recorded += &format!("{now}\n");
            fs::write(&path, &recorded).expect("the digest is written");
        } else if line != Some(&now) {
            let line = line.unwrap_or("nothing");
            differences.push(format!("recorded: {line}\n     now: {now}{}", rejections(&replica)));
        }
    }
    assert!(differences.is_empty(), "{}:\n{}", path.display(), differences.join("\n"));
    assert_eq!(recorded.lines().count(), SCENARIOS.len(), "lines in {}", path.display());
}
