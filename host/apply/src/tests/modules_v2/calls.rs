//! Tests of what a call sees and costs, and of settings.

use std::collections::BTreeSet;

use instar_config::Environment;
use proto::instar::kv::Identity;
use proto::instar::v1::ModuleSettings;
use serde_json::{Value, json};

use super::fixture::{Fixture, PROBE, refusal, user, with_config};
use super::probes;
use crate::limits::{MODULE_EVENTS, MODULE_MAX_FUEL, MODULE_V2_WRITES};
use crate::tests::fake_log::Log;
use crate::tests::module_removal::rows_of;

/// Applies the rest of the log at once, and returns the number of entries in each commit.
fn commits(fixture: &mut Fixture) -> Vec<usize> {
    let Fixture { replica, log, .. } = fixture;
    replica.responses.1.lock().clear();
    replica.apply_to(log, log.last_index());
    replica.responses.1.lock().clone()
}

#[test]
fn entries_are_batched_and_see_each_others_writes() {
    let mut fixture = Fixture::new();
    let add = json!([{"op": "add", "key": "/p/n"}]).to_string();
    let append = |log: &mut Log| {
        log.call(PROBE, "run", &add);
        log.put("/elsewhere", "0");
        log.put("/p/n", "10");
        log.call(PROBE, "run", r#"[{"op": "add", "key": "/p/n"}, {"op": "reject"}]"#);
        log.call(PROBE, "run", &add);
    };
    append(&mut fixture.log);
    assert_eq!(commits(&mut fixture), [5]);
    assert_eq!((fixture.value("/p/n"), fixture.revision()), (json!(11), 5));

    // Version 1 reads the committed state.
    let digest = fixture.log.put_module(::modules::HOSTILE, "hostile");
    fixture.accept(|log| log.activate_module("hostile", digest, "/hostile/"));
    append(&mut fixture.log);
    assert_eq!(commits(&mut fixture), [1; 5]);
    assert_eq!(fixture.value("/p/n"), 11);
}

#[test]
fn memory_is_fresh_for_each_call() {
    let mut fixture = Fixture::new();
    fixture.change(ModuleSettings { fuel: Some(200_000_000), ..ModuleSettings::default() });
    let count = json!({"op": "count"});
    assert_eq!(fixture.run(json!([count, count])), json!([[1, 1], [2, 2]]));
    let observe = json!([count, {"op": "grow", "mib": 1}, {"op": "fuel_left"}]);
    let fresh = fixture.run(observe.clone());
    assert_eq!(fresh[0], json!([1, 1]));
    for (last, error) in [
        (json!({"op": "grow", "mib": 2}), None),
        // The instance is replaced after this much.
        (json!({"op": "grow", "mib": 20}), None),
        (json!({"op": "grow", "mib": 70}), Some("--memory")),
        (json!({"op": "spin"}), Some("--fuel")),
        (json!({"op": "trap"}), Some("it panicked")),
        (json!({"op": "reject", "message": "no"}), Some("no")),
    ] {
        match (fixture.try_run(json!([count, last])), error) {
            (Ok(_), None) => {}
            (Err(rejection), Some(text)) if rejection.message.contains(text) => {}
            (result, _) => panic!("{last}: {result:?}"),
        }
        assert_eq!(fixture.run(observe.clone()), fresh, "after {last}");
    }
}

#[test]
fn init_is_charged_to_no_call() {
    let mut fixture = Fixture::new();
    // Filling the memory alone takes more fuel than a call has.
    let config = json!({"init": [{"op": "grow", "mib": 4}, {"op": "random", "length": 8}]});
    fixture.change(ModuleSettings { fuel: Some(2_000_000), ..with_config(&config) });
    let observe = json!([{"op": "init_results"}, {"op": "fuel_left"}]);
    let first = fixture.run(observe.clone());
    assert_eq!(first[0][1].as_str().map(str::len), Some(16));
    assert_eq!(fixture.run(observe.clone()), first);
    fixture.restart();
    assert_eq!(fixture.run(observe), first);
}

#[test]
fn time_never_decreases_when_stamps_do() {
    let mut fixture = Fixture::new();
    for (stamp, expected) in [(500, 500), (400, 500), (0, 500), (501, 501), (100, 501)] {
        (fixture.log.time_ms, fixture.log.wall_time_ms) = (Some(stamp), 1_000 * stamp);
        let seen = fixture.run(json!([{"op": "moment"}, {"op": "wall_time"}]));
        assert_eq!((&seen[0]["time_ms"], &seen[1]), (&json!(expected), &json!(1_000 * expected)));
        if stamp == 501 {
            fixture.restart();
        }
    }
    // A client can learn the time from a rejection too.
    fixture.log.wall_time_ms = 900_000;
    let rejected = fixture.try_run(json!([{"op": "wall_time"}, {"op": "reject"}]));
    assert_eq!(rejected.expect_err("a rejection").message, "[900000]");
    fixture.log.wall_time_ms = 1;
    assert_eq!(fixture.step(json!({"op": "wall_time"})), 900_000);
}

#[test]
fn random_bytes_differ_by_call_and_by_hook() {
    let mut fixture = Fixture::new();
    let random = json!({"op": "random", "length": 16});
    fixture.configure(json!({"react": [random], "record": "seen"}));
    let mut drawn = BTreeSet::new();
    for _ in 0..3 {
        let results = fixture.run(json!([random, random, {"op": "put", "key": "/p/a"}]));
        let reaction = fixture.row("seen");
        drawn.extend([&results[0], &results[1], &reaction["results"][0]].map(Value::to_string));
    }
    assert_eq!(drawn.len(), 9, "{drawn:?}");
}

fn put_keys(fixture: &mut Fixture, numbers: std::ops::Range<usize>) {
    let keys: Vec<String> = numbers.map(|number| format!("/p/k/{number:05}")).collect();
    fixture.accept(|log| log.disable_module(PROBE));
    for some in keys.chunks(1_000) {
        fixture.accept(|log| log.put_all(some, "1", 0));
    }
    fixture.activate();
}

#[test]
fn range_costs_the_same_whatever_lies_beyond_its_limit() {
    let mut fixture = Fixture::new();
    let range = json!({"op": "range", "start": "/p/", "end": "/p0", "limit": 2});
    let script = json!([range, {"op": "fuel_left"}]);
    put_keys(&mut fixture, 0..2);
    let few = fixture.run(script.clone());
    assert_eq!(few[0][1]["key"], "/p/k/00001");
    put_keys(&mut fixture, 2..2_000);
    assert_eq!(fixture.run(script), few);
}

#[test]
fn range_delete_takes_the_first_keys_within_the_grant() {
    let mut fixture = Fixture::new();
    put_keys(&mut fixture, 1..5);
    let before = fixture.revision();
    let results = fixture.run(json!([
        {"op": "put", "key": "/p/k/00000", "value": "own"},
        {"op": "delete", "key": "/p/k/00001"},
        {"op": "delete_range", "start": "/p/", "end": "/p0", "limit": 3},
        {"op": "delete_range", "start": "/p/", "end": "/p0", "limit": 0},
        {"op": "delete_range", "start": "/p/z", "end": "/p/a"},
        {"op": "delete_range", "start": "/p/", "end": "/q"},
        {"op": "delete_range", "start": "/p/"},
    ]));
    let refused = refusal("not-granted");
    assert_eq!(results, json!([null, null, 3, 0, 0, refused, refused]));
    assert_eq!(fixture.keys(), ["/p/k/00004"]);
    assert_eq!(fixture.revision(), before + 1);
}

#[test]
fn range_delete_beyond_a_limit_deletes_nothing() {
    let mut fixture = Fixture::new();
    put_keys(&mut fixture, 0..MODULE_V2_WRITES + 1);
    let delete =
        |limit| json!({"op": "delete_range", "start": "/p/", "end": "/p0", "limit": limit});
    assert_eq!(fixture.step(delete(MODULE_V2_WRITES + 1)), refusal("too-much"));
    // The probe reacts to its own deletions, in pages.
    assert_eq!(fixture.step(delete(MODULE_EVENTS + 1)), MODULE_EVENTS + 1);
    assert_eq!(fixture.keys().len(), MODULE_V2_WRITES - MODULE_EVENTS);

    fixture.change(ModuleSettings { fuel: Some(MODULE_MAX_FUEL), ..ModuleSettings::default() });
    let put = json!({"op": "row_put", "key": "{index}/{i}", "value": ""});
    let repeat = |times| json!({"op": "repeat", "times": times, "steps": [put]});
    assert_eq!(fixture.step(repeat(MODULE_V2_WRITES + 1)), json!([refusal("too-much")]));
    fixture.step(repeat(1));
    assert_eq!(fixture.step(json!({"op": "row_delete_range"})), refusal("too-much"));
    let deleted = fixture.step(json!({"op": "row_delete_range", "limit": MODULE_V2_WRITES}));
    assert_eq!((deleted, rows_of(&fixture.replica, PROBE)), (json!(MODULE_V2_WRITES), 1));
}

/// The API keeps the probe out of older environments. It stands in for a module of version 1 here,
/// which gets the same `Moment`.
#[test]
fn empty_store_is_at_revision_1_except_in_older_environments() {
    for (environment, revision) in [(Environment::V6, 1), (Environment::V3, 0)] {
        let mut fixture = Fixture::with(probes::rust(), environment);
        assert_eq!(fixture.step(json!({"op": "moment"}))["revision"], revision);
        fixture.accept(|log| log.put("/p/a", "1"));
        assert_eq!(fixture.step(json!({"op": "moment"}))["revision"], 2);
    }
}

#[test]
fn rejected_settings_change_nothing() {
    let mut fixture = Fixture::new();
    let good = json!({"warnings": ["good"]});
    fixture.configure(good.clone());
    let (slot, valid) = (fixture.slot(), with_config(&json!({})));
    for (settings, reason) in [
        (with_config(&json!({"unknown": 1})), "rejects its configuration"),
        (with_config(&json!({"init": [{"op": "trap"}]})), "failed in `init`"),
        (with_config(&json!({"init": [{"op": "wall_time"}]})), "it used the state"),
        (ModuleSettings { memory_bytes: Some(1), ..valid.clone() }, "--memory"),
        (ModuleSettings { fuel: Some(MODULE_MAX_FUEL + 1), ..valid }, "--fuel"),
    ] {
        let settings = ModuleSettings { warn_only: Some(true), ..settings };
        let message = fixture.reject(|log| log.configure_module(PROBE, settings));
        assert!(message.contains(reason), "{message}");
        assert_eq!(fixture.slot(), slot, "{reason}");
        assert_eq!(fixture.step(json!({"op": "config"})), good.to_string(), "{reason}");
    }
}

#[test]
fn only_permitted_roles_may_call() {
    let mut fixture = Fixture::new();
    fixture.add_users();
    assert_eq!(fixture.step(json!({"op": "caller"})), "anonymous");
    fixture.set_auth(true);
    let old = Some(Identity { user: "app".to_owned(), auth_revision: 1 });
    for (identity, procedure, error) in [
        (None, "run", "user name is empty"),
        (old, "run", "revision of auth store is old"),
        (user("guest"), "run", "permission denied"),
        (user("deleted"), "run", "permission denied"),
        (user("app"), "run-other", "permission denied"),
    ] {
        fixture.log.identity = identity;
        let message = fixture.reject(|log| log.call(PROBE, procedure, "[]"));
        assert_eq!(message, format!("etcdserver: {error}"));
    }
    for name in ["app", "root"] {
        fixture.log.identity = user(name);
        let caller = fixture.step(json!({"op": "caller"}));
        assert_eq!(caller, json!({"user": {"name": name, "roles": [name]}}));
    }
}
