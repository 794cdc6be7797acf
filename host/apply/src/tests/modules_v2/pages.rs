//! Tests of requests with more changes than `admit` or `react` takes at once, and of reactions
//! that the machine rejects.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use instar_config::Environment::{self, V6, V8, V12, V13};
use instar_runtime::Export;
use proto::etcdserverpb::AlarmType;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::instar::v1::ModuleSettings;
use serde_json::{Value, json};

use super::fixture::{Fixture, PREFIX, PROBE, user};
use super::probes;
use crate::limits::{MODULE_EVENT_BYTES, MODULE_EVENTS, MODULE_V1_PAGE_EVENTS};
use crate::tests::fake_log::Log;
use crate::tests::{Replica, expect_equal, machines};

const LEASE: i64 = 7;
const KEYS: usize = 2 * MODULE_EVENTS + 1;

fn key(number: usize) -> String {
    format!("/p/k/{number:05}")
}

/// Returns a fixture whose lease has these keys, and the index of its grant.
fn with_lease(environment: Environment, keys: usize, value: &str) -> (Fixture, u64) {
    let mut fixture = Fixture::with(probes::rust(), environment);
    let granted = fixture.log.grant(LEASE);
    let at_once = (MODULE_EVENT_BYTES / 2 / (value.len() + 100)).clamp(1, 500);
    for keys in (0..keys).map(key).collect::<Vec<_>>().chunks(at_once) {
        fixture.accept(|log| log.put_all(keys, value, LEASE));
    }
    (fixture, granted)
}

/// The three ways to delete all keys of the lease.
fn delete(log: &mut Log, how: &str, granted: u64) -> u64 {
    match how {
        "range" => log.delete("/p/k/", "/p/k0"),
        "revoke" => log.revoke(LEASE),
        _ => log.expire(&[(LEASE, granted)]),
    }
}

fn count_pages(fixture: &mut Fixture) {
    fixture.configure(json!({"react": [{"op": "add", "key": "/p/pages"}]}));
}

#[test]
fn every_delete_reaches_react_once() {
    for how in ["range", "revoke", "expire"] {
        // The reaction to each delete adds 1 to a key.
        let value = r#"steps:{"deleted":[{"op":"add","key":"/p/deleted"}]}"#;
        let (mut fixture, granted) = with_lease(V8, KEYS, value);
        let (before, runs) = (fixture.revision(), fixture.runs(Export::React));
        fixture.accept(|log| delete(log, how, granted));
        assert_eq!((fixture.keys().len(), fixture.value("/p/deleted")), (1, json!(KEYS)), "{how}");
        assert_eq!(fixture.runs(Export::React), runs + 3);
        assert_eq!(fixture.revision(), before + if how == "range" { 1 } else { 2 });
        let mut other = Replica::new(2, machines());
        other.apply_to(&fixture.log, fixture.log.last_index());
        expect_equal(&[fixture.replica, other]);
    }
}

#[test]
fn earlier_environment_rejects_or_hides_large_deletes() {
    let large = "v".repeat(MODULE_EVENT_BYTES / 2);
    for (keys, value) in [(MODULE_EVENTS + 1, ""), (2, &large)] {
        let (mut fixture, granted) = with_lease(V6, keys, value);
        count_pages(&mut fixture);
        let message = fixture.reject(|log| delete(log, "range", granted));
        assert!(message.contains("that modules look at"), "{message}");
        fixture.configure(json!({"admit": [{"op": "reject"}], "react": [{"op": "trap"}]}));
        fixture.accept(|log| delete(log, "revoke", granted));
        assert_eq!((fixture.keys().len(), fixture.slot().failures), (0, 0));
    }
}

#[test]
fn one_change_may_exceed_the_size_of_a_page() {
    let large = "v".repeat(MODULE_EVENT_BYTES * 3 / 4);
    let (mut fixture, _) = with_lease(V8, 2, &large);
    count_pages(&mut fixture);
    fixture.accept(|log| log.put(&key(0), &large));
    fixture.accept(|log| log.put_all(&[key(0), key(1)], &large, 0));
    assert_eq!(fixture.value("/p/pages"), 3);
}

