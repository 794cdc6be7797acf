//! Tests of what `admit` and `react` are shown.

use instar_config::Environment;
use instar_runtime::Export;
use prost::Message;
use prost::encoding::bytes::encode as encode_field;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{InternalRaftRequest, PutRequest, RequestOp, TxnRequest};
use proto::instar::v1::ModuleSettings;
use serde_json::{Value, json};

use super::fixture::{Fixture, PROBE, user};
use crate::limits::MODULE_EVENT_BYTES;
use crate::tests::fake_log::Log;

fn txn(operations: Vec<Request>) -> TxnRequest {
    let success = operations.into_iter().map(|it| RequestOp { request: Some(it) }).collect();
    TxnRequest { success, ..TxnRequest::default() }
}

fn append_txn(log: &mut Log, txn: TxnRequest) -> u64 {
    log.etcd(InternalRaftRequest { txn: Some(txn), ..InternalRaftRequest::default() })
}

fn put(key: &'static str, value: &'static str) -> PutRequest {
    PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() }
}

#[test]
fn react_reads_the_state_before_the_entry() {
    let mut fixture = Fixture::new();
    for key in ["/p/b", "/p/c", "/p/d"] {
        fixture.accept(|log| log.put(key, "1"));
    }
    let reads = json!([
        {"op": "range", "start": "/p/", "end": "/p0", "limit": 2},
        {"op": "range", "start": "/p/", "end": "/p0"},
        {"op": "get", "key": "/p/a"}, {"op": "get", "key": "/p/b"}, {"op": "get", "key": "/p/c"},
    ]);
    let (before, revision) = (fixture.run(reads.clone()), fixture.revision());
    let mut react = reads.as_array().expect("a list").clone();
    react.extend([json!({"op": "moment"}), json!({"op": "put", "key": "/p/z", "value": "3"})]);
    fixture.configure(json!({"react": react, "record": "seen"}));
    fixture.run(json!([
        {"op": "put", "key": "/p/a", "value": "2"},
        {"op": "delete", "key": "/p/b"},
        {"op": "put", "key": "/p/c", "value": "2"},
    ]));
    let seen = fixture.row("seen");
    let results = seen["results"].as_array().expect("a list");
    assert_eq!(json!(results[..5]), before);
    assert_eq!(results[5]["revision"], revision);
    let values = |it: &Value| json!([it["key"], it["previous"]["value"], it["current"]["value"]]);
    let events: Value = seen["events"].as_array().expect("a list").iter().map(values).collect();
    assert_eq!(events, json!([["/p/a", null, "2"], ["/p/b", "1", null], ["/p/c", "1", "2"]]));
    assert_eq!((fixture.value("/p/z"), fixture.revision()), (json!(3), revision + 1));
}

#[test]
fn admit_sees_the_value_and_lease_that_a_put_keeps() {
    let mut fixture = Fixture::new();
    fixture.accept(|log| log.grant(7));
    fixture.accept(|log| log.put_all(&["/p/a".to_owned()], "old", 7));
    fixture.configure(json!({"admit": [{"op": "input"}, {"op": "reject"}]}));
    for (request, value, lease) in [
        (PutRequest { ignore_value: true, ..put("/p/a", "") }, "old", 0),
        (PutRequest { ignore_lease: true, ..put("/p/a", "new") }, "new", 7),
        (PutRequest { ignore_value: true, ignore_lease: true, ..put("/p/a", "") }, "old", 7),
    ] {
        let request = InternalRaftRequest { put: Some(request), ..Default::default() };
        let seen: Value = serde_json::from_str(&fixture.reject(|log| log.etcd(request))).unwrap();
        assert_eq!(seen, json!([[{"put": "/p/a", "value": value, "lease": lease}]]));
    }
}

