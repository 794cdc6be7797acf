//! Tests of enforcement and counting.

use instar_sdk::testing::Host;
use serde_json::{Value, json};

use super::*;

/// Writes keys that `Quota` does not see.
pub struct Unseen;

impl Module for Unseen {
    const NAME: &'static str = "unseen";
    const VERSION: &'static str = "1";
    const SERVES: Served = Served::NONE;
}

pub fn configure(host: &mut Host, quota: &str) {
    host.configure::<Quota>(&format!("quotas: [{{prefix: /q/, {quota}}}]")).unwrap();
}

pub fn host(quota: &str) -> Host {
    let mut host = Host::granting(["/q/"]);
    configure(&mut host, quota);
    host
}

fn operation(key: &str, value: &str) -> Operation {
    Operation::Put { key: key.into(), value: value.into(), lease: 0 }
}

/// The rejection's message, or "ok".
fn put(host: &mut Host, key: &str, value: &str) -> String {
    host.put::<Quota>(key, value).map_or_else(|rejection| rejection.message, |()| "ok".into())
}

/// Completes the background count, and returns the name, keys and bytes of each account.
pub fn usage(host: &mut Host) -> Value {
    assert!(host.advance::<Quota>(0).iter().all(|fired| fired.result.is_ok()));
    let report: Value =
        serde_json::from_slice(&host.query::<Quota>("usage", "").unwrap()[0]).unwrap();
    assert!(report["counted"] == true && host.timers().is_empty());
    let accounts = report["usage"].as_array().unwrap().iter();
    accounts.map(|it| json!([it["name"], it["keys"], it["bytes"]])).collect()
}

