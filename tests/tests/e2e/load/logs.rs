//! The slow-request line, the request log and `top --follow`.

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use serde_json::{Value, json};
use tests::case::{TestContext, Verdict};
use tests::client::{prefix, put_op};
use tests::cluster::{ClusterSpec, Program};
use tests::ctl::{Ctl, text};
use tests::wait::eventually;
use tokio::io::{AsyncBufReadExt, BufReader};

use super::support::{PASSWORD, enable_auth, named, top};
use crate::live_queries::watcher::Watcher;

const VALUE: &str = "a secret value";

fn lines(log: &str) -> impl Iterator<Item = Value> {
    log.lines().filter_map(|line| serde_json::from_str(line).ok())
}

fn pick(line: &Value, fields: &[&str]) -> Value {
    fields.iter().map(|field| line[field].clone()).collect()
}

pub async fn slow_request_line_names_caller_keys_and_stages(ctx: TestContext) -> Result<Verdict> {
    let spec = ClusterSpec::new(Program::Instar, 1, &ctx.directory);
    let mut cluster = spec.flag("warning-unary-request-duration", "1ns").start().await?;
    let member = &mut cluster.members[0];
    let (client, ctl) =
        (named(member, "my-app")?, Ctl::instarctl()?.of(member).with_long_timeouts());
    client.fill("/pods/", 3, 10).await?;
    ctl.succeeds(&["module", "install", "counter", "--grant", "/counters/"]).await?;
    let find = |wanted: &str| {
        let line = lines(&member.log()).find(|line| line.to_string().contains(wanted));
        line.with_context(|| format!("no line has {wanted}"))
    };
    // Lines of the start may have used up those that the rate limit allows.
    let (list, put, call) = eventually("the requests are logged", async || {
        client.range(prefix("/pods/")).await?;
        client.put("/pods/\n", VALUE).await?;
        client.call_json("counter", "add", json!({ "key": "/counters/a" })).await?;
        Ok((find("/pods0")?, find("KV/Put")?, find("Module/Call")?))
    })
    .await?;
    let fields = ["msg", "response type", "request count", "request content", "client"];
    let content = r#"key:"/pods/" range_end:"/pods0""#;
    let expected = json!(["request stats", "/etcdserverpb.KV/Range", 0, content, "127.0.0.1"]);
    ensure!(pick(&list, &fields) == expected, "{list}");
    ensure!(list["response count"].as_u64() >= Some(300), "{list}");
    ensure!(list["response size"].as_u64() > Some(6_000) && list["request size"] == 16, "{list}");
    for (field, start) in [("remote", "127.0.0.1:"), ("user agent", "my-app"), ("start time", "2")]
    {
        ensure!(list[field].as_str().is_some_and(|text| text.starts_with(start)), "{list}");
    }
    ensure!(put["request content"] == r#"key:"/pods/\x0a" value_size:14"#, "{put}");
    ensure!(["raft", "fsync", "apply"].iter().all(|stage| put[stage] != "0ns"), "{put}");
    ensure!(list["fsync"].is_string() && put["read"] == "0ns" && put["queue"] == "0ns", "{put}");
    ensure!(call["modules"].as_str().is_some_and(|it| it.starts_with("counter=")), "{call}");

    client.put_concurrently("/flood/", 200, 2).await?;
    member.wait_logged("too many slow requests: dropped their warnings").await?;
    ensure!(!member.log().contains(VALUE));
    Ok(Verdict::Passed)
}

pub async fn request_log_is_filtered_and_holds_no_secrets(ctx: TestContext) -> Result<Verdict> {
    let file = ctx.directory.join("requests.log");
    let spec =
        ClusterSpec::new(Program::Instar, 1, &ctx.directory).flag("request-log", text(&file));
    let mut cluster = spec.start().await?;
    let member = &mut cluster.members[0];
    let client = named(member, "my-app")?;
    enable_auth(&client).await?;
    let token = client.authenticate("app", PASSWORD).await?;
    let (app, root) = (client.with_token(&token), client.as_user("root", PASSWORD).await?);
    let ctl = Ctl::instarctl()?.of(member).with_long_timeouts();
    for flags in [&["--once"][..], &["--by=size"], &["--follow"]] {
        let words = [&["top"], flags].concat();
        ctl.as_user("app", PASSWORD).fails(&words[..], "top needs the root role").await?;
    }
    let ctl = ctl.as_user("root", PASSWORD);
    let flags = ["top", "--follow", "-w=json", "--client=app", "--prefix=/app/b", "--writes-only"];
    let mut follower = ctl.spawn(&flags)?;
    let mut notes = BufReader::new(follower.stderr.take().context("stderr")?).lines();
    ensure!(notes.next_line().await?.is_some_and(|note| note.starts_with("Following")));

    // Each of these fails one of the follower's filters.
    root.put("/app/b", VALUE).await?;
    app.put("/app/a", VALUE).await?;
    app.get("/app/b").await?;
    let request = Some(pb::request_op::Request::RequestRange(prefix("/app/b")));
    app.txn_of(vec![pb::RequestOp { request }, put_op("/app/a", VALUE)]).await?;
    let txn = app.txn_of(vec![put_op("/app/a", VALUE), put_op("/app/b\x1b", VALUE)]).await?;
    ensure!(app.delete("/", "0").await.is_err());

    let mut followed = BufReader::new(follower.stdout.take().context("stdout")?).lines();
    let mut next = async || anyhow::Ok(followed.next_line().await?.context("a line")?);
    let (first, second) = (next().await?, next().await?);
    let fields = ["client", "method", "key", "range_end", "revision", "result"];
    let found = Vec::from_iter(lines(&format!("{first}\n{second}")).map(|it| pick(&it, &fields)));
    let revision = txn.header.context("a header")?.revision;
    let expected = [
        json!(["app", "KV/Txn", r"/app/b\x1b", null, revision, "OK"]),
        json!(["app", "KV/DeleteRange", "/", "0", null, "PermissionDenied"]),
    ];
    ensure!(found == expected, "{found:?}");
    ensure!(top(&ctl, "--prefix=/app/a").await?["rows"][0]["client"] == "app");

    member.terminate().await?;
    let log = std::fs::read_to_string(&file)?;
    ensure!(log.contains(&second) && log.contains("Auth/Authenticate"), "{log}");
    ensure!(lines(&log).count() == log.lines().count());
    ensure!([VALUE, PASSWORD, &token, "\x1b"].iter().all(|secret| !log.contains(secret)), "{log}");
    Ok(Verdict::Passed)
}

pub async fn request_log_says_who_changed_a_key(ctx: TestContext) -> Result<Verdict> {
    let file = ctx.directory.join("requests.log");
    let spec = ClusterSpec::new(Program::Instar, 1, &ctx.directory)
        .flag("request-log", text(&file))
        .flag("request-log-writes-only", true)
        .flag("request-log-prefix", "/svc/");
    let mut cluster = spec.start().await?;
    let client = cluster.client(0);
    for (lease, key) in [(7, "/svc/db"), (8, "/other")] {
        client.grant(lease, 600).await?;
        client.put_leased("/a", lease).await?;
        client.put_leased(key, lease).await?;
        client.revoke(lease).await?;
    }
    ensure!(client.revoke(9).await.is_err());
    let compare = vec![pb::Compare { key: "/svc/db".into(), ..Default::default() }];
    let create =
        pb::TxnRequest { compare, success: vec![put_op("/svc/db", VALUE)], failure: vec![] };
    client.txn(create.clone()).await?;
    client.txn(create.clone()).await?;
    let otherwise = pb::TxnRequest { failure: vec![put_op("/svc/else", VALUE)], ..create };
    let request = Some(pb::request_op::Request::RequestTxn(otherwise));
    client.txn_of(vec![pb::RequestOp { request }]).await?;
    client.delete("/svc/none", "").await?;

    cluster.members[0].terminate().await?;
    let log = std::fs::read_to_string(&file)?;
    let fields = ["method", "key", "lease", "succeeded", "changed"];
    let expected = [
        json!(["KV/Put", "/svc/db", null, null, null]),
        json!(["Lease/LeaseRevoke", "/svc/db", "0000000000000007", null, null]),
        json!(["KV/Txn", "/svc/db", null, true, true]),
        json!(["KV/Txn", "/svc/db", null, false, false]),
        json!(["KV/Txn", "/svc/else", null, true, true]),
        json!(["KV/DeleteRange", "/svc/none", null, null, false]),
    ];
    ensure!(lines(&log).map(|line| pick(&line, &fields)).eq(expected), "{log}");
    Ok(Verdict::Passed)
}

pub async fn logs_hold_no_argument_of_a_mounted_query(ctx: TestContext) -> Result<Verdict> {
    let file = ctx.directory.join("requests.log");
    let spec = ClusterSpec::new(Program::Instar, 1, &ctx.directory)
        .flag("request-log", text(&file))
        .flag("warning-unary-request-duration", "1ns");
    let mut cluster = spec.start().await?;
    let member = &mut cluster.members[0];
    let (client, ctl) = (member.client(), Ctl::instarctl()?.of(member));
    ctl.succeeds("module install counter --grant=/counters/ --mount=/rpc/").await?;
    eventually("the queries are logged as slow", async || {
        for key in ["/rpc/get?arg=hush", "/rpc/get?hush", "/mistyped/get?page=A&arg=hush"] {
            // A query that fails holds the same argument.
            drop(client.get(key).await);
        }
        ensure!(["/rpc/get", "/mistyped/get"].iter().all(|key| member.log().contains(key)));
        Ok(())
    })
    .await?;
    Watcher::open(&client, "/rpc/get?arg=hush").await?.ends_with("InvalidArgument").await?;
    let live = Watcher::open(&client, r#"/rpc/get?arg={"key":"/counters/hush"}"#).await?;
    live.gets(r#"{"value":0}"#).await?;
    ensure!(!top(&ctl, "--by=key").await?.to_string().contains("hush"));
    drop(live);
    member.terminate().await?;
    let log = std::fs::read_to_string(&file)?;
    ensure!(log.contains(r#""key":"/rpc/get""#) && !log.contains("hush"), "{log}");
    ensure!(!member.log().contains("hush"), "{}", member.log());
    Ok(Verdict::Passed)
}
