//! Randomised test of determinism, in each language. One replica applies each entry alone and never
//! restarts. Three others apply the same log in random batches, crash, and install snapshots.

use instar_config::Environment;
use instar_runtime::BUILT_IN;
use proto::etcdserverpb::AlarmType;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::instar::v1::{FailurePolicy, ModuleSettings};
use rand::RngExt;
use rand::seq::SliceRandom;
use serde_json::{Value, json};

use super::fixture::{Fixture, PREFIX, PROBE, with_config};
use super::probes;
use super::traffic::{SECOND, Traffic};
use crate::limits::MODULE_MAX_FUEL;
use crate::tests::fake_cluster::{Members, run_seeds};
use crate::tests::fake_log::digest_of;
use crate::tests::{expect_equal, machines};

/// Enough for any script, and soon used up by one that spins.
const FUEL: u64 = 300_000_000;
/// The entries between two changes of the conditions.
const ENTRIES: usize = 12;

/// A condition under which part of the log is applied.
#[derive(Debug, Clone, Copy)]
enum Condition {
    Auth,
    NoSpace,
    /// A machine that traps on one key is on probation.
    Probation,
    /// A module of version 1 sees the same keys.
    Version1,
    /// Another module of version 2 sees some of them.
    SecondProbe,
    WarnOnly,
    IgnoreFailures,
    SmallBudgets,
    NewConfig,
}

/// Every run has each condition once, in random order and overlapping with the next.
const CONDITIONS: [Condition; 9] = [
    Condition::Auth,
    Condition::NoSpace,
    Condition::Probation,
    Condition::Version1,
    Condition::SecondProbe,
    Condition::WarnOnly,
    Condition::IgnoreFailures,
    Condition::SmallBudgets,
    Condition::NewConfig,
];

/// A fixture with users, and with the components that the conditions need.
fn prepare(component: &[u8], traffic: &mut Traffic) -> Fixture {
    let mut fixture = Fixture::with(component, Environment::NEWEST);
    for machine in [BUILT_IN, &::hostile::kv("trap")] {
        fixture.log.put_component(machine);
        fixture.log.ready_on_all(digest_of(machine));
    }
    fixture.log.put_module(::modules::HOSTILE, "hostile");
    fixture.add_users();
    fixture.change(ModuleSettings { fuel: Some(FUEL), ..with_config(&traffic.config()) });
    fixture
}

/// Begins or ends a condition.
fn set(fixture: &mut Fixture, traffic: &mut Traffic, condition: Condition, is_on: bool) {
    let (digest, unchanged) = (fixture.digest, ModuleSettings::default());
    match (condition, is_on) {
        (Condition::Auth, _) => fixture.set_auth(is_on),
        (Condition::NoSpace, _) => {
            let action = if is_on { AlarmAction::Activate } else { AlarmAction::Deactivate };
            fixture.accept(|log| log.alarm(action, AlarmType::Nospace));
        }
        (Condition::Probation, true) => {
            let faulty = digest_of(&::hostile::kv("trap"));
            fixture.accept(|log| log.activate(faulty, digest_of(BUILT_IN)));
        }
        (Condition::Probation, false) => {
            let active = fixture.replica.active();
            if active != digest_of(BUILT_IN) {
                fixture.accept(|log| log.roll_back(active));
            }
        }
        (Condition::Version1, true) => {
            let hostile = digest_of(::modules::HOSTILE);
            fixture.accept(|log| log.activate_module("hostile", hostile, PREFIX));
        }
        (Condition::Version1, false) => fixture.accept(|log| log.disable_module("hostile")),
        (Condition::SecondProbe, true) => {
            report_as(fixture, SECOND.0);
            fixture.accept(|log| log.activate_module(SECOND.0, digest, SECOND.1));
            let settings = ModuleSettings { fuel: Some(FUEL), ..unchanged };
            fixture.accept(|log| log.configure_module(SECOND.0, settings));
            report_as(fixture, PROBE);
        }
        (Condition::SecondProbe, false) => fixture.accept(|log| log.disable_module(SECOND.0)),
        (Condition::WarnOnly, _) => {
            fixture.change(ModuleSettings { warn_only: Some(is_on), ..unchanged });
        }
        (Condition::IgnoreFailures, _) => {
            let policy = if is_on { FailurePolicy::Ignore } else { FailurePolicy::Reject };
            fixture.accept(|log| log.activate_with(PROBE, digest, PREFIX, policy));
        }
        (Condition::SmallBudgets, _) => {
            let fuel = if is_on { FUEL >> traffic.random.random_range(3..10) } else { FUEL };
            let memory_bytes = Some(if is_on { 48 << 20 } else { 0 });
            fixture.change(ModuleSettings { fuel: Some(fuel), memory_bytes, ..unchanged });
        }
        (Condition::NewConfig, _) => {
            fixture.configure(traffic.config());
            fixture.reject(|log| log.configure_module(PROBE, with_config(&json!({"wrong": 1}))));
        }
    }
}

