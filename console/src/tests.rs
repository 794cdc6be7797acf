//! Tests of the endpoints, against a mock member.

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{self, BoxFuture};
use futures_util::{FutureExt, StreamExt, stream};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use http_body_util::{BodyExt, StreamBody};
use parking_lot::Mutex;
use prost::Message;
use proto::etcdserverpb as etcd;
use proto::instar::v1 as pb;
use serde_json::{Value, json};

use crate::limits;
use crate::message::{self, TEXT};
use crate::methods::METHODS;
use crate::{Body, CallError, Connection, Console, File, Member, Messages, Settings, diff};

const HOST: (&str, &str) = ("host", "127.0.0.1:2379");
const SNAPSHOT: &str = "etcdserverpb.Maintenance/Snapshot";
const FILES: [File; 2] =
    [File { path: "index.html", content: b"page" }, File { path: "api/b.js", content: b"script" }];

/// Echoes JSON requests. A method without responses never responds.
#[derive(Default)]
struct Mock {
    responses: HashMap<&'static str, Vec<Result<Bytes, CallError>>>,
    /// The token of each encoded call.
    tokens: Mutex<Vec<Option<HeaderValue>>>,
}

impl Member for Mock {
    fn call_json(&self, _: &str, _: HeaderMap, body: Body) -> BoxFuture<'_, Response<Body>> {
        future::ready(Response::new(body)).boxed()
    }

    fn call(
        &self,
        method: &str,
        token: Option<HeaderValue>,
        _: Bytes,
    ) -> BoxFuture<'_, Result<Messages, CallError>> {
        self.tokens.lock().push(token);
        match self.responses.get(method) {
            Some(responses) => future::ready(Ok(stream::iter(responses.clone()).boxed())).boxed(),
            None => future::pending().boxed(),
        }
    }

    fn metrics(&self) -> BoxFuture<'_, Response<Body>> {
        Box::pin(async { message::response(TEXT, "metrics") })
    }
}

struct Fixture {
    console: Console,
    member: Mock,
    is_secure: bool,
}

fn fixture(read_only: bool) -> Fixture {
    let host_names = vec!["listed.test".to_owned()];
    let settings = Settings { read_only, host_names, member_id: u64::MAX, commit: "0123abcd" };
    Fixture { console: Console::new(settings, &FILES), member: Mock::default(), is_secure: false }
}

impl Fixture {
    /// `line` is a method and a path.
    async fn send(&self, line: &str, headers: &[(&str, &str)], body: Body) -> Response<Body> {
        let (method, path) = line.split_once(' ').unwrap();
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let (member, is_secure) = (&self.member, self.is_secure);
        let connection = Connection { member, is_secure, certificate_name: None };
        self.console.serve(connection, request.body(body).unwrap()).await
    }

    async fn status(&self, line: &str, headers: &[(&str, &str)]) -> u16 {
        self.send(line, headers, Body::default()).await.status().as_u16()
    }

    async fn post(&self, name: &str, body: impl ToString) -> (u16, Value) {
        let (line, body) = (format!("POST /ui/api/{name}"), message::full(body.to_string()));
        let response = self.send(&line, &[HOST, ("authorization", "t")], body).await;
        (response.status().as_u16(), serde_json::from_slice(&bytes(response).await).unwrap())
    }
}

async fn bytes(response: Response<Body>) -> Bytes {
    response.into_body().collect().await.unwrap().to_bytes()
}

fn denied() -> CallError {
    CallError { code: 7, http_status: StatusCode::FORBIDDEN, message: "denied".to_owned() }
}

fn encoded(message: impl Message) -> Result<Bytes, CallError> {
    Ok(message.encode_to_vec().into())
}

#[tokio::test]
async fn unknown_host_names_are_rejected_without_tls() {
    let mut fixture = fixture(false);
    for host in ["127.0.0.1", "192.0.2.1:1", "[::1]:1", "LOCALHOST:1", "Listed.test"] {
        assert_eq!(fixture.status("GET /ui/", &[("host", host)]).await, 200, "{host}");
    }
    for host in ["other.test", "localhost.other.test", "127.0.0.1.other.test", "a@localhost", ""] {
        assert_eq!(fixture.status("GET /ui/", &[("host", host)]).await, 421, "{host}");
    }
    assert_eq!(fixture.status("GET /ui/", &[]).await, 421);
    assert_eq!(fixture.status("GET http://other.test/ui/", &[HOST]).await, 421);
    fixture.is_secure = true;
    assert_eq!(fixture.status("GET https://other.test/ui/", &[]).await, 200);
}