/// Compares range reads in the last page with a model: the earlier pages and their reactions have
/// happened, and the last page has not.
#[test]
fn page_reads_the_state_after_the_earlier_pages() {
    let mut fixture = Fixture::new();
    let mut model: BTreeMap<String, &str> = BTreeMap::new();
    let old: Vec<_> = (0..1_500).filter(|it| it % 3 != 0).map(key).collect();
    fixture.accept(|log| log.put_all(&old, "old", 0));
    model.extend(old.into_iter().map(|key| (key, "old")));
    let changed: Vec<_> = (0..1_500).filter(|it| it % 4 != 0).collect();
    let (earlier, last) = changed.split_at(MODULE_EVENTS);
    model.extend(earlier.iter().map(|number| (key(*number), "new")));

    let around = last[0] / 4 * 4;
    let (put, deleted) = (key(around + 4), [key(around - 4), key(around + 8), key(around + 12)]);
    let mut first_page = vec![json!({"op": "put", "key": put, "value": "own"})];
    first_page.extend(deleted.iter().map(|key| json!({"op": "delete", "key": key})));
    model.insert(put, "own");
    model.retain(|key, _| !deleted.contains(key));
    let reads: Vec<_> =
        [(around - 9, 1), (around - 9, 12), (around, 3), (around + 4, 9), (1_490, 99)]
            .map(|(start, limit)| (key(start), limit))
            .into();
    let range = |(start, limit): &(String, usize)| json!({"op": "range", "start": start, "end": "/p/k0", "limit": limit});
    let mut last_page: Vec<_> = reads.iter().map(range).collect();
    last_page.push(json!({"op": "row_put", "key": "seen"}));

    let put = |key: String, value: String| json!({"op": "put", "key": key, "value": value});
    let mut script: Vec<_> = changed.iter().map(|it| put(key(*it), "new".into())).collect();
    script[0] = put(key(changed[0]), format!("steps:{}", json!({"react": first_page})));
    script.push(put("/p/z".into(), format!("steps:{}", json!({"react": last_page}))));
    fixture.run(json!(script));
    let seen = fixture.row("seen");
    for (at, (start, limit)) in reads.iter().enumerate() {
        let expected = model.range(start.clone()..).take(*limit).map(|it| json!([it.0, it.1]));
        let found =
            seen[at].as_array().expect("keys").iter().map(|it| json!([it["key"], it["value"]]));
        assert_eq!(found.collect::<Value>(), expected.collect::<Value>(), "{start} {limit}");
    }
}

#[test]
fn each_page_has_the_full_fuel() {
    let (mut fixture, _) = with_lease(V8, KEYS, "");
    let used = |fixture: &Fixture| -> u64 {
        fixture.replica.machines.telemetry().usage().iter().map(|it| it.2.fuel).sum()
    };
    let before = used(&fixture);
    fixture.accept(|log| log.put_all(&(0..MODULE_EVENTS).map(key).collect::<Vec<_>>(), "", LEASE));
    // Enough for `admit` and `react` on one page, but not for all pages.
    let fuel = Some((used(&fixture) - before) * 5 / 4);
    fixture.change(ModuleSettings { fuel, ..ModuleSettings::default() });
    fixture.accept(|log| log.revoke(LEASE));
    assert_eq!((fixture.keys().len(), fixture.slot().failures), (0, 0));
}

#[test]
fn failure_on_a_later_page_undoes_a_request_but_not_the_end_of_a_lease() {
    let (mut fixture, granted) = with_lease(V8, KEYS, "");
    let trap = r#"steps:{"deleted":[{"op":"trap"}]}"#;
    fixture.accept(|log| log.put_all(&[key(MODULE_EVENTS)], trap, LEASE));
    let react = json!([{"op": "add", "key": "/p/pages"}, {"op": "row_put", "key": "pages"}]);
    fixture.configure(json!({ "react": react }));
    assert!(fixture.reject(|log| delete(log, "range", granted)).contains("failed on this request"));
    assert_eq!((fixture.keys().len(), fixture.row("pages")), (KEYS, Value::Null));
    fixture.accept(|log| delete(log, "expire", granted));
    assert_eq!((fixture.keys().len(), fixture.slot().failures), (1, 1));
    assert_eq!((fixture.value("/p/pages"), fixture.row("pages")), (json!(1), json!([1])));
}

#[test]
fn version_1_module_gets_small_pages() {
    let (mut fixture, granted) = with_lease(V8, KEYS, "");
    fixture.accept(|log| log.put_all(&[key(KEYS - 1)], "gone:log", LEASE));
    let digest = fixture.log.put_module(::modules::HOSTILE, "hostile");
    fixture.accept(|log| log.activate_module("hostile", digest, PREFIX));
    count_pages(&mut fixture);
    fixture.accept(|log| delete(log, "expire", granted));
    assert_eq!(fixture.value("/p/pages"), KEYS.div_ceil(MODULE_V1_PAGE_EVENTS));
    let lines = fixture.replica.machines.telemetry().lines("hostile", 0, 10).lines;
    assert_eq!(lines.iter().map(|it| &it.text).collect::<Vec<_>>(), [&key(KEYS - 1)]);
}

