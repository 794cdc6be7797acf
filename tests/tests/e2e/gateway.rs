//! Compares the JSON gateway with etcd's: both get the same requests and must return the same
//! status, headers and body.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, ClusterSpec, Program};
use tests::ctl::Ctl;
use tests::{needs_etcd, needs_program};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::api_compat::start_both;
use crate::raw;

const MESSAGES_TIMEOUT: Duration = Duration::from_secs(20);
const SNAPSHOT: &str = "/v3/maintenance/snapshot";
/// The proto files whose annotations define etcd's HTTP paths.
const PROTOS: [&str; 3] = [
    include_str!("../../../proto/protos/etcd/api/etcdserverpb/rpc.proto"),
    include_str!("../../../proto/protos/etcd/api/v3lockpb/v3lock.proto"),
    include_str!("../../../proto/protos/etcd/api/v3electionpb/v3election.proto"),
];

struct HttpRequest {
    method: &'static str,
    path: &'static str,
    headers: &'static [(&'static str, &'static str)],
    body: &'static str,
}

const fn post(path: &'static str, body: &'static str) -> HttpRequest {
    HttpRequest { method: "POST", path, headers: &[], body }
}

/// The order matters: later requests depend on the state that earlier ones leave.
const REQUESTS: &[HttpRequest] = &[
    post("/v3/kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#),
    post("/v3/kv/put", r#"{"key":"Zm9v","value":"YmF6","prev_kv":true}"#),
    post("/v3/kv/put", r#"{"key":"Zm9w","value":"/w==","prevKv":true}"#),
    post("/v3beta/kv/put", r#"{"key":"Zm9x"}"#),
    post("/v3alpha/kv/put", r#"{"key":"Zm9v"}"#),
    post("/v3/kv/range", r#"{"key":"Zm9v"}"#),
    post("/v3/kv/range", r#"{"key":"Zm9v","rangeEnd":"Zm-_","limit":"2"}"#),
    post(
        "/v3/kv/range",
        r#"{"key":"Zm9v","range_end":"Zn","sort_order":"DESCEND","sort_target":1}"#,
    ),
    post("/v3/kv/range", r#"{"key":"Zm9v","range_end":"Zn","count_only":true}"#),
    post("/v3/kv/range", r#"{"key":"Zm9v","sort_order":"UP","nobody":[{"a":1}]}"#),
    post("/v3/kv/range", r#"{"key":"Zm9v","revision":"2"} and more"#),
    post("/v3/kv/range", r#"{"key":"Zm9v","revision":1000}"#),
    post("/v3/kv/range", r#"{"key":"Zm9v","limit":1e1,"revision":null}"#),
    post("/v3/kv/range", ""),
    post("/v3/kv/range", "{}"),
    post("/v3/kv/range", "{"),
    post("/v3/kv/range", "[]"),
    post("/v3/kv/range", "xx"),
    post("/v3/kv/range", r#"{"key":1}"#),
    post("/v3/kv/range", r#"{"key":"!!"}"#),
    post("/v3/kv/range", r#"{"key":"Zm9v","limit":"x"}"#),
    post("/v3/kv/range", r#"{"key":"Zm9v","limit":1.5}"#),
    post("/v3/kv/range", r#"{"key":"Zm9v","limit":99999999999999999999}"#),
    post("/v3/kv/range", r#"{"key":"Zm9v","keys_only":1}"#),
    post("/v3/kv/range?key=Zm9v", "{}"),
    post("/v3/kv/range/", r#"{"key":"Zm9v"}"#),
    post("/v3/kv/nothing", "{}"),
    post("/v3/", "{}"),
    post("/v3", "{}"),
    HttpRequest { method: "GET", path: "/v3", headers: &[], body: "" },
    HttpRequest { method: "GET", path: "/v3/kv/range", headers: &[], body: "" },
    HttpRequest { method: "PUT", path: "/v3/kv/range", headers: &[], body: "{}" },
    HttpRequest { method: "DELETE", path: "/v3/kv/nothing", headers: &[], body: "" },
    HttpRequest { method: "OPTIONS", path: "/v3/kv/range", headers: &[], body: "" },
    HttpRequest {
        method: "POST",
        path: "/v3/kv/range",
        headers: &[
            ("X-HTTP-Method-Override", "PUT"),
            ("Content-Type", "application/x-www-form-urlencoded"),
        ],
        body: r#"{"key":"Zm9v"}"#,
    },
    HttpRequest {
        method: "POST",
        path: "/v3/kv/range",
        headers: &[("Grpc-Timeout", "1n")],
        body: r#"{"key":"Zm9v"}"#,
    },
    HttpRequest {
        method: "POST",
        path: "/v3/kv/range",
        headers: &[("Grpc-Timeout", "soon")],
        body: r#"{"key":"Zm9v"}"#,
    },
    HttpRequest {
        method: "POST",
        path: "/v3/kv/range",
        headers: &[("Grpc-Metadata-Hasleader", "true"), ("Origin", "http://elsewhere")],
        body: r#"{"key":"Zm9v"}"#,
    },
    post(
        "/v3/kv/txn",
        r#"{"compare":[{"key":"Zm9v","target":"VERSION","version":"2"}],"success":[{"request_range":{"key":"Zm9v"}},{"requestPut":{"key":"Zm9y","value":"AA=="}}]}"#,
    ),
    post(
        "/v3/kv/txn",
        r#"{"compare":[{"result":"GREATER","target":"MOD","key":"Zm9v","mod_revision":"900"}]}"#,
    ),
    post("/v3/kv/txn", r#"{"success":[{"request_range":{},"request_put":{}}]}"#),
    post("/v3/kv/deleterange", r#"{"key":"Zm9v","prev_kv":true}"#),
    post("/v3/kv/deleterange", r#"{"key":"Zm9v"}"#),
    post("/v3/kv/compaction", r#"{"revision":"3","physical":true}"#),
    post("/v3/kv/compaction", r#"{"revision":"3"}"#),
    post("/v3/kv/range", r#"{"key":"Zm9v","revision":"2"}"#),
    post("/v3/cluster/member/list", "{}"),
    post("/v3/cluster/member/list", r#"{"linearizable":true}"#),
    post("/v3/maintenance/status", "{}"),
    post("/v3/maintenance/alarm", "{}"),
    post("/v3/maintenance/alarm", r#"{"action":"NOTHING"}"#),
    post("/v3/maintenance/hashkv", r#"{"revision":"5"}"#),
    post("/v3/lease/grant", r#"{"TTL":"100","ID":77}"#),
    post("/v3/lease/grant", r#"{"TTL":100,"ID":"77"}"#),
    post("/v3/lease/timetolive", r#"{"ID":77,"keys":true}"#),
    post("/v3/kv/lease/timetolive", r#"{"ID":78}"#),
    post("/v3/lease/keepalive", r#"{"ID":77}{"ID":"78"}"#),
    post("/v3/lease/leases", ""),
    post("/v3/kv/lease/leases", "{}"),
    post("/v3/kv/lease/revoke", r#"{"ID":"77"}"#),
    post("/v3/lease/revoke", r#"{"ID":"77"}"#),
    post("/v3/lock/lock", r#"{"name":"bG9jaw=="}"#),
    post("/v3/election/leader", r#"{"name":"bm9ib2R5"}"#),
    post("/v3/auth/enable", "{}"),
    post("/v3/auth/status", "{}"),
    post("/v3/auth/role/get", r#"{"role":"nobody"}"#),
];

/// Elections, locks, membership and maintenance. Needs a fresh cluster, where the election leader's
/// key gets revision 2.
const MORE_REQUESTS: &[HttpRequest] = &[
    post("/v3/lease/grant", r#"{"TTL":"1000","ID":"7"}"#),
    post("/v3/election/campaign", r#"{"name":"ZQ==","value":"bWU=","lease":"7"}"#),
    post(
        "/v3/election/proclaim",
        r#"{"leader":{"name":"ZQ==","key":"ZS83","rev":"2","lease":"7"},"value":"eW91"}"#,
    ),
    post("/v3/election/leader", r#"{"name":"ZQ=="}"#),
    post("/v3/election/resign", r#"{"leader":{"name":"ZQ==","key":"ZS83","rev":"2","lease":"7"}}"#),
    post(
        "/v3/election/proclaim",
        r#"{"leader":{"name":"ZQ==","key":"ZS83","rev":"2","lease":"7"},"value":"bWU="}"#,
    ),
    post("/v3/election/resign", "{}"),
    post("/v3/lock/lock", r#"{"name":"bA==","lease":"7"}"#),
    post("/v3/lock/unlock", r#"{"key":"bC83"}"#),
    post("/v3/kv/range", r#"{"key":"bC83"}"#),
    post("/v3/maintenance/hash", "{}"),
    post("/v3/maintenance/defragment", "{}"),
    post("/v3/maintenance/downgrade", r#"{"action":"VALIDATE","version":"9.9"}"#),
    post("/v3/maintenance/downgrade", r#"{"action":"CANCEL"}"#),
    post("/v3/maintenance/transfer-leadership", r#"{"targetID":"9"}"#),
    post("/v3/cluster/member/remove", r#"{"ID":"9"}"#),
    post("/v3/cluster/member/update", r#"{"ID":"9","peerURLs":["http://127.0.0.1:1"]}"#),
    post("/v3/cluster/member/promote", r#"{"ID":"9"}"#),
    post("/v3/cluster/member/add", r#"{"peerURLs":["nonsense"]}"#),
    // A learner does not count towards the quorum, so it need not exist.
    post("/v3/cluster/member/add", r#"{"peerURLs":["http://127.0.0.1:1"],"isLearner":true}"#),
];

const fn by(user: &'static str, path: &'static str, body: &'static str) -> UserRequest {
    UserRequest { user, path, body }
}

/// A request from `user`. An empty name means an unauthenticated client.
struct UserRequest {
    user: &'static str,
    path: &'static str,
    body: &'static str,
}

const AUTHENTICATE: &str = "/v3/auth/authenticate";
/// Root grants Alice the key `a` and the prefix `a/`.
const USER_REQUESTS: &[UserRequest] = &[
    by("", "/v3/auth/enable", "{}"),
    by("", AUTHENTICATE, r#"{"name":"root","password":"r"}"#),
    by("", "/v3/auth/user/add", r#"{"name":"root","password":"r"}"#),
    by("", "/v3/auth/user/grant", r#"{"user":"root","role":"root"}"#),
    by("", "/v3/auth/enable", "{}"),
    by("", "/v3/auth/status", "{}"),
    by("", "/v3/auth/user/list", "{}"),
    by("", AUTHENTICATE, r#"{"name":"root","password":"wrong"}"#),
    by("", AUTHENTICATE, r#"{"name":"root","password":"r"}"#),
    by("root", "/v3/auth/user/add", r#"{"name":"alice","password":"a"}"#),
    by("root", "/v3/auth/user/add", r#"{"name":"bob","options":{"no_password":true}}"#),
    by("root", "/v3/auth/role/add", r#"{"name":"r"}"#),
    by("root", "/v3/auth/role/grant", r#"{"name":"r","perm":{"key":"YQ==","permType":"READ"}}"#),
    by(
        "root",
        "/v3/auth/role/grant",
        r#"{"name":"r","perm":{"key":"YS8=","range_end":"YTA=","permType":"READWRITE"}}"#,
    ),
    by("root", "/v3/auth/role/grant", r#"{"name":"r","perm":{"key":"YQ==","permType":"ALL"}}"#),
    by("root", "/v3/auth/role/get", r#"{"role":"r"}"#),
    by("root", "/v3/auth/role/list", "{}"),
    by("root", "/v3/auth/user/grant", r#"{"user":"alice","role":"r"}"#),
    by("", AUTHENTICATE, r#"{"name":"alice","password":"a"}"#),
    by("", AUTHENTICATE, r#"{"name":"bob"}"#),
    by("alice", "/v3/auth/user/get", r#"{"name":"alice"}"#),
    by("alice", "/v3/auth/user/get", r#"{"name":"root"}"#),
    by("alice", "/v3/auth/user/list", "{}"),
    by("alice", "/v3/kv/put", r#"{"key":"YS8x","value":"MQ=="}"#),
    by("alice", "/v3/kv/put", r#"{"key":"YQ==","value":"MQ=="}"#),
    by("alice", "/v3/kv/range", r#"{"key":"YQ=="}"#),
    by("alice", "/v3/kv/range", r#"{"key":"YS8=","range_end":"YTA="}"#),
    by("alice", "/v3/kv/range", r#"{"key":"YQ==","range_end":"Yg=="}"#),
    by("", "/v3/kv/range", r#"{"key":"YQ=="}"#),
    by("nobody", "/v3/kv/range", r#"{"key":"YQ=="}"#),
    by("alice", "/v3/lease/grant", r#"{"TTL":"1000","ID":"7"}"#),
    by("", "/v3/lease/grant", r#"{"TTL":"1000","ID":"8"}"#),
    by("alice", "/v3/maintenance/hashkv", "{}"),
    by("root", "/v3/auth/role/revoke", r#"{"role":"r","key":"YQ=="}"#),
    by("alice", "/v3/kv/range", r#"{"key":"YQ=="}"#),
    by("root", "/v3/auth/user/revoke", r#"{"name":"alice","role":"r"}"#),
    by("root", "/v3/auth/role/delete", r#"{"role":"r"}"#),
    by("root", "/v3/auth/user/changepw", r#"{"name":"alice","password":"b"}"#),
    by("alice", "/v3/kv/range", r#"{"key":"YS8x"}"#),
    by("root", "/v3/auth/user/delete", r#"{"name":"alice"}"#),
    by("root", "/v3/auth/user/delete", r#"{"name":"root"}"#),
    by("root", "/v3/auth/disable", "{}"),
    by("root", "/v3/kv/range", r#"{"key":"YS8x"}"#),
];

/// An HTTP response without the parts that must differ between two clusters.
#[derive(PartialEq, Debug)]
struct Normalized {
    status: String,
    headers: Vec<String>,
    /// One JSON value per line of the body.
    values: Vec<Value>,
    /// The body, if it is not JSON.
    text: String,
}

impl Normalized {
    fn new(response: &raw::HttpResponse) -> Normalized {
        let values: Result<Vec<Value>, _> =
            response.body.lines().map(serde_json::from_str).collect();
        let mut values = values.unwrap_or_default();
        values.iter_mut().for_each(normalize);
        let text = if values.is_empty() { response.body.clone() } else { String::new() };
        let mut headers: Vec<String> = response
            .headers
            .iter()
            .filter(|(name, _)| !["date", "content-length", "connection"].contains(&name.as_str()))
            .filter(|(name, _)| name != "transfer-encoding")
            .map(|(name, value)| format!("{name}: {value}"))
            .collect();
        headers.sort();
        Normalized { status: response.status.clone(), headers, values, text }
    }
}

/// Masks IDs, terms and addresses in a response. Also masks JSON parse errors, because only their
/// prefix has to match etcd.
fn normalize(value: &mut Value) {
    const MASKED: [&str; 15] = [
        "cluster_id",
        "member_id",
        "raft_term",
        "ID",
        "peerURLs",
        "clientURLs",
        "leader",
        "raftTerm",
        "raftIndex",
        "raftAppliedIndex",
        "dbSize",
        "dbSizeInUse",
        "hash",
        "key",
        "token",
    ];
    match value {
        Value::Object(fields) => {
            for (name, field) in fields.iter_mut() {
                // An election's `leader` is an object and must match.
                let is_masked = MASKED.contains(&name.as_str()) && !field.is_object();
                if is_masked && field.as_str() != Some("Zm9v") {
                    *field = Value::Null;
                }
                if name == "message" && field.as_str().is_some_and(is_json_error) {
                    *field = Value::from("JSON parse error");
                }
                normalize(field);
                // Members are sorted by ID, which differs between clusters.
                if name == "members"
                    && let Value::Array(members) = field
                {
                    members.sort_by_cached_key(Value::to_string);
                }
            }
        }
        Value::Array(items) => items.iter_mut().for_each(normalize),
        _ => {}
    }
}

fn is_json_error(message: &str) -> bool {
    message.starts_with("proto:") || message.starts_with("invalid character")
}

/// Returns the responses of etcd and of the server under test.
async fn send_to_both(
    clusters: &[Cluster; 2],
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> Result<[Normalized; 2]> {
    let [etcd, subject] = clusters
        .each_ref()
        .map(|cluster| raw::http_with(&cluster.members[0].address, method, path, headers, body));
    let (etcd, subject) = tokio::try_join!(etcd, subject)?;
    Ok([Normalized::new(&etcd), Normalized::new(&subject)])
}

async fn compare(clusters: &[Cluster; 2], requests: &[HttpRequest]) -> Result<()> {
    for HttpRequest { method, path, headers, body } in requests {
        let [etcd, subject] = send_to_both(clusters, method, path, headers, body).await?;
        ensure!(
            etcd == subject,
            "{method} {path} {headers:?} {body}\n  etcd: {etcd:#?}\n  here: {subject:#?}"
        );
    }
    Ok(())
}

/// Every request gets the same response as from etcd.
pub async fn responses_match_etcd(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    compare(&start_both(&ctx).await?, REQUESTS).await?;
    Ok(Verdict::Passed)
}

/// Creates users and sends requests as them, each with its token in the `Authorization` header.
pub async fn auth_matches_etcd(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let clusters = start_both(&ctx).await?;
    let mut tokens: [BTreeMap<String, String>; 2] = Default::default();
    for UserRequest { user, path, body } in USER_REQUESTS {
        let mut results = Vec::new();
        for (cluster, tokens) in clusters.iter().zip(&mut tokens) {
            let token = tokens.get(*user).cloned().unwrap_or_else(|| "invented.1".to_owned());
            let authorization = [("Authorization", token.as_str())];
            let headers: &[(&str, &str)] = if user.is_empty() { &[] } else { &authorization };
            let address = &cluster.members[0].address;
            let response = raw::http_with(address, "POST", path, headers, body).await?;
            if *path == AUTHENTICATE && response.status == "200" {
                let (sent, given): (Value, Value) =
                    (serde_json::from_str(body)?, serde_json::from_str(&response.body)?);
                let text =
                    |value: &Value| value.as_str().map(str::to_owned).context("not a string");
                tokens.insert(text(&sent["name"])?, text(&given["token"])?);
            }
            results.push(Normalized::new(&response));
        }
        let (etcd, ours) = (&results[0], &results[1]);
        ensure!(etcd == ours, "{user} {path} {body}\n  etcd: {etcd:#?}\n  here: {ours:#?}");
    }
    ensure!(tokens[0].len() == 2, "expected tokens for root and Alice, got {:?}", tokens[0].keys());
    Ok(Verdict::Passed)
}

/// These tests cover every path in the proto files, and every path also exists under etcd 3.3's
/// `/v3beta` prefix.
pub async fn every_path_matches_etcd(ctx: TestContext) -> Result<Verdict> {
    let posted = |line: &'static str| line.trim().strip_prefix("post: \"")?.strip_suffix('"');
    let paths: Vec<&str> = PROTOS.into_iter().flat_map(str::lines).filter_map(posted).collect();
    let mut covered: Vec<&str> =
        REQUESTS.iter().chain(MORE_REQUESTS).map(|request| request.path).collect();
    covered.extend(USER_REQUESTS.iter().map(|request| request.path));
    covered.extend(STREAMS.map(|(path, _, _)| path));
    covered.push(SNAPSHOT);
    let is_uncovered = |path: &&&str| !covered.contains(path);
    let uncovered: Vec<&&str> = paths.iter().filter(is_uncovered).collect();
    ensure!(uncovered.is_empty() && !paths.is_empty(), "never compared: {uncovered:?}");

    needs_etcd!();
    let clusters = start_both(&ctx).await?;
    compare(&clusters, MORE_REQUESTS).await?;
    for path in paths {
        let path = path.replace("/v3/", "/v3beta/");
        // All paths require POST, so a GET returns 501. An unknown path would return 404.
        let [etcd, ours] = send_to_both(&clusters, "GET", &path, &[], "").await?;
        ensure!(etcd == ours && ours.status == "501", "{path}\n  etcd: {etcd:?}\n  here: {ours:?}");
    }
    Ok(Verdict::Passed)
}

/// Long-lived streams: the path, the request body, and the expected number of lines. The key has
/// revisions 2 to 4, and revision 2 is compacted.
const STREAMS: [(&str, &str, usize); 5] = [
    ("/v3/watch", r#"{"create_request":{"key":"Zm9v","start_revision":"3"}}"#, 2),
    ("/v3/watch", r#"{"create_request":{"key":"Zm9v","start_revision":"2"}}"#, 2),
    (
        "/v3/watch",
        r#"{"create_request":{"key":"Zm9v","watch_id":"5"}}{"create_request":{"key":"Zm9v","watch_id":5}}{"cancel_request":{"watch_id":"5"}}"#,
        3,
    ),
    ("/v3/watch", r#"{"createRequest":{"key":"Zm9v","filters":["NOPUT"],"prevKv":true}}"#, 1),
    ("/v3/election/observe", r#"{"name":"ZQ=="}"#, 1),
];

/// Requests sent before the streams are opened.
const BEFORE_STREAMS: [(&str, &str); 6] = [
    ("/v3/kv/put", r#"{"key":"Zm9v","value":"MQ=="}"#),
    ("/v3/kv/put", r#"{"key":"Zm9v","value":"Mg=="}"#),
    ("/v3/kv/put", r#"{"key":"Zm9v","value":"Mw=="}"#),
    ("/v3/lease/grant", r#"{"TTL":1000,"ID":7}"#),
    ("/v3/election/campaign", r#"{"name":"ZQ==","value":"bWU=","lease":7}"#),
    ("/v3/kv/compaction", r#"{"revision":"3"}"#),
];

/// Streamed lines match etcd: past and live events, rejections, watch cancellation, and election
/// observation.
pub async fn streams_match_etcd(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let clusters = start_both(&ctx).await?;
    let addresses = [0, 1].map(|at| clusters[at].members[0].address.clone());
    for address in &addresses {
        for (path, body) in BEFORE_STREAMS {
            let response = raw::http_with(address, "POST", path, &[], body).await?;
            ensure!(response.status == "200", "{path}: {response:?}");
        }
    }
    for (path, body, count) in STREAMS {
        // On a connection that stays open, etcd discards the unread part of the body when it first responds.
        let etcd = raw::first_lines(&addresses[0], "close", path, body, count);
        let ours = raw::first_lines(&addresses[1], "keep-alive", path, body, count);
        let (etcd, ours) = tokio::try_join!(etcd, ours)?;
        let (etcd, ours) = (Normalized::new(&etcd), Normalized::new(&ours));
        ensure!(etcd == ours, "{path} {body}\n  etcd: {etcd:#?}\n  here: {ours:#?}");
    }
    // A live event. The watch starts at the next revision, so it cannot miss the put.
    let next = r#"{"create_request":{"key":"Zm9v","start_revision":"6","prev_kv":true}}"#;
    let event = async |address: &str| {
        let put = r#"{"key":"Zm9v","value":"NA=="}"#;
        let put = raw::http_with(address, "POST", "/v3/kv/put", &[], put);
        let (lines, put) =
            tokio::try_join!(raw::first_lines(address, "keep-alive", "/v3/watch", next, 2), put)?;
        ensure!(put.status == "200", "{put:?}");
        // The first line's revision depends on whether the watch or the put came first, so compare
        // only the last line.
        anyhow::Ok(Normalized::new(&lines).values.pop())
    };
    let (etcd, ours) = tokio::try_join!(event(&addresses[0]), event(&addresses[1]))?;
    ensure!(etcd == ours && etcd.is_some(), "\n  etcd: {etcd:#?}\n  here: {ours:#?}");
    // A snapshot stream ends on its own, and its last line is a hash.
    let last = async |address: &str| {
        let response = raw::http_with(address, "POST", SNAPSHOT, &[], "{}").await?;
        let mut last = Normalized::new(&response).values.pop().context("no line")?;
        let blob = last["result"]["blob"].take();
        anyhow::Ok((response.status, last, blob.as_str().map(str::len)))
    };
    let (etcd, ours) = tokio::try_join!(last(&addresses[0]), last(&addresses[1]))?;
    ensure!(etcd == ours, "\n  etcd: {etcd:?}\n  here: {ours:?}");
    Ok(Verdict::Passed)
}

/// Opens a WebSocket, sends one message, and returns the first `count` messages received.
async fn by_websocket(
    address: &str,
    path: &str,
    message: &str,
    count: usize,
) -> Result<Vec<Value>> {
    let mut stream = TcpStream::connect(address).await?;
    let upgrade = format!(
        "GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
    );
    stream.write_all(upgrade.as_bytes()).await?;
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await?);
    }
    let head = String::from_utf8_lossy(&head);
    // The `Sec-WebSocket-Accept` value for that key, from RFC 6455.
    let accepted = "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=";
    ensure!(head.contains(" 101 ") && head.contains(accepted), "upgrade failed: {head}");
    // A text frame with a 7-bit length and an all-zero mask.
    let mut frame = vec![0x81, 0x80 | u8::try_from(message.len())?, 0, 0, 0, 0];
    ensure!(message.len() < 126, "the message is too long for a 7-bit length");
    frame.extend(message.as_bytes());
    stream.write_all(&frame).await?;
    let mut messages = Vec::new();
    while messages.len() < count {
        ensure!(stream.read_u8().await? == 0x81, "expected a final text frame");
        let length = match stream.read_u8().await? {
            126 => usize::from(stream.read_u16().await?),
            short => usize::from(short),
        };
        let mut text = vec![0; length];
        stream.read_exact(&mut text).await?;
        let mut value = serde_json::from_slice(&text)?;
        normalize(&mut value);
        messages.push(value);
    }
    Ok(messages)
}

/// A watch over a WebSocket, as a browser would open it, gets the same messages as from etcd.
pub async fn websocket_watch_matches_etcd(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let clusters = start_both(&ctx).await?;
    let watch = r#"{"create_request":{"key":"Zm9v","start_revision":"2"}}"#;
    let results = clusters.each_ref().map(|cluster| async move {
        cluster.client(0).put("foo", "bar").await?;
        let address = &cluster.members[0].address;
        let response = by_websocket(address, "/v3/watch", watch, 2);
        tokio::time::timeout(MESSAGES_TIMEOUT, response).await.context("no messages")?
    });
    let [etcd, ours] = results;
    let (etcd, ours) = tokio::try_join!(etcd, ours)?;
    ensure!(etcd == ours, "\n  etcd: {etcd:#?}\n  here: {ours:#?}");
    Ok(Verdict::Passed)
}

/// The gateway works with an ordinary HTTP/1.1 client: curl, with its default behaviour.
pub async fn curl_is_served(ctx: TestContext) -> Result<Verdict> {
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let address = cluster.members[0].address.clone();
    let curl =
        async |arguments: Vec<String>| Ctl::new("curl").flags("-sS").succeeds(&arguments).await;
    needs_program!("curl");
    let url = |path: &str| format!("http://{address}{path}");
    let put = r#"{"key":"Zm9v","value":"YmFy"}"#.to_owned();
    let results = curl(vec![url("/v3/kv/put"), "-d".into(), put]).await?;
    ensure!(results.contains(r#""revision":"2""#), "{results}");
    let get = r#"{"key":"Zm9v"}"#.to_owned();
    // curl sends `Expect: 100-continue` before a large body.
    let large = format!(r#"{{"key":"Zm9v","value":"{}"}}"#, "AAAA".repeat(300_000));
    let file = ctx.directory.join("large.json");
    std::fs::write(&file, large)?;
    let results = curl(vec![
        url("/v3/kv/put"),
        "-H".into(),
        "Expect: 100-continue".into(),
        "--data-binary".into(),
        format!("@{}", file.display()),
    ]);
    ensure!(results.await?.contains(r#""revision":"3""#), "the large value was not written");
    // Two requests on one connection.
    let results = curl(vec!["-d".into(), get, url("/v3/kv/range"), url("/v3/kv/range")]).await?;
    ensure!(
        results.matches(r#""count":"1""#).count() == 2,
        "{}",
        &results[..results.len().min(500)]
    );
    Ok(Verdict::Passed)
}

/// Unlisted hosts and origins get the same responses as from etcd.
pub async fn hosts_and_origins_are_checked(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let start = |program, name| {
        let plan = ClusterSpec::new(program, 1, &ctx.directory.join(name));
        plan.flag("cors", "http://a:1").flag("host-whitelist", "localhost,a").start()
    };
    let (etcd, subject) =
        tokio::try_join!(start(Program::Etcd, "etcd"), start(ctx.subject, "subject"))?;
    for (host, origin) in
        [("localhost:1", "http://a:1"), ("a", "http://b:1"), ("b:1", "http://a:1"), ("[::1]:1", "")]
    {
        let results = [&etcd, &subject].map(|cluster| async {
            let headers = [("Host", host), ("Origin", origin)];
            let address = &cluster.members[0].address;
            let response = raw::http_with(address, "GET", "/health", &headers, "").await;
            response.map(|response| Normalized::new(&response)).context("GET /health")
        });
        let [etcd, subject] = results;
        let (etcd, subject) = tokio::try_join!(etcd, subject)?;
        ensure!(etcd == subject, "{host} {origin}\n  etcd: {etcd:#?}\n  here: {subject:#?}");
    }
    Ok(Verdict::Passed)
}