#[tokio::test]
async fn other_sites_can_only_link_to_the_page() {
    let mut fixture = fixture(false);
    let (own, site) = (("origin", "http://127.0.0.1:2379"), |it| ("sec-fetch-site", it));
    let (post, same) = ("POST /ui/api/session", site("same-origin"));
    let (navigate, document) = (("sec-fetch-mode", "navigate"), ("sec-fetch-dest", "document"));
    for (line, headers, status) in [
        (post, &[][..], 200),
        (post, &[own], 200),
        (post, &[own, same], 200),
        (post, &[same], 403),
        (post, &[own, site("same-site")], 403),
        (post, &[("origin", "null")], 403),
        (post, &[("origin", "http://127.0.0.1:2380")], 403),
        (post, &[("origin", "http://127.0.0.1:23790"), same], 403),
        ("POST /ui/", &[own, site("cross-site"), navigate, document], 403),
        ("OPTIONS /ui/api/session", &[("origin", "http://other.test")], 403),
        ("GET /ui/api/session", &[same], 405),
        ("GET /ui/api/backup", &[same], 405),
        ("GET /ui/", &[site("cross-site"), navigate, document], 200),
        ("GET /ui", &[site("none"), navigate, document], 307),
        ("GET /ui/", &[site("cross-site"), navigate, ("sec-fetch-dest", "iframe")], 403),
        ("GET /ui/api/b.js", &[site("cross-site")], 403),
        ("GET /ui/api/metrics", &[site("cross-site"), navigate, document], 403),
        ("GET /ui/api/metrics", &[same], 200),
    ] {
        let headers = [headers, &[HOST]].concat();
        let response = fixture.send(line, &headers, Body::default()).await;
        assert_eq!(response.status(), status, "{line} {headers:?}");
        assert!(response.headers().contains_key("content-security-policy"), "{line}");
    }
    fixture.is_secure = true;
    assert_eq!(fixture.status(post, &[HOST, own]).await, 403);
    assert_eq!(fixture.status(post, &[HOST, ("origin", "https://127.0.0.1:2379")]).await, 200);
}

#[tokio::test]
async fn files_are_revalidated() {
    let fixture = fixture(false);
    let send = async |line, tag| {
        fixture.send(line, &[HOST, ("if-none-match", tag)], Body::default()).await
    };
    let script = send("GET /ui/api/b.js", "").await;
    assert_eq!(script.headers()["content-type"], "text/javascript; charset=utf-8");
    assert_eq!(script.headers()["cache-control"], "no-cache");
    let tags = format!("\"other\", W/{}", script.headers()["etag"].to_str().unwrap());
    assert_eq!(bytes(script).await, "script");
    assert_eq!(send("GET /ui/api/b.js", &tags).await.status(), 304);
    assert_eq!(bytes(send("GET /ui/", &tags).await).await, "page");
    let head = send("HEAD /ui/", "").await;
    assert_eq!(head.headers()["content-length"], "4");
    assert_eq!(bytes(head).await, "");
    for line in ["GET /ui/api", "GET /ui/a/../index.html", "GET /ui/library/other.wasm"] {
        assert_eq!(send(line, "").await.status(), 404, "{line}");
    }
}

#[tokio::test]
async fn session_describes_the_member() {
    let expected = json!({
        "read_only": true,
        "certificate_name": "",
        "member_id": "18446744073709551615",
        "version": instar_config::PRODUCT_VERSION,
        "commit": "0123abcd",
    });
    assert_eq!(fixture(true).post("session", "").await, (200, expected));
}

/// The text of all scripts below a directory.
fn scripts(directory: &Path) -> String {
    let text = |path: PathBuf| {
        if path.is_dir() {
            scripts(&path)
        } else if path.extension().is_some_and(|it| it == "js") {
            fs::read_to_string(path).unwrap()
        } else {
            String::new()
        }
    };
    fs::read_dir(directory).unwrap().map(|entry| text(entry.unwrap().path())).collect()
}

/// A page names a method by a literal without the package, such as `"KV/Range"`.
#[test]
fn allowed_methods_are_those_that_the_pages_call() {
    let scripts = scripts(&Path::new(env!("CARGO_MANIFEST_DIR")).join("web"));
    let pool = prost_reflect::DescriptorPool::decode(proto::DESCRIPTORS).unwrap();
    let packages = ["etcdserverpb", "instar.v1"];
    let mut called = Vec::new();
    for service in pool.services().filter(|it| packages.contains(&it.package_name())) {
        for method in service.methods() {
            if scripts.contains(&format!("\"{}/{}\"", service.name(), method.name())) {
                called.push(format!("{}/{}", service.full_name(), method.name()));
            }
        }
    }
    let mut allowed: Vec<&str> = METHODS.iter().map(|(name, _)| *name).collect();
    allowed.sort_unstable();
    called.sort_unstable();
    assert_eq!(allowed, called);
}