#[test]
fn admit_sees_every_key_of_a_revocation_that_the_client_may_make() {
    let (mut fixture, _) = with_lease(V8, KEYS, "");
    fixture.add_users();
    fixture.set_auth(true);
    let runs = fixture.runs(Export::Admit);
    fixture.log.identity = user("guest");
    assert_eq!(fixture.reject(|log| log.revoke(LEASE)), "etcdserver: permission denied");
    assert_eq!(fixture.runs(Export::Admit), runs);
    fixture.log.identity = user("app");
    fixture.accept(|log| log.revoke(LEASE));
    fixture.set_auth(false);
    assert_eq!((fixture.runs(Export::Admit), fixture.keys().len()), (runs + 3, 0));
}

/// Regression test: the machine rejected the grant, and with it the delete that would free space.
#[test]
fn lease_of_a_reaction_does_not_block_a_delete_under_nospace() {
    for environment in [V6, V8] {
        let (mut fixture, _) = with_lease(environment, 1, "");
        fixture.configure(json!({"react": [
            {"op": "grant", "ttl": 60},
            {"op": "put", "key": "/p/leased", "value": "1", "lease": "granted"},
            {"op": "put", "key": "/p/plain", "value": "1"},
        ]}));
        fixture.accept(|log| log.alarm(AlarmAction::Activate, AlarmType::Nospace));
        let result = fixture.apply(|log| log.delete(&key(0), ""));
        let left = if environment == V8 { "/p/plain".to_owned() } else { key(0) };
        assert_eq!((result.is_ok(), fixture.keys()), (environment == V8, vec![left.into()]));
        let lines = fixture.replica.machines.telemetry().lines(PROBE, 0, 10).lines;
        assert_eq!(lines.iter().any(|it| it.text.contains("dropped a lease")), result.is_ok());
    }
}

#[test]
fn keys_that_one_entry_could_not_hold_are_the_modules_failure() {
    let (mut fixture, _) = with_lease(V8, 40, &"x".repeat(MODULE_EVENT_BYTES * 3 / 4));
    // Each key is a page of its own, for which the module writes 4 MiB.
    let put = json!({"op": "put", "key": "/p/copy/{i}", "value": "x".repeat(64 << 10)});
    fixture.configure(json!({"react": [{"op": "repeat", "times": 64, "steps": [put]}]}));
    let message = fixture.reject(|log| log.delete("/p/k/", "/p/k0"));
    assert!(message.contains("bytes of keys for one request"), "{message}");
    assert_eq!(fixture.slot().failures, 1);
}

#[test]
fn reaction_is_limited_by_the_memory_that_its_entry_names() {
    let value = "x".repeat(64 << 10);
    let put = json!({"op": "put", "key": "/p/copy/{i}", "value": value});
    // Each of the three pages writes 4 MiB, and 400 MiB of memory allow two such pages.
    let script = json!({"react": [
        {"op": "add", "key": "/p/pages"},
        {"op": "repeat", "times": 63, "steps": [put]},
    ]});
    for (environment, mib, how, pages) in [
        (V13, 400, "range", None),
        (V13, 400, "expire", Some(2)),
        (V13, 1_024, "range", Some(3)),
        (V13, 0, "range", Some(3)),
        (V12, 400, "range", Some(3)),
    ] {
        let (mut fixture, granted) = with_lease(environment, KEYS, "");
        fixture.configure(script.clone());
        fixture.log.least_memory_mib = NonZeroU32::new(mib);
        if let Some(pages) = pages {
            fixture.accept(|log| delete(log, how, granted));
            assert_eq!((fixture.value("/p/pages"), fixture.keys().len()), (json!(pages), 64));
            assert_eq!(fixture.slot().missed_reactions.is_some(), pages < 3);
        } else {
            let message = fixture.reject(|log| delete(log, how, granted));
            assert!(message.contains("400 MiB of memory: change fewer keys"), "{message}");
            assert_eq!(fixture.keys().len(), KEYS);
        }
        assert_eq!(fixture.slot().failures, 0);
    }
}
