//! Tests of the rules, through a client's requests.

use instar_sdk::testing::Host;

use super::*;

fn host(rule: &str) -> Host {
    let mut host = Host::granting(["/c/"]);
    host.configure::<Policy>(&format!("rules: [{{name: r, {rule}}}]")).unwrap();
    host
}

/// The explanation, or "ok".
fn outcome(result: Result<(), Rejection>) -> String {
    let explain = |it: Rejection| it.message.strip_prefix("policy: rule \"r\": ").unwrap().into();
    result.map_or_else(explain, |()| "ok".to_owned())
}

fn put(host: &mut Host, key: &str, value: &str) -> String {
    outcome(host.put::<Policy>(key, value))
}

fn delete(host: &mut Host, ranges: &[(&str, &str)]) -> String {
    let operation = |(start, end): &(&str, &str)| Operation::Delete {
        key: (*start).into(),
        range_end: Some((*end).into()),
    };
    outcome(host.request::<Policy>(ranges.iter().map(operation).collect()))
}

#[test]
fn cel_checks_values_under_its_prefix() {
    let host = &mut host("prefix: /c/a, cel: object.n <= 5, message: too many");
    assert_eq!(put(host, "/c/a", r#"{"n":5}"#), "ok");
    assert_eq!(put(host, "/c/a", r#"{"n":1,"n":6}"#), "too many");
    assert_eq!(put(host, "/c/a", "{}"), r#"too many (there is no field "n")"#);
    assert!(put(host, "/c/a", r#"{"n":1}x"#).starts_with("too many (the value is not JSON"));
    assert_eq!(put(host, "/c/b", "x"), "ok");
}

#[test]
fn cel_sees_the_old_value_and_the_caller() {
    let growing = &mut host("cel: oldObject == null || object.v.n > oldObject.v.n");
    assert_eq!(put(growing, "/c/a", r#"{"v":{"n":2}}"#), "ok");
    assert!(put(growing, "/c/a", r#"{"v":{"n":2}}"#).ends_with("is false"));
    assert_eq!(put(growing, "/c/a", r#"{"v":{"n":3}}"#), "ok");

    let own = &mut host(r#"cel: "key == '/c/' + user && 'apps' in roles && value != ''""#);
    assert_ne!(put(own, "/c/", "x"), "ok");
    own.set_caller(Caller::user("alice", &["apps"]));
    assert_eq!(put(own, "/c/alice", "x"), "ok");
    assert_ne!(put(own, "/c/bob", "x"), "ok");
}

#[test]
fn schema_explains_the_first_violation() {
    let host = &mut host(
        "schema: {required: [a], properties: {a: {items: {$ref: '#/$defs/b'}}}, \
         $defs: {b: {pattern: '^\\w{1,3}$'}}}",
    );
    assert_eq!(put(host, "/c/a", r#"{"a":["x"]}"#), "ok");
    assert!(put(host, "/c/a", r#"{"a":["x","long"]}"#).starts_with("at /a/1: "));
    assert_eq!(put(host, "/c/a", "{}"), "missing properties 'a'");
    let disguised = r#"{"$serde_json::private::RawValue":"{\"a\":[]}"}"#;
    assert_eq!(put(host, "/c/a", disguised), "missing properties 'a'");
    let long = format!(r#"{{"a":["{}"]}}"#, "é".repeat(10_000));
    assert!(put(host, "/c/a", &long).len() < 2_000);
}

#[test]
fn regular_expressions_check_keys_and_values() {
    let host = &mut host("key_regex: '^/c/[a-z]+$', regex: '^[0-9]+$'");
    assert_eq!(put(host, "/c/a", "1"), "ok");
    assert_eq!(put(host, "/c/A", "1"), "the key does not match ^/c/[a-z]+$");
    assert_eq!(put(host, "/c/a", "1\n"), "the value does not match ^[0-9]+$");
}

#[test]
fn immutable_keys_are_written_once() {
    let host = &mut host("prefix: /c/i/, immutable: true, except_roles: [admin]");
    let refusal = r#""/c/i/a" is immutable"#;
    assert_eq!([put(host, "/c/i/a", "1"), put(host, "/c/i/a", "1")], ["ok", "ok"]);
    assert_eq!(put(host, "/c/i/a", "2"), refusal);
    assert_eq!(outcome(host.delete::<Policy>("/c/i/a")), refusal);
    assert_eq!(delete(host, &[("/", "")]), refusal);
    assert_eq!(delete(host, &[("/", "/c/i/a"), ("/c/i/b", "")]), "ok");
    host.grant(1);
    assert!(outcome(host.put_with_lease::<Policy>("/c/i/a", "1", 1)).ends_with("a lease"));
    host.set_caller(Caller::user("alice", &["admin"]));
    assert_eq!(put(host, "/c/i/a", "2"), "ok");
}

#[test]
fn range_deletes_are_counted_together() {
    let host = &mut host("max_delete: 2");
    for key in ["/c/a", "/c/b", "/c/c"] {
        put(host, key, "");
    }
    let refusal = "a request may delete at most 2 keys by range";
    assert_eq!(delete(host, &[("/c/", "/c0")]), refusal);
    assert_eq!(delete(host, &[("/c/", "/c/c"), ("/c/c", "/c0")]), refusal);
    assert!(delete(host, &[("/", "")]).ends_with("cannot be checked"));
    assert_eq!(delete(host, &[("/c/b", "/c0")]), "ok");
}

#[test]
fn warning_rules_admit_the_request() {
    let host = &mut host("regex: x, warn: true, message: no x");
    assert_eq!(put(host, "/c/a", "y"), "ok");
    assert_eq!(host.warnings(), [r#"policy: rule "r": no x (key "/c/a")"#]);
}

#[test]
fn invalid_configurations_name_the_place() {
    let mut host = Host::granting(["/c/"]);
    assert!(host.configure::<Policy>("").unwrap_err().contains("--config"));
    for (rule, expected) in [
        ("name: b, cell: x", "rules[1]: unknown field `cell`"),
        ("name: a, regex: x", "rules[1]: rules[0] has the same name"),
        ("name: b", r#"rules[1] ("b"): the rule checks nothing"#),
        ("name: b, cel: objet.a", r#"rules[1] ("b"): cel: unknown variable `objet`"#),
        ("name: b, key_regex: (", "key_regex: regex parse error"),
        ("name: b, schema: {type: text}", "schema: at /type: "),
        ("name: b, schema: {$ref: 'file:///a.json'}", "can only refer to itself"),
        ("name: b, max_delete: 10001", "max_delete: it must be at most 10000"),
    ] {
        let config = format!("rules: [{{name: a, regex: x}}, {{{rule}}}]");
        let error = host.configure::<Policy>(&config).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}