/// A small request must not make every member read gigabytes.
#[test]
fn kept_values_count_against_the_limit_of_admit() {
    let mut fixture = Fixture::new();
    let keys = ["/p/a", "/p/b", "/p/c"];
    for key in keys {
        fixture.accept(|log| log.put(key, &"v".repeat(MODULE_EVENT_BYTES / 2)));
    }
    let runs = fixture.runs(Export::Admit);
    let keep = |key| Request::RequestPut(PutRequest { ignore_value: true, ..put(key, "") });
    let message = fixture.reject(|log| append_txn(log, txn(keys.map(keep).into())));
    assert!(message.contains("bytes of keys and values that modules look at"), "{message}");
    assert_eq!(fixture.runs(Export::Admit), runs);
}

#[test]
fn admit_does_not_run_for_an_unauthorised_client() {
    let mut fixture = Fixture::new();
    fixture.add_users();
    fixture.set_auth(true);
    fixture.configure(json!({"admit": [{"op": "caller"}, {"op": "reject"}]}));
    let requests: [fn(&mut Log) -> u64; 3] = [
        |log| log.put("/p/a", "1"),
        |log| log.delete("/p/a", "/p/b"),
        |log| log.put_all(&["/p/a".to_owned()], "1", 0),
    ];
    for (identity, error) in [(None, "user name is empty"), (user("guest"), "permission denied")] {
        fixture.log.identity = identity;
        for request in requests {
            assert_eq!(fixture.reject(request), format!("etcdserver: {error}"));
        }
    }
    assert_eq!(fixture.runs(Export::Admit), 0);
    fixture.log.identity = user("app");
    for request in requests {
        assert_eq!(fixture.reject(request), r#"[{"user":{"name":"app","roles":["app"]}}]"#);
    }
}

#[test]
fn warn_only_logs_instead_of_rejecting() {
    let mut fixture = Fixture::new();
    let values = [r#"{"op":"reject","message":"too many"}"#, r#"{"op":"trap"}"#]
        .map(|step| format!(r#"steps:{{"admit":[{step}]}}"#));
    for warn_only in [false, true] {
        fixture.change(ModuleSettings { warn_only: Some(warn_only), ..Default::default() });
        for value in &values {
            assert_eq!(fixture.apply(|log| log.put("/p/a", value)).is_ok(), warn_only, "{value}");
        }
    }
    let lines = fixture.replica.machines.telemetry().lines(PROBE, 0, 100).lines;
    assert_eq!(lines.iter().filter(|it| it.text == "would reject: too many").count(), 1);
}

/// A put of `/p/a` inside 60 transactions.
fn deeply_nested(log: &mut Log) -> u64 {
    let innermost = txn(vec![Request::RequestPut(put("/p/a", "admit:panic"))]);
    append_txn(log, (1..60).fold(innermost, |inner, _| txn(vec![Request::RequestTxn(inner)])))
}

/// A put of `/p/a` whose field `lease` has the wrong wire type.
fn with_malformed_field(log: &mut Log) -> u64 {
    let mut message = put("/p/a", "admit:panic").encode_to_vec();
    encode_field(3, &Vec::<u8>::new(), &mut message);
    // The fields `put` and `etcd`.
    log.command([4, 1].into_iter().fold(message, |inner, number| {
        let mut outer = Vec::new();
        encode_field(number, &inner, &mut outer);
        outer
    }))
}

/// Regression test: the machine applied requests that the host could not decode, and no module saw
/// them. Older environments must keep that result.
#[test]
fn request_that_the_host_cannot_decode_does_not_evade_modules() {
    for request in [deeply_nested, with_malformed_field] {
        let mut fixture = Fixture::with(::modules::HOSTILE, Environment::V3);
        fixture.accept(request);
        assert_eq!(fixture.keys(), ["/p/a"]);
        fixture.accept(|log| log.settle(Some(Environment::V3), Environment::V6));
        let message = fixture.reject(request);
        assert!(message.contains("modules cannot inspect this request"), "{message}");
        fixture.accept(|log| log.disable_module(PROBE));
        fixture.accept(request);
    }
}
