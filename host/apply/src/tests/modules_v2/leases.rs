//! Tests of the leases that modules grant and revoke.

use serde_json::json;

use super::fixture::{Fixture, refusal};
use crate::limits::MODULE_LEASES;

/// Grants a lease with the key `/p/a`, and returns its ID.
fn grant_and_attach(fixture: &mut Fixture) -> i64 {
    let put = json!({"op": "put", "key": "/p/a", "value": "1", "lease": "granted"});
    fixture.run(json!([{"op": "grant", "ttl": 60}, put]))[0].as_i64().expect("a lease ID")
}

#[test]
fn granted_lease_is_an_ordinary_lease() {
    let mut fixture = Fixture::new();
    let id = grant_and_attach(&mut fixture);
    assert_eq!(fixture.step(json!({"op": "get", "key": "/p/a"}))["lease"], id);
    fixture.accept(|log| log.revoke(id));
    assert!(fixture.keys().is_empty());

    fixture.configure(json!({"react": [{"op": "caller"}], "record": "seen"}));
    let lease = (grant_and_attach(&mut fixture), fixture.log.last_index());
    assert_ne!(lease.0, id);
    fixture.accept(|log| log.expire(&[lease]));
    assert!(fixture.keys().is_empty());
    assert_eq!(fixture.row("seen")["results"], json!(["lease_expiry"]));
}

#[test]
fn leases_that_expire_together_reach_react_one_by_one() {
    let mut fixture = Fixture::new();
    let leases = [1, 2, 3].map(|id| {
        let granted = fixture.log.grant(id);
        fixture.accept(|log| log.put_all(&[format!("/p/{id}")], "1", id));
        (id, granted)
    });
    fixture.configure(json!({"react": [{"op": "moment"}], "record": "seen"}));
    let before = fixture.revision();
    fixture.accept(|log| log.expire(&leases));
    assert!(fixture.keys().is_empty());
    let last = fixture.row("seen");
    assert_eq!(last["events"].as_array().map(Vec::len), Some(1), "{last}");
    assert_eq!(last["results"][0]["revision"], before + 2);
}

#[test]
fn rejected_call_leaves_no_lease() {
    let mut fixture = Fixture::new();
    // `react` reports the put's lease in its log, and then fails the call.
    let react = json!([{"op": "input"}, {"op": "log"}, {"op": "trap"}]);
    fixture.configure(json!({ "react": react }));
    let put = json!({"op": "put", "key": "/p/a", "value": "1", "lease": "granted"});
    fixture.try_run(json!([{"op": "grant", "ttl": 60}, put])).expect_err("`react` traps");
    let lines = fixture.replica.machines.telemetry().lines("probe", 0, 1).lines;
    let seen: serde_json::Value = serde_json::from_str(&lines[0].text).expect("JSON");
    let id = seen[0][0]["current"]["lease"].as_i64().expect("a lease ID");
    assert_eq!(fixture.reject(|log| log.revoke(id)), "etcdserver: requested lease not found");
    assert!(fixture.keys().is_empty());
}

#[test]
fn reaction_can_grant_a_lease_but_not_revoke_one() {
    let mut fixture = Fixture::new();
    let react = json!([
        {"op": "grant", "ttl": 60},
        {"op": "put", "key": "/p/added", "value": "1", "lease": "granted"},
        {"op": "revoke", "lease": "granted"},
    ]);
    fixture.configure(json!({"react": react, "record": "seen"}));
    fixture.accept(|log| log.put("/p/a", "1"));
    assert_eq!((fixture.value("/p/added"), fixture.revision()), (json!(1), 2));
    let results = fixture.row("seen")["results"].take();
    assert_eq!(results[2], refusal("read-only"));
    fixture.configure(json!({}));
    fixture.accept(|log| log.revoke(results[0].as_i64().expect("a lease ID")));
    assert_eq!(fixture.keys(), ["/p/a"]);
}

#[test]
fn lease_with_a_key_outside_the_grants_cannot_be_revoked() {
    let mut fixture = Fixture::new();
    let id = grant_and_attach(&mut fixture);
    fixture.accept(|log| log.put_all(&["/other".to_owned()], "1", id));
    let revoke = |id: i64| json!({"op": "revoke", "lease": id});
    let results = fixture.run(json!([revoke(id), revoke(7)]));
    assert_eq!(results, json!([refusal("not-granted"), refusal("not-found")]));
    assert_eq!(fixture.keys(), ["/other", "/p/a"]);
    fixture.accept(|log| log.delete("/other", ""));
    assert_eq!(fixture.run(json!([revoke(id), revoke(id)])), json!([null, refusal("not-found")]));
    assert!(fixture.keys().is_empty());
}

#[test]
fn modules_react_to_a_revocation_after_the_calls_other_writes() {
    let mut fixture = Fixture::new();
    let id = grant_and_attach(&mut fixture);
    let before = fixture.revision();
    fixture.configure(json!({"react": [{"op": "get", "key": "/p/b"}], "record": "seen"}));
    fixture.run(json!([{"op": "revoke", "lease": id}, {"op": "put", "key": "/p/b", "value": "2"}]));
    assert_eq!(fixture.keys(), ["/p/b"]);
    assert_eq!(fixture.revision(), before + 2);
    let seen = fixture.row("seen");
    let event = &seen["events"][0];
    assert_eq!(json!([event["key"], event["current"]]), json!(["/p/a", null]));
    assert_eq!(event["previous"]["lease"], id);
    assert_eq!(seen["results"][0]["mod_revision"], before + 1);
}

#[test]
fn one_call_grants_a_limited_number_of_leases() {
    let mut fixture = Fixture::new();
    let grant = json!({"op": "grant", "ttl": 60});
    let results = fixture.run(json!([
        {"op": "repeat", "times": MODULE_LEASES, "steps": [grant]},
        grant,
    ]));
    assert_eq!(results[1], refusal("too-much"));
    fixture.accept(|log| log.revoke(results[0][0].as_i64().expect("a lease ID")));
}
