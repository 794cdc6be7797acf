//! Tests of recording, retention and the query.

use instar_kubernetes::testing::{ENCRYPTED, POD, deletion_timestamp, field, label, object};
use instar_sdk::Operation;
use instar_sdk::context::Caller;
use instar_sdk::testing::Host;
use serde_json::{Value, json};

use super::*;

fn host(config: &str) -> Host {
    let mut host = Host::granting(["/p/", "/audit/"]);
    host.configure::<Audit>(config).unwrap();
    host
}

fn list(host: &mut Host, filter: Value) -> Vec<Value> {
    let records = |page: &Vec<u8>| {
        serde_json::from_slice::<Value>(page).unwrap()["records"].as_array().unwrap().clone()
    };
    host.query::<Audit>("list", &filter.to_string()).unwrap().iter().flat_map(records).collect()
}

fn ids(host: &mut Host, filter: Value) -> Vec<u64> {
    list(host, filter).iter().map(|record| record["id"].as_u64().unwrap()).collect()
}

#[test]
fn records_say_who_changed_what_and_when() {
    let host = &mut host("values: true");
    host.grant(1);
    host.put::<Audit>("/p/a", "1").unwrap();
    host.set_caller(Caller::user("alice", &[]));
    host.pass_ms(1_500);
    host.put_with_lease::<Audit>("/p/a", "\0", 1).unwrap();
    host.expire::<Audit>(1);
    let (revision, binary) = (host.revision(), json!({"base64": "AA=="}));
    let (start, later) = ("2030-01-01T00:00:00.000Z", "2030-01-01T00:00:01.500Z");
    let expected = [
        json!({"id": 3, "revision": revision, "time": later, "actor": "lease-expiry",
               "action": "delete", "key": "/p/a", "previous": binary}),
        json!({"id": 2, "revision": revision - 1, "time": later, "actor": "user", "user": "alice",
               "action": "update", "key": "/p/a", "value": binary, "previous": "1"}),
        json!({"id": 1, "revision": revision - 2, "time": start, "actor": "anonymous",
               "action": "create", "key": "/p/a", "value": "1"}),
    ];
    assert_eq!(list(host, json!({})), expected);
}

