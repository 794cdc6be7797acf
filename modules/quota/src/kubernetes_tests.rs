//! Tests of quotas on Kubernetes' keys.

use instar_kubernetes::testing::{ENCRYPTED, deletion_timestamp, field, label, object};
use serde_json::{Value, json};

use super::*;
use crate::tests::{Unseen, configure, host, usage};

const KEY: &str = "/q/pods/shop/web";

fn put(key: &str, value: &[u8]) -> Operation {
    Operation::Put { key: key.into(), value: value.into(), lease: 0 }
}

/// Whether a quota that is already exceeded admits an update.
fn admits(quota: &str, stored: &[u8], new: &[u8]) -> bool {
    assert!(new.len() > stored.len());
    let host = &mut host(&format!("max_bytes: 1, {quota}"));
    host.request::<Unseen>(vec![put(KEY, stored)]).unwrap();
    let before_counting = host.request::<Quota>(vec![put(KEY, new)]).is_ok();
    host.request::<Unseen>(vec![put(KEY, stored)]).unwrap();
    host.call::<Quota>("recount", "").unwrap();
    usage(host);
    assert_eq!(host.request::<Quota>(vec![put(KEY, new)]).is_ok(), before_counting);
    before_counting
}

#[test]
fn a_namespace_has_one_account_over_all_kinds() {
    let host = &mut host("per: namespace, max_keys: 5");
    let namespaced = [
        "/q/pods/shop/web",
        "/q/configmaps/shop/kube-root-ca.crt",
        "/q/services/specs/shop/web",
        "/q/services/endpoints/shop/web",
        "/q/example.com/widgets/shop/one",
    ];
    let others = [
        "/q/namespaces/shop",
        "/q/minions/shop",
        "/q/masterleases/10.0.0.1",
        "/q/example.com/shop/shop",
        "/q/apiextensions.k8s.io/customresourcedefinitions/widgets.example.com",
        "/q/example.com",
        "/q/",
    ];
    let keys = namespaced.iter().chain(&others).chain(&["/q/pods/specs/shop"]);
    host.request::<Unseen>(keys.map(|key| put(key, b"")).collect()).unwrap();
    // A key that is not counted yet can be written again.
    configure(host, "per: namespace, max_keys: 0");
    host.put::<Quota>(KEY, "").unwrap();
    configure(host, "per: namespace, max_keys: 5");
    assert_eq!(usage(host), json!([["shop", 5, namespaced.concat().len()], ["specs", 1, 18]]));
    let rejection = host.put::<Quota>("/q/secrets/shop/token", "").unwrap_err();
    assert_eq!(
        rejection.message,
        r#"quota: namespace "shop" would have 6 keys, but the limit is 5"#
    );
}

#[test]
fn deletions_and_statuses_pass_over_the_limit() {
    let protobuf = |kind, metadata: &[u8], rest: &[u8]| {
        object(kind, &[&field(1, [&field(1, "web"), metadata].concat()), rest].concat())
    };
    let long = "x".repeat(5_000);
    for (kind, metadata, rest, expected) in [
        ("ConfigMap", [deletion_timestamp(), field(14, &long)].concat(), Vec::new(), true),
        ("Job", field(17, &long), field(3, &long), true),
        ("Job", label("a", ""), field(3, &long), false),
        ("Job", Vec::new(), field(2, "x"), false),
        ("ConfigMap", Vec::new(), field(3, "binary data"), false),
    ] {
        let (stored, new) = (protobuf(kind, b"", b""), protobuf(kind, &metadata, &rest));
        assert_eq!(admits("per: namespace", &stored, &new), expected, "{kind}");
        assert_eq!(admits("format: kubernetes", &stored, &new), expected, "{kind}");
        assert!(!admits("per: child", &stored, &new), "{kind}");
    }

    let custom = |metadata: Value, more: &str| {
        format!(r#"{{"apiVersion":"a.b/v1","kind":"Widget","metadata":{metadata}{more}}}"#)
    };
    for (metadata, more, expected) in [
        (json!({"deletionTimestamp": "2030-01-01T00:00:00Z"}), "", true),
        (json!({"managedFields": [{}], "generation": 10}), r#","status":{"a":1}"#, true),
        (json!({"labels": {"a": ""}}), "", false),
        (json!({}), r#","spec":1"#, false),
    ] {
        let (stored, new) = (custom(json!({}), ""), custom(metadata, more));
        assert_eq!(admits("per: namespace", stored.as_bytes(), new.as_bytes()), expected, "{new}");
    }
}

#[test]
fn an_encrypted_object_may_grow_enough_to_be_deleted() {
    for (growth, expected) in [(1_024, true), (1_025, false)] {
        let new = [ENCRYPTED, &vec![0; growth]].concat();
        assert_eq!(admits("per: namespace", ENCRYPTED, &new), expected);
    }
}

#[test]
fn an_exempt_update_admits_no_new_key() {
    let host = &mut host("per: namespace, max_bytes: 1");
    let terminating = object("Pod", &field(1, deletion_timestamp()));
    host.request::<Unseen>(vec![put(KEY, b"")]).unwrap();
    for value in [&terminating, ENCRYPTED] {
        let puts = vec![put(KEY, &terminating), put("/q/pods/shop/new", value)];
        assert!(host.request::<Quota>(puts).is_err());
    }
}