/// Has all members report the probe's component under this name, so that it can be activated so.
fn report_as(fixture: &mut Fixture, name: &str) {
    for member_id in 1..=3 {
        fixture.log.module_ready(name, fixture.digest, member_id);
    }
}

/// Goes through `conditions`, and calls `disturb` after every few entries.
fn generate(
    fixture: &mut Fixture,
    traffic: &mut Traffic,
    conditions: &[Condition],
    mut disturb: impl FnMut(&Fixture),
) {
    let mut changes = Vec::new();
    for (number, condition) in conditions.iter().enumerate() {
        changes.push((*condition, true));
        changes.extend(number.checked_sub(1).map(|previous| (conditions[previous], false)));
    }
    changes.extend(conditions.last().map(|last| (*last, false)));
    for (condition, is_on) in changes {
        set(fixture, traffic, condition, is_on);
        for _ in 0..ENTRIES {
            traffic.append(fixture);
            if traffic.random.random_bool(0.2) {
                disturb(fixture);
            }
        }
    }
}

fn check_determinism(component: &[u8], runs: u64) {
    let registries = [(); 3].map(|()| machines());
    run_seeds(runs, |seed| {
        let (mut members, mut traffic) =
            (Members::new(seed, &registries), Traffic::new(seed, false));
        let mut fixture = prepare(component, &mut traffic);
        let mut conditions = CONDITIONS;
        conditions.shuffle(&mut traffic.random);
        for some in conditions.chunks(CONDITIONS.len().div_ceil(2)) {
            generate(&mut fixture, &mut traffic, some, |fixture| {
                members.log = fixture.log.clone();
                members.disturb();
            });
            // Every run has both kinds of fault, however few `disturb` chose.
            traffic.append(&mut fixture);
            members.log = fixture.log.clone();
            members.snapshot_at(members.log.last_index());
            members.kill_at(members.log.last_index());
        }
        members.catch_up();
        let responses = fixture.replica.responses.0.lock().clone();
        let accepted = responses.values().filter(|it| it.response.is_ok()).count();
        println!("{accepted} of {} entries were accepted", responses.len());
        let replicas: Vec<_> = [fixture.replica].into_iter().chain(members.replicas).collect();
        expect_equal(&replicas);
        (members.kills, members.snapshots)
    });
}

#[test]
fn replicas_agree_with_a_module_in_rust() {
    check_determinism(probes::rust(), 6);
}

#[test]
fn replicas_agree_with_a_module_in_go() {
    if let Some(component) = probes::go() {
        check_determinism(component, 1);
    }
}

#[test]
fn replicas_agree_with_a_module_in_typescript() {
    if let Some(component) = probes::typescript() {
        check_determinism(component, 1);
    }
}

/// Parses JSON at any depth of quoting, because languages order fields differently.
fn parsed(value: Value) -> Value {
    match value {
        Value::String(text) => serde_json::from_str(&text).map_or(Value::String(text), parsed),
        Value::Array(items) => items.into_iter().map(parsed).collect(),
        Value::Object(fields) => fields.into_iter().map(|(name, it)| (name, parsed(it))).collect(),
        other => other,
    }
}

/// The result of each entry of one fixed log, with the row to which scripts report, and at the end
/// the keys.
fn transcript(component: &[u8]) -> Vec<Value> {
    let text = |bytes: &[u8]| parsed(json!(String::from_utf8_lossy(bytes)));
    let mut traffic = Traffic::new(1, true);
    let mut fixture = prepare(component, &mut traffic);
    fixture.change(ModuleSettings { fuel: Some(MODULE_MAX_FUEL), ..ModuleSettings::default() });
    let mut lines = Vec::new();
    for condition in [Condition::NewConfig, Condition::Auth, Condition::SecondProbe] {
        set(&mut fixture, &mut traffic, condition, true);
        for _ in 0..80 {
            traffic.append(&mut fixture);
            let index = fixture.log.last_index();
            // The text of a fault depends on the language.
            let response = fixture.response(index).map(|it| text(&it)).map_err(|it| it.code);
            let (revision, report) = (fixture.revision(), parsed(fixture.row("out")));
            lines.push(json!([index, response, revision, report]));
        }
    }
    fixture.set_auth(false);
    let accepted = lines.iter().filter(|line| line[1].get("Ok").is_some()).count();
    assert!(accepted > lines.len() / 3, "only {accepted} entries were accepted");
    lines.extend(fixture.replica.keys().iter().map(|(key, it)| json!([text(key), text(it)])));
    lines
}

#[test]
fn all_languages_give_the_same_results() {
    let expected = transcript(probes::rust());
    for (language, component) in [("Go", probes::go()), ("TypeScript", probes::typescript())] {
        let Some(actual) = component.map(transcript) else { continue };
        for (actual, expected) in actual.iter().zip(&expected) {
            assert!(actual == expected, "{language}: {actual}\nRust: {expected}");
        }
        assert_eq!(actual.len(), expected.len(), "{language}");
    }
}