#[test]
fn limits_hold_before_and_after_counting() {
    for is_counted in [false, true] {
        let host = &mut host("max_keys: 2, max_bytes: 12");
        host.put::<Unseen>("/q/a", "1").unwrap();
        assert_eq!(put(host, "/q/b", "1"), "ok");
        if is_counted {
            assert_eq!(usage(host), json!([[null, 2, 10]]));
        }
        assert_eq!(put(host, "/q/c", ""), r#"quota: "/q/" would have 3 keys, but the limit is 2"#);
        assert!(put(host, "/q/a", "1234").ends_with("13 bytes, but the limit is 12"));
        assert_eq!(put(host, "/q/a", "123"), "ok");
        configure(host, "max_keys: 1, max_bytes: 1");
        assert_eq!(put(host, "/q/a", "12"), "ok");
        host.delete::<Quota>("/q/b").unwrap();
        assert_eq!(usage(host), json!([[null, 1, 6]]));
    }
}

#[test]
fn a_transaction_is_checked_as_a_whole() {
    let host = &mut host("max_keys: 1");
    assert!(host.request::<Quota>(vec![operation("/q/a", ""), operation("/q/b", "")]).is_err());
    host.request::<Quota>(vec![operation("/q/a", "1"), operation("/q/a", "2")]).unwrap();
}

#[test]
fn children_have_their_own_accounts() {
    let host = &mut host("per: child, max_keys: 2, overrides: {big: {}}");
    for key in ["/q/a", "/q/a/1", "/q/ab/1", "/q/big/1", "/q/big/2", "/q/big/3"] {
        assert_eq!(put(host, key, ""), "ok", "{key}");
    }
    assert!(put(host, "/q/a/2", "").starts_with(r#"quota: "/q/a" would have 3 keys"#));
    assert_eq!(usage(host), json!([["a", 2, 10], ["ab", 1, 7], ["big", 3, 24]]));
}

#[test]
fn any_segment_can_name_the_account() {
    let host = &mut host("per: segment, segment: 2, max_keys: 2");
    for key in ["/q/a/x", "/q/b/x/1", "/q/x/y", "/q/x"] {
        assert_eq!(put(host, key, ""), "ok", "{key}");
    }
    assert!(put(host, "/q/c/x/1", "").starts_with(r#"quota: under "/q/", segment "x" would"#));
    assert_eq!(usage(host), json!([["x", 2, 14], ["y", 1, 6]]));
    configure(host, "per: segment, segment: 3, max_keys: 2");
    assert_eq!(put(host, "/q/x", ""), "ok");
    assert_eq!(usage(host), json!([["1", 1, 8]]));
}

#[test]
fn a_key_belongs_to_its_last_writer() {
    let host = &mut host("per: user, max_keys: 1");
    host.put::<Unseen>("/q/old", "").unwrap();
    host.grant(1);
    host.set_caller(Caller::user("alice", &[]));
    assert_eq!(put(host, "/q/a", ""), "ok");
    assert!(put(host, "/q/old", "").starts_with(r#"quota: under "/q/", user "alice" would"#));
    host.set_caller(Caller::user("bob", &[]));
    host.put_with_lease::<Quota>("/q/a", "1", 1).unwrap();
    assert_eq!(usage(host), json!([["bob", 1, 5]]));
    host.expire::<Quota>(1);
    assert_eq!(usage(host), json!([]));
}

#[test]
fn counting_takes_steps_and_repairs_unseen_changes() {
    let host = &mut host("max_keys: 5000");
    let keys = (0..1_100).map(|at| operation(&format!("/q/{at:04}"), ""));
    host.request::<Unseen>(keys.collect()).unwrap();
    assert_eq!(put(host, "/q/0700", "1"), "ok");
    assert_eq!(usage(host), json!([[null, 1_100, 7_701]]));
    host.delete::<Unseen>("/q/1099").unwrap();
    host.put::<Unseen>("/q/0001", "12").unwrap();
    host.call::<Quota>("recount", "").unwrap();
    assert_eq!(usage(host), json!([[null, 1_099, 7_696]]));

    // A quota that is removed and added again starts from nothing.
    for quota in ["per: user, max_keys: 1", "max_keys: 5000", "per: user, max_keys: 1"] {
        configure(host, quota);
        assert_eq!(put(host, "/q/0700", ""), "ok");
        if quota == "max_keys: 5000" {
            assert_eq!(usage(host), json!([[null, 1_099, 7_695]]));
        }
    }
    assert_eq!((usage(host), host.rows().len()), (json!([]), 1));
}

#[test]
fn large_lease_is_subtracted() {
    let host = &mut host("per: Child, max_keys: '5000'");
    host.grant(1);
    for part in 0..3 {
        let key = |at| format!("/q/a/{part}/{at}").into();
        let put = |at| Operation::Put { key: key(at), value: Vec::new(), lease: 1 };
        host.request::<Quota>((0..800).map(put).collect()).unwrap();
    }
    assert_eq!(usage(host)[0][1], 2_400);
    host.revoke::<Quota>(1);
    assert_eq!(usage(host), json!([]));
}

#[test]
fn invalid_configurations_name_the_place() {
    for (config, expected) in [
        ("", "--config"),
        ("quotas: [{prefix: a}]", "quotas[0]: it limits nothing"),
        ("quotas: [{prefix: a, max_bytes: 1XB}]", "quotas[0].max_bytes: invalid value"),
        ("quotas: [{prefix: a, overrides: {b: {}}}]", "quotas[0].overrides: they need"),
        ("quotas: [{prefix: a, max_keys: 1, per: segment}]", "quotas[0].segment: give"),
        ("quotas: [{prefix: a, max_keys: 1, per: segment, segment: 0}]", "segment: give"),
        ("quotas: [{prefix: a, max_keys: 1, segment: 1}]", "quotas[0].segment: it needs"),
        ("quotas: [{prefix: a, max_keys: 1, per: namespace}]", "quotas[0].prefix: `per"),
        ("quotas: [{prefix: /, max_keys: 1, per: namespace, format: plain}]", "quotas[0].format"),
        ("quotas: [{prefix: a, max_keys: 1}, {prefix: a, max_keys: 2}]", "quotas[1]: quotas[0]"),
    ] {
        let error = Host::granting([]).configure::<Quota>(config).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}
