//! Tests of rules with `format: kubernetes`.

use instar_kubernetes::testing::{ENCRYPTED, POD, deletion_timestamp, field, label, object};
use instar_sdk::testing::Host;
use serde_json::json;

use super::*;
use crate::tests::{Unseen, outcome};

const PROTECTED: &str = r#"cel_delete: "!('keep' in oldObject.metadata.labels)""#;

fn host(rule: &str) -> Host {
    crate::tests::host(&format!("format: kubernetes, {rule}"))
}

fn operations(key: &str, value: &[u8]) -> Vec<Operation> {
    vec![Operation::Put { key: key.into(), value: value.into(), lease: 0 }]
}

fn put(host: &mut Host, key: &str, value: &[u8]) -> String {
    outcome(host.request::<Policy>(operations(key, value)))
}

fn protobuf(name: &str, is_terminating: bool) -> Vec<u8> {
    let deletion = if is_terminating { deletion_timestamp() } else { Vec::new() };
    object("Namespace", &field(1, [deletion, label(name, "")].concat()))
}

fn custom(name: &str, is_terminating: bool) -> Vec<u8> {
    let deletion = is_terminating.then_some("2030-01-01T00:00:00Z");
    let metadata = json!({"labels": {name: ""}, "deletionTimestamp": deletion});
    json!({"apiVersion": "a.b/v1", "kind": "Widget", "metadata": metadata}).to_string().into()
}

#[test]
fn a_deletion_is_rejected_at_its_first_write() {
    for encode in [protobuf, custom] {
        let host = &mut host(&format!("{PROTECTED}, message: kept"));
        for _ in 0..2 {
            assert_eq!(put(host, "/c/a", &encode("keep", false)), "ok");
        }
        assert_eq!(put(host, "/c/a", &encode("keep", true)), "kept");
        assert_eq!(put(host, "/c/a", &encode("other", true)), "kept");
        assert_eq!(outcome(host.delete::<Policy>("/c/a")), "kept");

        // Once it has begun, a deletion ends whatever happens to the labels.
        for (name, is_terminating) in [("other", false), ("other", true), ("keep", true)] {
            assert_eq!(put(host, "/c/a", &encode(name, is_terminating)), "ok");
        }
        assert_eq!(put(host, "/c/a", &encode("keep", true)), "ok");
        assert_eq!(outcome(host.delete::<Policy>("/c/a")), "ok");
    }
}

#[test]
fn rules_without_the_format_know_nothing_of_kubernetes() {
    let host = &mut crate::tests::host(PROTECTED);
    for is_terminating in [false, true] {
        assert_eq!(put(host, "/c/a", &custom("keep", is_terminating)), "ok");
    }
    assert!(host.delete::<Policy>("/c/a").is_err());
}

#[test]
fn each_rule_sees_its_own_format() {
    let mut host = Host::granting(["/c/"]);
    let rules = "rules: [{name: r, format: kubernetes, schema: {maxProperties: 3}, \
                 cel: \"'app' in object.metadata.labels && (oldObject == null || \
                 oldObject.kind == object.kind)\"}, \
                 {name: p, prefix: /c/w, schema: {required: [spec]}, cel: object.spec == 1}]";
    host.configure::<Policy>(rules).unwrap();
    let widget = br#"{"apiVersion":"v","kind":"W","metadata":{"labels":{"app":""}},"spec":1}"#;
    assert_eq!([put(&mut host, "/c/a", POD), put(&mut host, "/c/w", widget)], ["ok", "ok"]);
    assert!(put(&mut host, "/c/a", widget).ends_with("is false"));
    assert!(put(&mut host, "/c/b", &protobuf("other", false)).ends_with("is false"));
    host.request::<Unseen>(operations("/c/b", ENCRYPTED)).unwrap();
    let page = host.query::<Policy>("violations", r#"{"prefix":"/c/"}"#).unwrap().remove(0);
    let page: serde_json::Value = serde_json::from_slice(&page).unwrap();
    assert_eq!((page["violations"].as_array().unwrap().len(), &page["checked"]), (1, &json!(3)));
}

#[test]
fn unreadable_values_fail_the_rule() {
    for (value, reason) in [(ENCRYPTED, "is encrypted"), (&POD[..99], "is not a Kubernetes")] {
        for rule in ["schema: {}", "cel: object.kind != ''", PROTECTED] {
            assert!(put(&mut host(rule), "/c/a", value).contains(reason), "{rule}");
        }
        let with_stored = |rule: &str| {
            let mut host = host(rule);
            host.request::<Unseen>(operations("/c/a", value)).unwrap();
            host
        };
        assert!(put(&mut with_stored("cel: oldObject == null"), "/c/a", POD).contains(reason));
        let host = &mut with_stored(PROTECTED);
        assert!(put(host, "/c/a", &protobuf("other", true)).contains(reason));
        assert!(outcome(host.delete::<Policy>("/c/a")).contains(reason));

        let host = &mut with_stored(r#"cel_delete: "key == '/c/a' || oldObject.kind == ''""#);
        assert_eq!([put(host, "/c/a", value), outcome(host.delete::<Policy>("/c/a"))], ["ok"; 2]);
    }
}

#[test]
fn fields_that_never_exist_are_rejected() {
    for (check, field) in [
        ("cel: '!has(object.spec)'", "`spec`"),
        ("cel: '!object.?spec.?hostPID.orValue(false)'", "`spec`"),
        (r#"cel: 'object["status"] != 1'"#, "`status`"),
        ("cel: 'oldObject == null || !has(oldObject.spec)'", "`spec`"),
        ("cel_delete: '!has(oldObject.metadata.label)'", "`label`"),
    ] {
        let config = format!("rules: [{{name: r, format: kubernetes, {check}}}]");
        let error = Host::granting(["/c/"]).configure::<Policy>(&config).unwrap_err();
        assert!(error.contains(&format!("has no field {field}")), "{error}");
    }
}