#[test]
fn filters_select_records() {
    let host = &mut host("");
    for (user, key) in [("alice", "/p/a"), ("bob", "/p/a/\0"), ("alice", "/p/b")] {
        host.set_caller(Caller::user(user, &[]));
        host.put::<Audit>(key, "secret").unwrap();
        host.pass_ms(1_000);
    }
    let second = "2030-01-01T00:00:01Z";
    for (filter, expected) in [
        (json!({"key": "/p/a"}), &[1][..]),
        (json!({"prefix": "/p/a"}), &[2, 1]),
        (json!({"user": "alice", "limit": 1}), &[3]),
        (json!({"since": second}), &[3, 2]),
        (json!({"until": second}), &[1]),
        (json!({"after_revision": host.revision() - 1}), &[3]),
    ] {
        assert_eq!(ids(host, filter.clone()), expected, "{filter}");
    }
    assert_eq!(list(host, json!({}))[0].get("value"), None);
    assert!(host.query::<Audit>("list", r#"{"since":"today"}"#).is_err());
}

#[test]
fn old_records_are_deleted_with_their_keys() {
    let host = &mut host("{max_records: 2, max_age: 1m, publish: /audit/}");
    for _ in 0..3 {
        host.put::<Audit>("/p/a", "").unwrap();
        host.advance::<Audit>(10_000);
    }
    assert_eq!((ids(host, json!({})), host.contents().len()), (vec![3, 2], 3));
    let published = host.key_value("/audit/00000000000000000003").unwrap();
    assert_eq!(published.mod_revision, host.key_value("/p/a").unwrap().mod_revision);
    host.advance::<Audit>(40_000);
    assert_eq!(ids(host, json!({})), [3]);
    host.advance::<Audit>(10_000);
    assert_eq!((host.rows().len(), host.contents().len(), host.timers().len()), (1, 1, 0));
}

#[test]
fn publishing_never_fails_a_request() {
    for (prefix, key) in [("/elsewhere/", "/p/a"), ("/audit/", "/audit/00000000000000000001")] {
        let host = &mut host(&format!("publish: {prefix}"));
        host.put::<Audit>(key, "").unwrap();
        assert_eq!(ids(host, json!({"key": key})), [1]);
        assert!(host.log()[0].contains("cannot update the published record"));
    }
}

#[test]
fn the_largest_request_is_recorded() {
    let host = &mut host("{values: true, publish: /audit/}");
    host.set_caller(Caller::user(&"\"".repeat(1_000), &[]));
    let key = |at: usize| format!("/p/{at:04}{}", "é\"".repeat(300));
    let put = |at| Operation::Put { key: key(at).into(), value: vec![b'"'; 1_000], lease: 0 };
    host.request::<Audit>((0..1_000).map(put).collect()).unwrap();
    assert!(host.log().is_empty());
    assert!(host.query::<Audit>("list", "").unwrap().len() > 1);
    assert_eq!(ids(host, json!({"limit": 900})), (101..=1_000).rev().collect::<Vec<_>>());
    let found = list(host, json!({"key": key(7)}));
    assert!(found.len() == 1 && found[0]["truncated"] == true && found[0]["key"].is_string());
}

/// The writes of a module's timer reach its own `react`, under whatever name it is installed.
#[test]
fn expiry_of_published_records_is_not_recorded() {
    let host = &mut host("publish: /audit/");
    host.put::<Audit>("/p/a", "").unwrap();
    for (module, key) in [("trail", "/audit/00000000000000000001"), ("ttl", "/p/a")] {
        host.set_caller(Caller::Timer(module.to_owned()));
        host.delete::<Audit>(key).unwrap();
    }
    let records = list(host, json!({}));
    assert_eq!((records.len(), &records[0]["module"]), (2, &json!("ttl")));
}

#[test]
fn every_delete_of_a_large_lease_is_recorded() {
    let host = &mut host("");
    host.grant(1);
    for part in 0..3 {
        let key = |at| format!("/p/{part}/{at}").into();
        let put = |at| Operation::Put { key: key(at), value: vec![b'v'; 3_000], lease: 1 };
        host.request::<Audit>((0..500).map(put).collect()).unwrap();
    }
    let before = host.revision();
    host.expire::<Audit>(1);
    let records = list(host, json!({"after_revision": before}));
    assert_eq!(records.len(), 1_500);
    assert!(records.iter().all(|it| it["action"] == "delete" && it["revision"] == before + 1));
}

fn put_bytes(key: &str, value: &[u8]) -> Operation {
    Operation::Put { key: key.into(), value: value.into(), lease: 0 }
}

#[test]
fn records_name_kubernetes_objects() {
    let host = &mut host("");
    host.request::<Audit>(vec![put_bytes("/p/pod", POD)]).unwrap();
    host.configure::<Audit>("format: kubernetes").unwrap();
    let annotation = field(12, [field(1, "applied"), field(2, "secret")].concat());
    let metadata = [field(1, "shop"), deletion_timestamp(), label("a", "b"), annotation].concat();
    for value in [ENCRYPTED, b"{}", &object("Namespace", &field(1, metadata))] {
        host.request::<Audit>(vec![put_bytes("/p/a", value)]).unwrap();
    }
    host.delete::<Audit>("/p/pod").unwrap();
    let records = list(host, json!({}));
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "name": "shop", "uid": "",
                           "deletionTimestamp": "1970-01-01T00:01:01Z", "labels": {"a": "b"}});
    assert_eq!(records[1]["object"], namespace);
    assert_eq!([&records[2]["unreadable"], &records[3]["unreadable"]], ["malformed", "encrypted"]);
    assert_eq!((records[4].get("object"), records[4].get("unreadable")), (None, None));
    assert_eq!(ids(host, json!({"kind": "Pod", "namespace": "default", "name": "web"})), [5]);
    assert_eq!(ids(host, json!({"namespace": ""})), [4]);
    assert!(ids(host, json!({"kind": "Pod", "name": "shop"})).is_empty());
}

#[test]
fn the_size_of_recorded_objects_is_bounded() {
    let host = &mut host("format: kubernetes");
    let labelled = |bytes| object("Pod", &field(1, label("a", &"x".repeat(bytes))));
    host.request::<Audit>(vec![put_bytes("/p/a", &labelled(5_000))]).unwrap();
    let record = list(host, json!({"kind": "Pod"})).remove(0);
    assert_eq!((record["object"].get("labels"), &record["truncated"]), (None, &json!(true)));
    let put = |at| put_bytes(&format!("/p/{at:04}"), &labelled(1_000));
    host.request::<Audit>((0..1_000).map(put).collect()).unwrap();
    let records = list(host, json!({"prefix": "/p/0"}));
    assert_eq!((records[0].get("object"), &records[0]["truncated"]), (None, &json!(true)));
    assert_eq!((records.len(), records[999].get("truncated")), (1_000, None));
}
