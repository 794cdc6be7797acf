//! Tests of the protocol.

use serde_json::{Value, json};

use super::*;

/// Sends the requests in order, and returns the responses without the initial name line.
fn responses(component: &[u8], requests: &[Value]) -> Vec<Value> {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("module.wasm");
    fs::write(&file, component).expect("a file");
    let requests: Vec<String> = requests.iter().map(ToString::to_string).collect();
    let mut responses = Vec::new();
    let ended = test_module(&file, requests.join("\n").as_bytes(), &mut responses);
    ended.expect("all requests are served");
    let responses = String::from_utf8(responses).expect("text");
    responses.lines().skip(1).map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

/// A request as the first release of the SDK sends it.
fn call(procedure: &str, argument: &str) -> Value {
    let kv = |key: &str, value: &str| {
        json!({
            "key": key.as_bytes(), "value": value.as_bytes(),
            "create_revision": 2, "mod_revision": 3, "version": 2, "lease": 0,
        })
    };
    json!({
        "export": { "Call": [procedure, argument.as_bytes()] },
        "moment": { "index": 7, "time_ms": 1_000, "revision": 3 },
        "grants": ["/hostile/".as_bytes(), "/queue/".as_bytes()],
        "keys": [kv("/queue/jobs/2", "b"), kv("/queue/jobs/1", "a")],
        "rows": [["half".as_bytes(), "of it".as_bytes()]],
    })
}

/// As in a cluster, a `static` does not survive a call, and fuel and memory are limited.
#[test]
fn cluster_limits_and_isolation_apply() {
    let methods = ["remember", "remember", "half", "write-and-reject"];
    let ended = ["loop", "memory", "huge-answer", "panic"];
    let requests: Vec<Value> = methods.iter().chain(&ended).map(|it| call(it, "")).collect();
    let responses = responses(::modules::HOSTILE_V2, &requests);
    let done = |at: usize| &responses[at]["ended"]["Ok"];
    for (at, answer) in ["0", "0", "of it"].into_iter().enumerate() {
        assert_eq!(done(at)["answer"]["Ok"], json!(answer.as_bytes()), "{}", methods[at]);
    }
    assert_eq!(done(3)["answer"]["Err"], json!([9, "after writing"]));
    let written = json!([["/hostile/half".as_bytes(), ["done".as_bytes(), 0]]]);
    assert_eq!(done(3)["keys"], written);
    assert_eq!(done(3)["rows"], json!([["half".as_bytes(), "done".as_bytes()]]));
    for (answer, how) in responses[methods.len()..].iter().zip(ended) {
        assert!(answer["ended"]["Err"].is_string(), "{how}: {answer}");
    }
    assert_eq!(responses[methods.len()]["fuel"], MODULE_DEFAULT_FUEL);
    let panic = responses.last().expect("a response")["log"].to_string();
    assert!(panic.contains("on demand"), "{panic}");
}

#[test]
fn module_reads_the_given_keys() {
    let take = call("take", r#"{"queue":"jobs","for_ms":1000}"#);
    let responses = responses(::modules::FENCED_QUEUE, &[take]);
    let taken = r#"{"id":"1","item":"a","token":7}"#;
    assert_eq!(responses[0]["ended"]["Ok"]["answer"]["Ok"], json!(taken.as_bytes()));
    assert!(responses[0]["fuel"].as_u64().is_some_and(|fuel| fuel > 0));
}

#[test]
fn invalid_module_is_reported() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("module.wasm");
    fs::write(&file, "no module").expect("a file");
    let mut responses = Vec::new();
    let error = test_module(&file, &b""[..], &mut responses).expect_err("an invalid module");
    let reported: Result<String, String> = serde_json::from_slice(&responses).expect("JSON");
    assert_eq!(reported, Err(error.to_string()));
}

/// A request for the probe module, with the fields of `call` unless `fields` replaces them.
fn probe(export: Value, fields: Value) -> Value {
    let mut request = call("", "");
    request["export"] = export;
    for (name, value) in fields.as_object().expect("an object") {
        request[name] = value.clone();
    }
    request
}

fn bytes(steps: &Value) -> Vec<u8> {
    steps.to_string().into_bytes()
}

fn results(response: &Value) -> Value {
    let answer = serde_json::from_value::<Vec<u8>>(response["ended"]["Ok"]["answer"]["Ok"].clone());
    let answer = answer.unwrap_or_else(|_| panic!("no result: {response}"));
    serde_json::from_slice(&answer).expect("JSON")
}

/// One test, because compiling the module is most of its time.
#[test]
fn version_2_sees_the_given_context_and_reports_all_effects() {
    let run = |steps: Value, fields| probe(json!({ "Call": ["run", bytes(&steps)] }), fields);
    let context = json!([
        {"op": "caller"}, {"op": "wall_time"}, {"op": "config"}, {"op": "count"},
        {"op": "revoke", "lease": 5}, {"op": "revoke", "lease": 6}, {"op": "grant", "ttl": 9},
        {"op": "timer_set", "name": "t", "after_ms": 7, "every_ms": 1, "payload": "p"},
    ]);
    let user = json!({"user": {"name": "ann", "roles": ["a"]}});
    let given = json!({"caller": user, "wall_time_ms": 77, "config": b"{}", "leases": [5]});
    let page = json!([{"op": "page", "of": 3}, {"op": "get", "key": "/queue/jobs/1"}]);
    let timer = json!([{"op": "input"}, {"op": "row_put", "key": "r"}]);
    let requests = [
        run(context, given),
        probe(json!({ "Query": ["run", bytes(&page), b"1"] }), json!({})),
        probe(json!({ "Timer": [b"t", bytes(&timer)] }), json!({})),
        probe(json!({ "Admit": [] }), json!({ "config": bytes(&json!({"warnings": ["w"]})) })),
        probe(json!("Init"), json!({ "config": b"[" })),
        probe(json!("Init"), json!({ "config": bytes(&json!({"init": [{"op": "trap"}]})) })),
        run(json!([{"op": "spin"}]), json!({ "fuel": 5_000_000 })),
        run(json!([{"op": "grow", "mib": 8}]), json!({ "memory_bytes": 4 << 20 })),
    ];
    let responses = responses(::modules::PROBE, &requests);
    let done = |at: usize| &responses[at]["ended"]["Ok"];
    let fault = |at: usize| responses[at]["ended"]["Err"].as_str().expect("a fault");

    let lease = &done(0)["granted"][0][0];
    let expected = json!([user, 77, "{}", [1, 1], null, {"refusal": "not-found"}, lease, null]);
    assert_eq!(results(&responses[0]), expected);
    assert_eq!((&done(0)["granted"], &done(0)["revoked"]), (&json!([[lease, 9]]), &json!([5])));
    assert_eq!(done(0)["timers"], json!([[b"t", [1_007, 10, b"p"]]]));
    assert_eq!(results(&responses[1])[1]["value"], "a");
    assert_eq!(done(1)["next"], json!(b"2"));
    assert_eq!(done(2)["rows"], json!([[b"r", br#"["t"]"#]]));
    assert_eq!(done(3)["warnings"], json!(["w"]));
    let rejection = done(4)["answer"]["Err"][1].as_str().expect("a rejection");
    assert!(rejection.starts_with("this is not the JSON"), "{rejection}");
    assert!(fault(5).contains("failed in `init`"), "{}", fault(5));
    assert!(fault(6).contains("5000000 units of fuel"), "{}", fault(6));
    assert!(fault(7).contains("--memory"), "{}", fault(7));
}
