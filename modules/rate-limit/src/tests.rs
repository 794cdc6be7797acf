//! Tests of buckets, on the test host's clock.

use instar_sdk::testing::Host;
use serde_json::Value;

use super::*;

fn host(config: &str) -> Host {
    let mut host = Host::granting(["/w/"]);
    host.configure::<RateLimit>(config).unwrap();
    host
}

/// `allowed`, `remaining` and `retry_after_ms`.
fn take(host: &mut Host, json: &str) -> (bool, u64, u64) {
    let result: Value =
        serde_json::from_slice(&host.call::<RateLimit>("take", json).unwrap()).unwrap();
    let number = |field: &str| result[field].as_u64().unwrap();
    (result["allowed"] == true, number("remaining"), number("retry_after_ms"))
}

#[test]
fn buckets_refill_at_their_rate() {
    let host = &mut host("buckets: [{rate: 3, burst: 4}]");
    assert_eq!(take(host, r#"{"key":"a","cost":3}"#), (true, 1, 0));
    assert_eq!(take(host, r#"{"key":"a","cost":2}"#), (false, 1, 334));
    assert_eq!(take(host, r#"{"key":"b"}"#), (true, 3, 0));
    host.pass_ms(333);
    assert_eq!(take(host, r#"{"key":"a","cost":2}"#), (false, 1, 1));
    host.pass_ms(1);
    assert_eq!(take(host, r#"{"key":"a","cost":2}"#), (true, 0, 0));
    host.pass_ms(10_000);
    assert_eq!(take(host, r#"{"key":"a","cost":0}"#), (true, 4, 0));
}

#[test]
fn changed_limit_keeps_the_tokens_that_were_taken() {
    let (daily, fast) = ("buckets: [{rate: 3, per: 1d}]", "buckets: [{rate: 1000}]");
    for (before, cost, after, expected) in [
        (daily, 3, fast, (true, 997, 0)),
        (daily, 3, "buckets: [{rate: 3}]", (false, 0, 334)),
        (daily, 3, "buckets: [{rate: 3, per: 1d, burst: 10}]", (true, 6, 0)),
        (daily, 3, "buckets: [{rate: 3, per: 1d, burst: 1}]", (false, 0, 28_800_000)),
        (fast, 2, daily, (true, 0, 0)),
        (fast, 1000, daily, (false, 0, 28_800_000)),
    ] {
        let host = &mut host(before);
        take(host, &format!(r#"{{"key":"a","cost":{cost}}}"#));
        host.configure::<RateLimit>(after).unwrap();
        let cost = u8::from(after != fast);
        assert_eq!(take(host, &format!(r#"{{"key":"a","cost":{cost}}}"#)), expected, "{after}");
    }
}

#[test]
fn writes_resume_at_a_raised_rate_and_a_refilled_bucket_stays_full() {
    let host = &mut host("writes: [{prefix: /w/, rate: 1, per: 1d}]");
    host.put::<RateLimit>("/w/a", "").unwrap();
    host.configure::<RateLimit>("writes: [{prefix: /w/, rate: 1}]").unwrap();
    assert!(host.put::<RateLimit>("/w/a", "").is_err());
    host.pass_ms(1_000);
    host.put::<RateLimit>("/w/a", "").unwrap();
    host.pass_ms(1_000);
    host.configure::<RateLimit>("writes: [{prefix: /w/, rate: 1, per: 1d}]").unwrap();
    host.put::<RateLimit>("/w/a", "").unwrap();
}

#[test]
fn only_full_buckets_are_deleted() {
    let host = &mut host("");
    take(host, r#"{"key":"fast","rate":1}"#);
    take(host, r#"{"key":"slow","rate":1,"per":"1h"}"#);
    host.advance::<RateLimit>(3_599_999);
    assert_eq!(host.rows().len(), 2, "the rows of one bucket");
    host.advance::<RateLimit>(1);
    assert!(host.rows().is_empty() && host.timers().is_empty());
}

#[test]
fn users_share_a_bucket_unless_it_is_per_user() {
    let host = &mut host("buckets: [{rate: 1}, {prefix: own, rate: 1, per_user: true}]");
    for (user, is_first) in [("alice", true), ("bob", false)] {
        host.set_caller(Caller::user(user, &[]));
        assert!(take(host, r#"{"key":"own"}"#).0);
        assert_eq!(take(host, r#"{"key":"shared"}"#).0, is_first);
    }
}

#[test]
fn writes_take_one_token_per_request() {
    let host = &mut host("writes: [{prefix: /w/, rate: 2}, {prefix: /w/fast/, rate: 100}]");
    let delete = |start: &str, end: &str| {
        vec![Operation::Delete { key: start.into(), range_end: Some(end.into()) }]
    };
    host.grant(1);
    host.put_with_lease::<RateLimit>("/w/a", "", 1).unwrap();
    host.expire::<RateLimit>(1);
    host.put::<RateLimit>("/w/b", "").unwrap();
    let rejection = host.put::<RateLimit>("/w/c", "").unwrap_err();
    assert_eq!(rejection.message, r#"rate-limit: too many writes under "/w/": retry in 500 ms"#);
    assert!(host.request::<RateLimit>(delete("/", "")).is_err());
    host.put::<RateLimit>("/w/fast/a", "").unwrap();
    host.request::<RateLimit>(delete("/w/fast/", "/w/fast0")).unwrap();
    host.pass_ms(500);
    host.put::<RateLimit>("/w/c", "").unwrap();
}

#[test]
fn releasing_a_lock_needs_no_token() {
    let host = &mut host("writes: [{prefix: /w/, rate: 4, per: 1h}]");
    host.grant(1);
    host.put_with_lease::<RateLimit>("/w/first", "", 1).unwrap();
    host.delete::<RateLimit>("/w/first").unwrap();
    for (key, lease) in [("/w/lock", 1), ("/w/other", 1), ("/w/plain", 0)] {
        host.put_with_lease::<RateLimit>(key, "", lease).unwrap();
    }
    assert!(host.delete::<RateLimit>("/w/plain").is_err());
    for _ in 0..2 {
        host.delete::<RateLimit>("/w/lock").unwrap();
    }
    host.try_revoke::<RateLimit>(1).unwrap();
    assert_eq!(host.contents().len(), 1);
}

#[test]
fn mistakes_are_explained() {
    for (config, json, expected) in [
        ("", r#"{"key":"a"}"#, "pass `rate`"),
        ("", r#"{"key":"a","rate":0}"#, "more than 0"),
        ("", r#"{"key":"a","rate":2,"cost":3}"#, "holds at most 2"),
        ("buckets: [{rate: 1}]", r#"{"key":"a","rate":9}"#, "omit `rate`"),
        ("buckets: [{prefix: b, rate: 1}]", r#"{"key":"a"}"#, "no prefix in `buckets`"),
    ] {
        let rejection = host(config).call::<RateLimit>("take", json).unwrap_err();
        assert!(rejection.message.contains(expected), "{rejection}");
    }
    let error = host("").configure::<RateLimit>("writes: [{rate: 1, burst: 0}]").unwrap_err();
    assert!(error.starts_with("writes[0]: "), "{error}");
}
