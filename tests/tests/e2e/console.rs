//! The server side of the web console, over plain HTTP and TLS. The tests in `console/tests` drive
//! its pages in a browser.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tests::case::{Case, TestContext, Verdict};
use tests::cluster::{ClusterSpec, Program, READY_TIMEOUT, free_port};
use tests::ctl::{Ctl, finish, restore_arguments};
use tests::needs_program;
use tests::wait::{Wait, until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::console;
use crate::raw::{self, HttpResponse};
use tests::certificates::{Authority, Identity};

pub const CASES: &[Case] = &tests::cases![
    console::pages_are_served_only_to_their_own_origin: main,
    console::flags_select_listeners_and_read_only_mode,
    console::certificates_and_tokens_identify_the_user,
    console::only_complete_uploads_are_stored,
    console::backup_restores,
    console::findings_need_no_quorum,
];

const TXN: &str = "etcdserverpb.KV/Txn";
const RANGE: &str = "etcdserverpb.KV/Range";
/// A put or a range of the key "a".
const KEY: &str = r#"{"key":"YQ=="}"#;
/// A transaction that puts the key "a".
const PUT: &str = r#"{"success":[{"request_put":{"key":"YQ=="}}]}"#;

fn one_member(directory: &Path) -> ClusterSpec {
    ClusterSpec::new(Program::Instar, 1, directory)
}

fn header<'a>(response: &'a HttpResponse, name: &str) -> Option<&'a str> {
    response.headers.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_str())
}

async fn get(address: &str, path: &str) -> Result<HttpResponse> {
    raw::http_with(address, "GET", path, &[], "").await
}

/// Returns the HTTP status and the JSON of the response.
async fn post(address: &str, name: &str, body: &str) -> Result<(String, Value)> {
    let response = raw::http_with(address, "POST", &format!("/ui/api/{name}"), &[], body).await?;
    let json = serde_json::from_str(&response.body).with_context(|| format!("{response:?}"))?;
    Ok((response.status, json))
}

/// Checks that the server has every file in a directory of the console's sources.
async fn expect_files(address: &str, directory: &Path, path: &str) -> Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let path = format!("{path}/{}", entry.file_name().display());
        if entry.path().is_dir() {
            Box::pin(expect_files(address, &entry.path(), &path)).await?;
            continue;
        }
        let response = get(address, &path).await?;
        ensure!(response.status == "200", "{path} is not embedded: touch host/src/main.rs");
        let content_type = header(&response, "content-type");
        ensure!(content_type != Some("application/octet-stream"), "{path} has an unknown type");
    }
    Ok(())
}

