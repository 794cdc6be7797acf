//! Tests of the rules, through a client's requests.

use instar_sdk::testing::Host;
use serde_json::{Value, json};

use super::*;

/// Writes keys that `Policy` does not see.
pub struct Unseen;

impl Module for Unseen {
    const NAME: &'static str = "unseen";
    const VERSION: &'static str = "1";
    const SERVES: Served = Served::NONE;
}

fn fill(host: &mut Host, prefix: &str, count: usize, value: &str, lease: i64) {
    let key = |at| format!("{prefix}{at:05}").into();
    let put = |at| Operation::Put { key: key(at), value: value.into(), lease };
    host.request::<Unseen>((0..count).map(put).collect()).unwrap();
}

pub fn host(rule: &str) -> Host {
    let mut host = Host::granting(["/c/"]);
    host.configure::<Policy>(&format!("rules: [{{name: r, {rule}}}]")).unwrap();
    host
}

/// The explanation, or "ok".
pub fn outcome(result: Result<(), Rejection>) -> String {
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
    let refusal = "a request may delete at most 2 keys by range or by lease";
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
        ("name: b, schema: a.json", "cannot load a.json"),
        ("name: b, cel_delete: object.a", "cel_delete: unknown variable `object`"),
        ("name: b, cel: ! has(object.a)", "rules[1].cel: YAML reads a leading `!`"),
        ("name: b, max_delete: 10001", "max_delete: it must be at most 10000"),
    ] {
        let config = format!("rules: [{{name: a, regex: x}}, {{{rule}}}]");
        let error = host.configure::<Policy>(&config).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn leases_do_not_avoid_max_delete() {
    let host = &mut host("max_delete: 2");
    [1, 2].into_iter().for_each(|lease| host.grant(lease));
    put(host, "/c/kept", "");
    assert!(outcome(host.put_with_lease::<Policy>("/c/kept", "", 1)).ends_with("max_delete"));
    for (key, lease) in [("/c/a", 1), ("/c/b", 1), ("/c/c", 1)] {
        host.put_with_lease::<Policy>(key, "", lease).unwrap();
    }
    assert!(outcome(host.try_revoke::<Policy>(1)).ends_with("by lease"));
    host.put_with_lease::<Policy>("/c/c", "", 2).unwrap();
    assert_eq!(outcome(host.try_revoke::<Policy>(1)), "ok");
    assert_eq!(host.contents().len(), 2);
}

#[test]
fn large_revocation_is_counted_across_its_pages() {
    for (before, limit, keys) in [(998, 3, 3), (998, 3, 4), (0, 1_500, 1_500), (0, 1_500, 1_501)] {
        let host = &mut host(&format!("prefix: /c/p/, max_delete: {limit}"));
        host.grant(1);
        fill(host, "/c/a/", before, "", 1);
        fill(host, "/c/p/", keys, "", 1);
        fill(host, "/c/p/without-lease/", 10, "", 0);
        assert_eq!(host.try_revoke::<Policy>(1).is_ok(), keys <= limit, "{keys} of {limit}");
    }
}

#[test]
fn cel_delete_checks_every_deleted_key() {
    let host = &mut host(r#"prefix: /c/, cel_delete: "!oldObject.locked || 'admin' in roles""#);
    fill(host, "/c/a", 30, r#"{"locked":false}"#, 0);
    assert_eq!(put(host, "/c/b", r#"{"locked":true}"#), "ok");
    assert_eq!(put(host, "/c/c", "text"), "ok");
    assert!(delete(host, &[("/", "")]).starts_with(r#""/c/b" cannot be deleted: `!oldObject"#));
    assert!(outcome(host.delete::<Policy>("/c/c")).starts_with(r#""/c/c" cannot be deleted"#));
    assert_eq!(outcome(host.delete::<Policy>("/c/none")), "ok");
    assert_eq!(delete(host, &[("/", "/c/b")]), "ok");

    host.grant(1);
    let leased = host.put_with_lease::<Policy>("/c/b", r#"{"locked":true}"#, 1);
    assert!(outcome(leased).ends_with("cannot have a lease"));
    host.put_with_lease::<Unseen>("/c/b", r#"{"locked":true}"#, 1).unwrap();
    assert!(host.try_revoke::<Policy>(1).is_err());
    host.set_caller(Caller::user("alice", &["admin"]));
    assert_eq!(outcome(host.try_revoke::<Policy>(1)), "ok");
}

#[test]
fn cel_delete_rejects_more_keys_than_it_can_check() {
    let host = &mut host("cel_delete: value == ''");
    fill(host, "/c/", 10_001, "", 0);
    assert!(delete(host, &[("/c/", "/c0")]).ends_with("10000 checked keys"));
    assert_eq!(delete(host, &[("/c/", "/c/10000")]), "ok");
}

#[test]
fn schema_may_have_any_id() {
    for id in ["https://example.com/a.json", "urn:a", "a.schema.json", "/schemas/a", "a", "../a#"] {
        let host = &mut host(&format!(
            "schema: {{$id: '{id}', items: {{$ref: '#/$defs/a'}}, $defs: {{a: {{type: integer}}}}}}"
        ));
        assert_eq!(put(host, "/c/a", "[1]"), "ok", "{id}");
        assert!(put(host, "/c/a", "[true]").starts_with("at /0: "), "{id}");
    }
}

#[test]
fn schemas_refer_to_included_files_by_path_or_id() {
    let files = [
        ("s/list of ports.json", r#"{"items": {"$ref": "port.yaml"}}"#),
        ("s/port.yaml", "{$id: 'https://example.com/port', $ref: 'types#/$defs/small'}"),
        (
            "../types.json",
            r#"{"$id": "https://example.com/types", "$defs": {"small": {"maximum": 9}}}"#,
        ),
    ];
    let included = files.map(|(name, text)| format!("\n--- # instar include: {name}\n{text}"));
    let mut host = Host::granting(["/c/"]);
    for schema in ["s/list of ports.json", "{items: {$ref: '../types.json#/$defs/small'}}"] {
        let config = format!("rules: [{{name: r, schema: {schema}}}]{}", included.concat());
        host.configure::<Policy>(&config).unwrap();
        assert_eq!(put(&mut host, "/c/a", "[9]"), "ok");
        assert!(put(&mut host, "/c/a", "[10]").starts_with("at /0: "), "{schema}");
    }
    let invalid = "rules: [{name: r, schema: a.json}]\n--- # instar include: a.json\ntype: text";
    let error = host.configure::<Policy>(invalid).unwrap_err();
    assert!(error.contains("schema: a.json: at /type"), "{error}");
}

/// The key and the rule of each violation, and the pages.
fn violations(host: &mut Host, selection: Value) -> (Vec<String>, Vec<Value>) {
    let pages = host.query::<Policy>("violations", &selection.to_string()).unwrap();
    let pages: Vec<Value> = pages.iter().map(|it| serde_json::from_slice(it).unwrap()).collect();
    let all = pages.iter().flat_map(|page| page["violations"].as_array().unwrap());
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    (all.map(|it| format!("{} {}", text(&it["key"]), text(&it["rule"]))).collect(), pages)
}

#[test]
fn violations_lists_the_stored_keys_that_break_rules() {
    let mut host = Host::granting(["/c/"]);
    host.grant(1);
    for (key, value, lease) in
        [("/c/a/1", "7", 0), ("/c/a/b/1", "x", 0), ("/c/free", "x", 0), ("/c/z/1", "1", 1)]
    {
        host.put_with_lease::<Unseen>(key, value, lease).unwrap();
    }
    let rules = "rules: [{name: fixed, prefix: /c/z/, immutable: true, warn: true}, \
                 {name: digits, prefix: /c/a/b/, regex: '^[0-9]$', cel: user != ''}, \
                 {name: small, prefix: /c/a/, cel: object < 5}, {name: few, max_delete: 1}]";
    host.configure::<Policy>(rules).unwrap();
    let (all, pages) = violations(&mut host, json!({}));
    assert_eq!(all, ["/c/a/1 small", "/c/a/b/1 digits", "/c/a/b/1 small", "/c/z/1 fixed"]);
    assert_eq!((&pages[0]["checked"], &pages[0]["skipped_cel"]), (&json!(3), &json!(["digits"])));
    assert_eq!(pages[0]["violations"][0]["message"], "`object < 5` is false");
    let selection = json!({"prefix": "/c/a/b", "rule": "small"});
    assert_eq!(violations(&mut host, selection).0, ["/c/a/b/1 small"]);
    assert!(host.query::<Policy>("violations", r#"{"rule":"smal"}"#).is_err());
}

#[test]
fn violations_come_in_pages() {
    let host = &mut host(&format!("regex: x, message: {}", "m".repeat(500)));
    fill(host, "/c/", 5_000, "y", 0);
    let (all, pages) = violations(host, json!({"prefix": "/c/"}));
    assert_eq!(all, (0..5_000).map(|at| format!("/c/{at:05} r")).collect::<Vec<_>>());
    assert!(pages.len() > 1);
    let rejection = host.query::<Policy>("violations", "").unwrap_err();
    assert!(rejection.message.contains("pass a granted `prefix`"));
}
