//! Tests of both queries.

use instar_kubernetes::testing::{ENCRYPTED, POD, field, object};
use instar_sdk::testing::Host;
use instar_sdk::{Code, Operation};
use serde_json::{Value, json};

use super::*;

fn host<K: AsRef<str>, V: AsRef<str>>(values: impl IntoIterator<Item = (K, V)>) -> Host {
    let put = |(key, value): (K, V)| Operation::Put {
        key: key.as_ref().into(),
        value: value.as_ref().into(),
        lease: 0,
    };
    let mut host = Host::granting(["/s/"]);
    host.request::<Search>(values.into_iter().map(put).collect()).unwrap();
    host
}

fn pages(host: &mut Host, procedure: &str, argument: Value) -> Vec<Value> {
    let pages = host.query::<Search>(procedure, &argument.to_string()).unwrap();
    assert!(pages.iter().all(|page| page.len() <= 2 << 20 && !page.contains(&b'\n')));
    pages.iter().map(|page| serde_json::from_slice(page).unwrap()).collect()
}

fn joined(pages: &[Value], field: &str) -> Vec<Value> {
    pages.iter().flat_map(|page| page[field].as_array().unwrap().clone()).collect()
}

#[test]
fn fields_and_metadata_are_variables() {
    let host = &mut host([
        ("/s/a", "{\"status\":\n\"down\", \"type\": \"web\", \"_key\": \"/s/c\"}"),
        ("/s/b", r#"{"status": "up", "max-age": 3, "limits": {"cpu": 2}}"#),
        ("/s/c", "plain"),
        ("/s/d", "[1]"),
    ]);
    for (condition, expected, skipped) in [
        (r#"status == "down""#, "a", 2),
        (r#"type == "web" && type(status) == string"#, "a", 0),
        ("limits.cpu > 1", "b", 3),
        (r#"_object["max-age"] == 3"#, "b", 3),
        (r#"_key.endsWith("c") || status == "up""#, "bc", 1),
        (r#"_value.matches("^pl") && _version == 1"#, "c", 0),
    ] {
        let pages = pages(host, "find", json!({"prefix": "/s/", "where": condition}));
        let items = joined(&pages, "items");
        let found: String = items.iter().map(|it| &it["key"].as_str().unwrap()[3..]).collect();
        assert_eq!((&*found, &pages[0]["skipped"]), (expected, &json!(skipped)), "{condition}");
    }
    let items = joined(&pages(host, "find", json!({"prefix": "/s/"})), "items");
    assert_eq!((&items[0]["value"]["type"], &items[2]["text"]), (&json!("web"), &json!("plain")));
}

#[test]
fn large_results_come_in_pages() {
    let size = |at| if at == 3 { 1 << 20 } else { 40_000 };
    let host = &mut host((0..40).map(|at| (format!("/s/{at:02}"), "x".repeat(size(at)))));
    let all = pages(host, "find", json!({"prefix": "/s/"}));
    let items = joined(&all, "items");
    assert_eq!((all.len(), items.len(), &items[3]["truncated"]), (2, 40, &json!(true)));
    let limited = pages(host, "find", json!({"prefix": "/s/", "limit": 35}));
    assert_eq!(joined(&limited, "items"), items[..35]);
    assert_eq!(pages(host, "find", json!({"prefix": "/s/", "keys_only": true})).len(), 1);
}

#[test]
fn list_shows_one_level() {
    let keys = ["/s/", "/s/a", "/s/a/1", "/s/a/2/x", "/s/a0", "/s/b::1", "/s/b::2", "/s/c/"];
    let host = &mut host(keys.map(|key| (key, "")));
    let expected = json!({
        "keys": ["/s/", "/s/a", "/s/a0", "/s/b::1", "/s/b::2"],
        "prefixes": ["/s/a/", "/s/c/"],
    });
    assert_eq!(pages(host, "list", json!({"prefix": "/s/"})), [expected]);
    let other = pages(host, "list", json!({"prefix": "/s/b", "separator": "::"}));
    assert_eq!(other, [json!({"keys": [], "prefixes": ["/s/b::"]})]);
}

#[test]
fn long_lists_come_in_pages() {
    let child = |at: usize| format!("/s/{:0>2000}/", at / 2);
    let host = &mut host((0..600).map(|at| (format!("{}{at}", child(at)), "")));
    let pages = pages(host, "list", json!({"prefix": "/s/"}));
    assert_eq!(pages.len(), 2);
    assert_eq!(joined(&pages, "prefixes"), (0..600).step_by(2).map(child).collect::<Vec<_>>());
}

#[test]
fn bad_requests_are_rejected() {
    let host = &mut host([("/s/a", "1"), ("/s/b/1", "2"), ("/s/c", "3")]);
    for (procedure, argument, cursor, code) in [
        ("find", r#"{"prefix":"/s/","where":"a =="}"#, "", Code::InvalidArgument),
        ("find", r#"{"prefix":"/s/"}"#, "short", Code::InvalidArgument),
        ("find", r#"{"prefix":"/"}"#, "", Code::PermissionDenied),
        ("list", r#"{"prefix":"/s/","separator":""}"#, "", Code::InvalidArgument),
        ("list", "", "", Code::InvalidArgument),
    ] {
        let result = host.query_page::<Search>(procedure, argument, cursor.as_bytes());
        assert_eq!(result.unwrap_err().code, code, "{argument}");
    }
    // A cursor cannot move the query out of its prefix.
    for (cursor, scanned) in [("12345678/", 1), ("12345678/t", 0)] {
        let page = host.query_page::<Search>("find", r#"{"prefix":"/s/b/"}"#, cursor.as_bytes());
        let body: Value = serde_json::from_slice(&page.unwrap().body).unwrap();
        assert_eq!(body["scanned"], scanned);
    }
}

#[test]
fn kubernetes_objects_are_found_by_their_metadata() {
    let widget = br#"{"apiVersion":"a.b/v1","kind":"Widget","metadata":{"labels":{"app":"web"}}}"#;
    let bare = object("Namespace", &field(1, field(1, "shop")));
    let values = [("/s/a", POD), ("/s/b", widget), ("/s/c", &bare), ("/s/d", ENCRYPTED)];
    let put = |(key, value): (&str, &[u8])| Operation::Put {
        key: key.into(),
        value: value.into(),
        lease: 0,
    };
    let host = &mut Host::granting(["/s/"]);
    host.request::<Search>(values.map(put).into()).unwrap();
    let mut find = |condition: &str| {
        let request = json!({"prefix": "/s/", "format": "kubernetes", "where": condition});
        pages(host, "find", request).remove(0)
    };
    let page = find("metadata.labels.?app.orValue('') == 'web' && size(_object) == 3");
    let kinds = page["items"].as_array().unwrap().iter().map(|item| &item["value"]["kind"]);
    assert_eq!(kinds.collect::<Vec<_>>(), ["Pod", "Widget"]);
    assert_eq!(page["skipped"], 1);
    assert_eq!(page["skipped_because"], r#""/s/d": the value is encrypted by the API server"#);
    assert!(find("_key == '/s/d'")["items"][0]["text"]["base64"].is_string());
}
