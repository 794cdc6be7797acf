//! Tests of expiry, on the test host's clock.

use instar_sdk::testing::Host;

use super::*;

/// Writes keys that `Ttl` does not see.
struct Unseen;

impl Module for Unseen {
    const NAME: &'static str = "unseen";
    const VERSION: &'static str = "1";
    const SERVES: Served = Served::NONE;
}

fn host() -> Host {
    let mut host = Host::granting(["/t/"]);
    let rules = "rules: [{prefix: /t/a, ttl: 10s}, {prefix: /t/a/c, ttl: 5s, from: creation}]";
    host.configure::<Ttl>(rules).unwrap();
    host
}

/// The keys that are left after this much time.
fn after(host: &mut Host, time_ms: u64) -> Vec<String> {
    assert!(host.advance::<Ttl>(time_ms).iter().all(|fired| fired.result.is_ok()));
    host.contents().into_iter().map(|(key, _)| key).collect()
}

#[test]
fn keys_expire_by_the_longest_prefix() {
    let host = &mut host();
    for time_ms in [0, 4_000] {
        host.advance::<Ttl>(time_ms);
        for key in ["/t/a", "/t/a/c", "/t/b"] {
            host.put::<Ttl>(key, "").unwrap();
        }
    }
    assert_eq!(after(host, 999), ["/t/a", "/t/a/c", "/t/b"]);
    assert_eq!(after(host, 1), ["/t/a", "/t/b"]);
    assert_eq!(after(host, 8_999), ["/t/a", "/t/b"]);
    assert_eq!(after(host, 1), ["/t/b"]);
    assert!(host.timers().is_empty());
}

#[test]
fn delete_cancels_the_timer() {
    let host = &mut host();
    host.put::<Ttl>("/t/a", "").unwrap();
    host.delete::<Ttl>("/t/a").unwrap();
    assert!(host.timers().is_empty());
}

#[test]
fn unseen_changes_never_cause_an_early_delete() {
    let host = &mut host();
    for key in ["/t/a1", "/t/a2", "/t/a3"] {
        host.put::<Ttl>(key, "").unwrap();
    }
    host.put::<Unseen>("/t/a1", "new").unwrap();
    host.configure::<Ttl>("rules: [{prefix: /t/a1, ttl: 10s}, {prefix: /t/a2, ttl: 15s}]").unwrap();
    assert_eq!(after(host, 14_999).len(), 3);
    assert_eq!(after(host, 1), ["/t/a1", "/t/a3"]);
    assert_eq!(after(host, 5_000), ["/t/a3"]);
    assert!(host.timers().is_empty());
}

#[test]
fn existing_keys_are_adopted_in_steps() {
    let host = &mut host();
    let put = |key: String| Operation::Put { key: key.into(), value: Vec::new(), lease: 0 };
    let long = format!("/t/a1000{}", "x".repeat(5_000));
    let keys = (0..1_000).chain(1_001..1_005).map(|at| format!("/t/a{at:04}"));
    host.request::<Unseen>(keys.chain([long.clone()]).map(put).collect()).unwrap();
    host.call::<Ttl>("adopt", r#"{"prefix":"/t/"}"#).unwrap();
    assert_eq!(host.advance::<Ttl>(0).len(), 3);
    assert_eq!(host.timers().len(), 1_004);
    assert!(host.put::<Ttl>(&long, "").unwrap_err().message.contains("at most 4000 bytes"));
    assert!(host.call::<Ttl>("adopt", r#"{"prefix":"/"}"#).is_err());
}

#[test]
fn invalid_configurations_name_the_place() {
    for (config, expected) in [
        ("", "--config"),
        ("rules: [{prefix: a, ttl: 0s}]", "rules[0].ttl: it must be more than 0"),
        ("rules: [{prefix: a, ttl: 1s, from: x}]", "rules[0].from: invalid value"),
        ("rules: [{prefix: a, ttl: 1s}, {prefix: a, ttl: 2s}]", "rules[1]: rules[0] has the same"),
    ] {
        let error = host().configure::<Ttl>(config).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}