/// The defaults of `--cors` and `--host-whitelist` allow everything, but not for the console.
pub async fn pages_are_served_only_to_their_own_origin(ctx: TestContext) -> Result<Verdict> {
    let cluster = one_member(&ctx.directory).start().await?;
    let address = &cluster.members[0].address;
    ensure!(cluster.members[0].log().contains(&format!("\"http://{address}/ui/\"")));
    let web = Path::new(env!("CARGO_MANIFEST_DIR")).join("../console/web");
    expect_files(address, &web, "/ui").await?;
    ensure!(header(&get(address, "/ui").await?, "location") == Some("ui/"));
    let browser = [("Accept", "text/html,*/*;q=0.8"), ("User-Agent", "Mozilla/5.0")];
    let root = raw::http_with(address, "GET", "/", &browser, "").await?;
    ensure!(header(&root, "location") == Some("ui/"), "{root:?}");
    ensure!(get(address, "/").await?.status == "404", "a program was redirected");
    let page = get(address, "/ui/").await?;
    let head = raw::http_with(address, "HEAD", "/ui/", &[], "").await?;
    ensure!(page.body.contains("<html") && head.body.is_empty(), "{head:?}");
    ensure!(header(&head, "content-length") == Some(&page.body.len().to_string()), "{head:?}");

    let (put, own) = (format!("/ui/api/{TXN}"), format!("http://{address}"));
    for (method, headers, status) in [
        ("POST", &[("Origin", "http://other.test")][..], "403"),
        ("POST", &[("Origin", &own), ("Sec-Fetch-Site", "cross-site")], "403"),
        ("POST", &[("Origin", "http://other.test"), ("Host", "other.test")], "421"),
        ("OPTIONS", &[("Origin", "http://other.test")], "403"),
        ("POST", &[("Origin", &own), ("Sec-Fetch-Site", "same-origin")], "200"),
    ] {
        let response = raw::http_with(address, method, &put, headers, PUT).await?;
        ensure!(response.status == status, "{headers:?}: {response:?}");
        ensure!(header(&response, "access-control-allow-origin").is_none(), "{response:?}");
        ensure!(header(&response, "cache-control") == Some("no-store"), "{response:?}");
        let policy = header(&response, "content-security-policy").unwrap_or_default();
        ensure!(policy.starts_with("default-src 'none'; script-src 'self';"), "{response:?}");
        let is_applied = !cluster.client(0).get("a").await?.kvs.is_empty();
        ensure!(is_applied == (status == "200"), "{headers:?}");
    }

    // This closes the connection after the event, which must end the watch.
    let watch = r#"{"create_request":{"key":"YQ==","start_revision":1}}"#;
    let lines =
        raw::first_lines(address, "keep-alive", "/ui/api/etcdserverpb.Watch/Watch", watch, 2)
            .await?;
    ensure!(lines.body.starts_with(r#"{"result":"#) && lines.body.contains("YQ=="), "{lines:?}");
    let metrics = async || anyhow::Ok(get(address, "/ui/api/metrics").await?.body);
    until("the watch ends", async || Ok(metrics().await?.contains("mvcc_watch_stream_total 0\n")))
        .await?;
    Ok(Verdict::Passed)
}

pub async fn flags_select_listeners_and_read_only_mode(ctx: TestContext) -> Result<Verdict> {
    let metrics = format!("127.0.0.1:{}", free_port());
    let read_only = one_member(&ctx.directory.join("on"))
        .flag("console", "on")
        .flag("console-read-only", true)
        .flag("enable-grpc-gateway", false)
        .flag("host-whitelist", "listed.test")
        .flag("listen-metrics-urls", format!("http://{metrics}"));
    let off = one_member(&ctx.directory.join("off")).flag("console", "off");
    let (read_only, off) = tokio::try_join!(read_only.start(), off.start())?;
    for address in [&off.members[0].address, &metrics] {
        for (method, path) in [("GET", "/ui/"), ("POST", "/ui/api/session")] {
            let response = raw::http_with(address, method, path, &[], "").await?;
            ensure!(
                response.status == "404" && response.body.contains("--console"),
                "{response:?}"
            );
        }
    }
    ensure!(!off.members[0].log().contains("/ui/"));

    let address = &read_only.members[0].address;
    let named = raw::http_with(address, "GET", "/ui/", &[("Host", "listed.test:1")], "").await?;
    ensure!(named.status == "200", "{named:?}");
    let (_, session) = post(address, "session", "").await?;
    let id = read_only.client(0).members().await?[0].id.to_string();
    ensure!(session["read_only"] == true && session["member_id"] == id, "{session}");
    ensure!(session["version"] == env!("CARGO_PKG_VERSION"), "{session}");
    ensure!(session["commit"].as_str().is_some_and(|commit| !commit.is_empty()), "{session}");
    let (status, error) = post(address, TXN, PUT).await?;
    ensure!(status == "403" && error["code"] == 7, "{error}");
    read_only.client(0).put("a", "b").await?;
    let (_, range) = post(address, RANGE, KEY).await?;
    ensure!(range["kvs"][0]["value"] == "Yg==" && range["kvs"][0]["version"] == "1", "{range}");
    Ok(Verdict::Passed)
}

pub async fn certificates_and_tokens_identify_the_user(ctx: TestContext) -> Result<Verdict> {
    needs_program!("curl");
    let authority = Authority::new(&ctx.directory, "authority")?;
    let own = authority.sign("member", |_| {})?;
    let (root, other) = (authority.sign("root", |_| {})?, authority.sign("other", |_| {})?);
    let mut cluster = one_member(&ctx.directory)
        .flag("cert-file", &own.cert)
        .flag("key-file", &own.key)
        .flag("trusted-ca-file", &authority.file)
        .flag("client-cert-auth", true)
        .flag("bcrypt-cost", 4)
        .prepare()?;
    for flag in cluster.members[0].flags.iter_mut().filter(|flag| flag.contains("client-urls")) {
        *flag = flag.replace("=http://", "=https://");
    }
    cluster.start_all().await?;
    let url = format!("https://{}", cluster.members[0].address);
    let curl = async |client: &Identity, options: &[&str], path: &str, data: &str| {
        let (url, origin) = (format!("{url}{path}"), format!("Origin: {url}"));
        let tls = ["--cacert", &authority.file, "--cert", &client.cert, "--key", &client.key];
        let request = ["-sS", "-w", " %{http_code}", "-H", &origin, "-d", data, &url];
        let output = Ctl::new("curl").flags(&tls).flags(options).succeeds(&request).await?;
        let (body, status) = output.rsplit_once(' ').context("no status")?;
        anyhow::Ok((status.to_owned(), body.to_owned()))
    };
    let mut login = String::new();
    for (method, request) in [
        ("UserAdd", r#"{"name":"root","password":"p"}"#),
        ("RoleAdd", r#"{"name":"root"}"#),
        ("UserGrantRole", r#"{"user":"root","role":"root"}"#),
        ("AuthEnable", "{}"),
        ("Authenticate", r#"{"name":"root","password":"p"}"#),
    ] {
        let path = format!("/ui/api/etcdserverpb.Auth/{method}");
        let (status, body) = curl(&root, &[], &path, request).await?;
        ensure!(status == "200", "{method}: {body}");
        login = body;
    }
    let login: Value = serde_json::from_str(&login)?;
    let token = login["token"].as_str().context("no token")?;
    let (signed_in, form) = (format!("Authorization: {token}"), format!("token={token}"));
    let (put, backup) = (format!("/ui/api/{TXN}"), "/ui/api/backup");
    for version in ["--http1.1", "--http2"] {
        for (client, options, path, data, status, text) in [
            (&root, &[][..], "/ui/api/session", "", "200", r#""certificate_name":"root""#),
            (&root, &[], &put, PUT, "200", "revision"),
            (&root, &[], "/v3/kv/put", KEY, "400", "user name is empty"),
            (&root, &["-H", "Authorization: x"], "/ui/api/findings", "", "401", r#""code":16"#),
            (&root, &[], backup, "token=", "200", "root"),
            (&other, &[], &put, PUT, "403", "permission denied"),
            (&other, &[], backup, "token=", "400", "user name not found"),
            (&other, &["-H", &signed_in], &put, PUT, "200", "revision"),
            (&other, &["-H", &signed_in], "/ui/api/findings", "", "200", "is active"),
            (&other, &[], backup, &form, "200", "root"),
        ] {
            let response = curl(client, &[options, &[version]].concat(), path, data).await?;
            let is_expected = response.0 == status && response.1.contains(text);
            ensure!(is_expected, "{version} {} {options:?} {path}: {response:?}", client.cert);
        }
    }
    Ok(Verdict::Passed)
}

pub async fn only_complete_uploads_are_stored(ctx: TestContext) -> Result<Verdict> {
    const UPLOAD: &str = "instar.v1.Module/Put";
    needs_program!("curl");
    let cluster = one_member(&ctx.directory).start().await?;
    let address = &cluster.members[0].address;
    let listed = Ctl::instarctl()?.json("module install -w json").await?;
    let (_, library) = post(address, "library", "").await?;
    ensure!(library["modules"] == listed, "{library}");
    let download = async |name: &str| {
        let url = format!("http://{address}/ui/library/{name}.wasm");
        let output = finish(Ctl::new("curl").command(&["-sSf", &url]), b"").await?;
        ensure!(output.status.success(), "{url}: {output:?}");
        Ok(output.stdout)
    };
    let values = |module: &[u8]| -> String {
        let value = |chunk| json!({ "data": STANDARD.encode(chunk) }).to_string();
        module.chunks(40_000).map(value).collect()
    };

    // What arrives before each failure is a valid module, which the server would accept.
    let valid = values(&download("ttl").await?);
    for end in [r#"{"data":"AA"#, r#"{"data":"!"}"#, "x"] {
        let (status, error) = post(address, UPLOAD, &format!("{valid}{end}")).await?;
        ensure!(status == "400" && error["code"] == 3, "{end}: {error}");
    }
    let head = format!("POST /ui/api/{UPLOAD} HTTP/1.1\r\nHost: {address}\r\nContent-Length");
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(format!("{head}: {}\r\n\r\n{valid}", valid.len() + 2).as_bytes()).await?;
    stream.shutdown().await?;
    let mut response = String::new();
    tokio::time::timeout(READY_TIMEOUT, stream.read_to_string(&mut response)).await??;
    ensure!(!response.starts_with("HTTP/1.1 200"), "{response}");

    let counter = download("counter").await?;
    let digest = STANDARD.encode(Sha256::digest(&counter));
    let (_, stored) = post(address, UPLOAD, &values(&counter)).await?;
    ensure!(stored["digest"] == digest, "{stored}");
    // If instarctl had other bytes, this would add a component.
    Ctl::instarctl()?.at(address).succeeds("module install counter --grant=/").await?;
    let (_, modules) = post(address, "instar.v1.Module/List", "").await?;
    let components = modules["components"].as_array().context("no components")?;
    ensure!(components.len() == 1 && modules["modules"][0]["digest"] == digest, "{modules}");

    // An empty stream selects the built-in state machine, which is already active.
    let (_, built_in) = post(address, "instar.v1.Machine/Put", "").await?;
    let is_active = built_in["digest"] == built_in["machines"]["active"];
    ensure!(built_in["digest"].is_string() && is_active, "{built_in}");
    Ok(Verdict::Passed)
}

pub async fn backup_restores(ctx: TestContext) -> Result<Verdict> {
    needs_program!("curl");
    let mut cluster = one_member(&ctx.directory).start().await?;
    let value = "v".repeat(300_000);
    cluster.client(0).put("k", &value).await?;
    let member = &mut cluster.members[0];
    let file = ctx.directory.join("backup.db").display().to_string();
    let url = format!("http://{}/ui/api/backup", member.address);
    Ctl::new("curl").succeeds(&["-sSf", "-d", "token=", "-o", &file, &url]).await?;
    member.kill();
    std::fs::remove_dir_all(&member.data_directory)?;
    Ctl::instarctl()?.succeeds(&restore_arguments(member, Path::new(&file), &[])).await?;
    member.start().await?;
    ensure!(cluster.client(0).get("k").await?.kvs[0].value == value);
    Ok(Verdict::Passed)
}

pub async fn findings_need_no_quorum(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(Program::Instar, 2, &ctx.directory).start().await?;
    let address = cluster.members[0].address.clone();
    let wait_for = async |expected: &[&str]| -> Result<()> {
        let wait = Wait::new(&format!("the findings include {expected:?}"));
        loop {
            let (_, found) = post(&address, "findings", "").await?;
            if expected.iter().all(|summary| found.to_string().contains(summary)) {
                return Ok(());
            }
            wait.pause(&found.to_string()).await?;
        }
    };
    wait_for(&["m0 is serving", "m1 is serving", "has 2 voters", "state machine kv"]).await?;
    wait_for(&[concat!(") runs Instar ", env!("CARGO_PKG_VERSION"), ", commit ")]).await?;
    cluster.members[1].kill();
    wait_for(&["no quorum: m0 reaches 1 of 2 voters: m1 is unreachable"]).await?;
    Ok(Verdict::Passed)
}