#[tokio::test]
async fn read_only_console_rejects_changes() {
    let (writable, read_only) = (fixture(false), fixture(true));
    for (method, request, is_change) in [
        ("etcdserverpb.KV/Range", "{}", false),
        ("etcdserverpb.Auth/Authenticate", "{}", false),
        ("etcdserverpb.KV/Txn", "{}", true),
        ("instar.v1.Machine/Shadow", "{}", true),
        ("instar.v1.Module/Call", "{}", true),
        ("etcdserverpb.Maintenance/Alarm", r#"{"action":"DEACTIVATE"}"#, true),
    ] {
        assert_eq!(writable.post(method, request).await.0, 200, "{method}");
        let (status, body) = read_only.post(method, request).await;
        let expected = if is_change { (403, json!(7)) } else { (200, json!(null)) };
        assert_eq!((status, body["code"].clone()), expected, "{method} {request}");
    }
    for unlisted in ["etcdserverpb.KV/Put", SNAPSHOT, "instar.peer.Peer/Vote", ""] {
        assert_eq!(writable.post(unlisted, "{}").await.0, 404, "{unlisted}");
    }
}

#[tokio::test]
async fn diff_has_context_and_marks_changed_words() {
    let fixture = fixture(false);
    let texts = json!({ "old": "1\n2\n3\n\na b c\r\n", "new": "1\n2\n3\n\na x c\r\nend" });
    let part = |text, changed| json!({ "text": text, "changed": changed });
    let equal = |at, parts| json!({ "op": "equal", "old": at, "new": at, "parts": parts });
    let changed = |word| [part("a ", false), part(word, true), part(" c\r", false)];
    let expected = json!({ "hunks": [[
        equal(2, vec![part("2", false)]),
        equal(3, vec![part("3", false)]),
        equal(4, vec![]),
        { "op": "delete", "old": 5, "new": null, "parts": changed("b") },
        { "op": "insert", "old": null, "new": 5, "parts": changed("x") },
        { "op": "insert", "old": null, "new": 6, "parts": [part("end", true)] },
    ]] });
    let within = async |timeout| -> Value {
        let response = diff::respond_within(texts.to_string().as_bytes(), timeout).unwrap();
        serde_json::from_slice(&bytes(response).await).unwrap()
    };
    assert_eq!(within(Duration::from_secs(3_600)).await, expected);
    let late = within(Duration::ZERO).await;
    assert_eq!(late["hunks"][0][3]["parts"], json!([part("a b c\r", false)]));
    let same = json!({ "old": "a", "new": "a" });
    assert_eq!(fixture.post("diff", same).await, (200, json!({ "hunks": [] })));
}

#[tokio::test]
async fn tools_reject_invalid_and_excessive_requests() {
    let fixture = fixture(false);
    assert_eq!(fixture.post("format", r#"{"value":"YQ=="}"#).await.1, json!({ "kind": "text" }));
    assert_eq!(fixture.post("format", r#"{"value":"!"}"#).await.0, 400);
    assert_eq!(fixture.post("diff", r#"{"old":""}"#).await.0, 400);
    let lines = json!({ "old": "\n".repeat(limits::CONSOLE_DIFF_LINES + 1), "new": "" });
    assert_eq!(fixture.post("diff", lines).await.0, 413);
    let length = (limits::CONSOLE_TOOL_REQUEST_BYTES + 1).to_string();
    assert_eq!(
        fixture.status("POST /ui/api/diff", &[HOST, ("content-length", &length)]).await,
        413
    );

    let mut stalled = Vec::new();
    for _ in 0..limits::CONSOLE_TOOL_QUEUE_BYTES / limits::CONSOLE_TOOL_REQUEST_BYTES {
        let body = StreamBody::new(stream::pending()).boxed_unsync();
        let mut request = Box::pin(fixture.send("POST /ui/api/diff", &[HOST], body));
        assert!(request.as_mut().now_or_never().is_none());
        stalled.push(request);
    }
    assert_eq!(fixture.post("format", "{}").await.0, 429);
    drop(stalled);
    assert_eq!(fixture.post("format", "{}").await.0, 200);
}

#[tokio::test]
async fn backup_is_complete_only_if_the_call_succeeds() {
    let chunk = |blob: Vec<u8>, remaining_bytes| {
        encoded(etcd::SnapshotResponse { blob: blob.into(), remaining_bytes, ..Default::default() })
    };
    let all = vec![chunk(vec![1; 3], 2), chunk(vec![2; 2], 0), chunk(vec![3; 32], 0)];
    let mut fixture = fixture(true);
    let mut download = async |responses, form: &'static str| {
        fixture.member.responses.insert(SNAPSHOT, responses);
        fixture.send("POST /ui/api/backup", &[HOST], message::full(form)).await
    };
    let complete = download(all.clone(), "token=a%2Bb+c").await;
    assert_eq!(complete.headers()["content-length"], "37");
    let name = complete.headers()["content-disposition"].to_str().unwrap();
    let name = name.replace(|it: char| it.is_ascii_digit(), "0");
    assert_eq!(name, "attachment; filename=\"instar-00000000T000000Z.db\"");
    assert_eq!(bytes(complete).await, [&[1; 3][..], &[2; 2], &[3; 32]].concat());

    let mut failed = download([all, vec![Err(denied())]].concat(), "token=").await.into_body();
    for length in [3, 2] {
        assert_eq!(failed.frame().await.unwrap().unwrap().into_data().unwrap().len(), length);
    }
    assert!(failed.frame().await.unwrap().is_err());

    let rejected = download(vec![Err(denied())], "").await;
    assert_eq!(rejected.status(), 403);
    assert_eq!(rejected.headers()["content-type"], TEXT);
    assert_eq!(bytes(rejected).await, "denied\n");
    assert_eq!(download(Vec::new(), "token=%0A").await.status(), 400);
    let token = HeaderValue::from_static("a+b c");
    assert_eq!(*fixture.member.tokens.lock(), [Some(token), None, None]);
}

/// Member 1 serves the console. Member 2 is older, 3 is down, and 4 was never started.
fn cluster(leader: u64) -> pb::ClusterStatus {
    let member = |id, name: &str, reachable, error: &str| pb::MemberStatus {
        member: Some(etcd::Member { id, name: name.to_owned(), ..Default::default() }),
        status: (id == 1).then(|| etcd::StatusResponse {
            leader,
            version: "3".into(),
            ..Default::default()
        }),
        reachable,
        error: error.to_owned(),
        ..Default::default()
    };
    pb::ClusterStatus {
        header: Some(etcd::ResponseHeader { member_id: 1, ..Default::default() }),
        members: vec![
            member(1, "a", true, ""),
            member(2, "b", true, "too old"),
            member(3, "c", false, "refused"),
            member(4, "", false, "refused"),
        ],
    }
}

#[tokio::test(start_paused = true)]
async fn findings_survive_failed_calls() {
    let mut fixture = fixture(false);
    let responses = &mut fixture.member.responses;
    responses.insert("instar.v1.Machine/List", vec![Err(denied())]);
    responses.insert("instar.v1.Load/History", vec![Err(denied())]);
    let modules = vec![pb::ModuleStatus { name: "ttl".to_owned(), ..Default::default() }];
    let modules = pb::Modules { modules, ..Default::default() };
    responses.insert("instar.v1.Module/List", vec![encoded(modules)]);
    let mut check = async |status| {
        fixture.member.responses.insert("instar.v1.Cluster/Status", vec![status]);
        fixture.post("findings", "").await
    };
    let lines = |(_, body): (u16, Value)| -> Vec<String> {
        let line = |it: &Value| format!("{} {}", it["result"], it["summary"]).replace('"', "");
        body["findings"].as_array().unwrap().iter().map(line).collect()
    };
    let mut expected = vec![
        "problem c is unreachable at  (refused)",
        "problem member 4 was never started",
        "problem the cluster has 4 voters",
        "skipped the status of b: not checked (too old)",
        "skipped the links between the members: not checked (instar: instar.v1.Cluster/RoundTrips timed out)",
        "skipped the upgrade: not checked (instar: instar.v1.Upgrade/Status timed out)",
        "skipped the state machine: not checked (denied)",
        "skipped the load: not checked (denied)",
        "ok a is serving: version 3, term 0",
        "ok module ttl is disabled",
    ];
    assert_eq!(lines(check(encoded(cluster(1))).await), expected);
    let no_quorum = "problem no quorum: a reaches 2 of 4 voters: c is unreachable at  (refused); \
                     member 4 was never started";
    expected = vec![no_quorum, expected[2], expected[3], expected[4], expected[7]];
    assert_eq!(lines(check(encoded(cluster(0))).await), expected);
    assert_eq!(check(Err(denied())).await, (403, json!({ "code": 7, "message": "denied" })));
    let tokens = fixture.member.tokens.lock();
    assert!(tokens.iter().all(|token| token.as_ref().is_some_and(|token| token == "t")));
}
