//! `export` and `import`.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Output;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::etcdserverpb as pb;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tests::case::{Case, TestContext, Verdict};
use tests::client::{Client, prefix};
use tests::cluster::{Cluster, ClusterSpec, Program, Proxy, Shape};
use tests::ctl::{Ctl, finish};
use tests::wait::until;
use tests::{needs_etcd, needs_instar};
use tokio::io::AsyncReadExt;
use tokio::process::Child;

use crate::key_files;
use crate::recovery::support::{revision, values};
use crate::tenants::enable_auth;

pub const CASES: &[Case] = &tests::cases![
    key_files::any_bytes_go_to_etcd_and_back: main,
    key_files::file_is_checked_before_the_first_write,
    key_files::existing_and_leased_keys_need_a_flag,
    key_files::export_is_of_one_revision_and_whole_or_refused,
    key_files::import_keeps_a_new_key_and_continues: long,
    key_files::permissions_tenants_and_mounts_are_respected,
    key_files::both_commands_outlive_their_member: slow,
];

const NO_END: &str = "line 1: the export that begins here lacks";
const IN_PARTS: &str = "import a.jsonl --max-txn-ops=128";
/// Slow enough that a command is still running when a test has seen its first effect.
const SLOW_BYTES_PER_SECOND: u64 = 200_000;

fn spec(ctx: &TestContext, program: Program, members: usize) -> ClusterSpec {
    ClusterSpec::new(program, members, &ctx.directory.join(format!("{program:?}")))
}

async fn start(ctx: &TestContext, spec: ClusterSpec) -> Result<(Cluster, Client, Ctl)> {
    let cluster = spec.start().await?;
    let (client, ctl) = (cluster.client(0), Ctl::instarctl()?.of(&cluster.members[0]));
    Ok((cluster, client, ctl.in_directory(&ctx.directory)))
}

fn ctl_at(ctx: &TestContext, endpoints: &str) -> Result<Ctl> {
    Ok(Ctl::instarctl()?.at(endpoints).with_long_timeouts().in_directory(&ctx.directory))
}

/// A file of `count` keys with values of `bytes` bytes.
pub fn lines(under: &str, count: usize, bytes: usize) -> String {
    let value = "v".repeat(bytes);
    (0..count).map(|at| format!("{{\"key\":\"{under}{at:05}\",\"value\":\"{value}\"}}\n")).collect()
}

pub async fn count(client: &Client, under: &str) -> Result<i64> {
    Ok(client.range(pb::RangeRequest { count_only: true, ..prefix(under) }).await?.count)
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// etcd has lower limits than the batches of an import.
pub async fn any_bytes_go_to_etcd_and_back(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let (_ours, client, ctl) = start(&ctx, spec(&ctx, Program::Instar, 1)).await?;
    let limited = spec(&ctx, Program::Etcd, 1).flag("max-txn-ops", 50);
    let (theirs, etcd, at_etcd) = start(&ctx, limited.flag("max-request-bytes", 200_000)).await?;
    let random = &mut StdRng::seed_from_u64(ctx.seed);
    let mut odd = Vec::from_iter((0..=255).map(|byte| vec![byte]));
    odd.extend(["", "\r\n", "\u{feff}é\u{2028}🦀", "\"\\u0041", " a "].map(Vec::from));
    odd.extend((0..3).map(|_| Vec::from_iter((0..40).map(|_| random.random::<u8>()))));
    for bytes in odd {
        let (key, value) = ([b"/app/", &bytes[..]].concat().into(), Bytes::from(bytes));
        client.kv.clone().put(pb::PutRequest { key, value, ..Default::default() }).await?;
    }
    for key in ["/app/large1", "/app/large2", "/ap", "/app0"] {
        client.put(key, &"v".repeat(150_000)).await?;
    }
    let expected = values(&client, "/app/", 0).await?;
    let summary = ctl.json("export /app/ ours.jsonl -w json").await?;
    ensure!(summary == json!({ "revision": 269, "keys": 266, "leased": 0 }), "{summary}");
    at_etcd.succeeds("import ours.jsonl").await?;
    ensure!(values(&etcd, "/a", 0).await? == expected, "etcd has other keys");
    let exported = at_etcd.succeeds("export /app/").await?;
    ensure!(exported == fs::read_to_string(ctx.directory.join("ours.jsonl"))?, "the files differ");
    ensure!(exported.contains("\n{\"key_base64\":\"L2FwcC//\",\"value_base64\":\"/w==\"}\n"));
    ensure!(exported.contains("\n{\"key\":\"/app/A\",\"value\":\"A\"}\n"));

    let etcdctl = Ctl::etcdctl()?.of(&theirs.members[0]);
    let got = etcdctl.succeeds("get /app/ --prefix -w json --hex").await?;
    let pretty = serde_json::to_string_pretty(&serde_json::from_str::<Value>(&got)?)?;
    for file in [&exported, &got, &pretty] {
        client.delete("/app/", "/app0").await?;
        ctl.with_input(file).succeeds("import -").await?;
        ensure!(values(&client, "/app/", 0).await? == expected, "{file:.100}");
    }
    for (flag, error) in [("--limit=2", "keys are missing"), ("--keys-only", "no key has a value")]
    {
        let got = etcdctl.succeeds(&format!("get /app/ --prefix -w json {flag}")).await?;
        ctl.with_input(&got).fails("import - --overwrite", error).await?;
    }
    let too_large = lines("/new/", 200, 1) + &lines("/new/large", 1, 200_000);
    at_etcd.with_input(&too_large).fails("import -", "line 201: /new/large00000: ").await?;
    ensure!(count(&etcd, "/new/").await? == 0);
    Ok(Verdict::Passed)
}

pub async fn file_is_checked_before_the_first_write(ctx: TestContext) -> Result<Verdict> {
    let (_cluster, client, ctl) = start(&ctx, spec(&ctx, ctx.subject, 1)).await?;
    let good = lines("/a/", 200, 1) + "\n";
    let (above_server, above_client) = (lines("/b/", 1, 1_600_000), lines("/b/", 1, 2_100_000));
    for (bad, error) in [
        (&br#"{"key":"/a/00007","value":""}"#[..], "202: /a/00007: the key is also at line 8"),
        (br#"{"key":"","value":"v"}"#, "202: the key is empty"),
        (br#"{"key":"/b"}"#, "202: it has neither \"value\" nor"),
        (br#"{"key":"/b","value":"","value_base64":""}"#, "202: it has both"),
        (br#"{"key":"/b","value_base64":"!"}"#, "202: \"value_base64\" is not base64"),
        (br#"{"key":"/b","value":1}"#, "202: invalid type"),
        (br#"{"key":"/b","key":"/c","value":""}"#, "202: duplicate field `key`"),
        (br#"{"key":"/b","lesed":true,"value":""}"#, "202: unknown field `lesed`"),
        (br#"{"key":"/b","value":"cut"#, "202: the file ends inside"),
        (b"{\"key\":\"/b\",\"value\":\"two\nlines\"}", "202: control character"),
        (b"{\"key\":\"/b\",\n\"value\":\"\"\n}\n{\n\n\"key\" 1}", "207: expected `:`, in the"),
        (b"{\"key\":\"/b\",\"value\":\"\xe9\"}", "202: the text is not UTF-8"),
        (b"[1]", "202: invalid type"),
        (b"# comment", "202: expected a JSON object"),
        (b"{\"export\":\"end\"}\r{}", "202: lines end with CR alone"),
        (br#"{"kvs":[{"key":"L2I=","value":""},{"key":"/b"}]}"#, "202, .kvs[1]: \"key\" is not"),
        (br#"{"export":"begin","prefix":""}"#, "202: the export that begins here lacks"),
        (above_server.as_bytes(), "202: /b/00000: etcdserver: request is too large"),
        (above_client.as_bytes(), "202: /b/00000: "),
    ] {
        let output = finish(ctl.command("import -"), &[good.as_bytes(), bad].concat()).await?;
        let is_named = stderr(&output).contains(&format!("Error: line {error}"));
        ensure!(!output.status.success() && is_named, "{error}: {}", stderr(&output));
    }
    ctl.fails("import -", "the file has no keys").await?;
    let with_good = ctl.with_input(&good);
    with_good.fails("import - --dest-prefix /b/", "name that prefix in --prefix").await?;
    with_good.fails("import - --prefix /b/", "needs --dest-prefix").await?;
    with_good
        .fails("import - --prefix /a/000 --dest-prefix /b/0", "line 101: /a/00100: it")
        .await?;
    with_good.fails("import - --prefix /a/ --dest-prefix /b", "ends with a slash").await?;
    with_good.succeeds("import - --dry-run").await?;
    ensure!(revision(client.get("any").await?.header) == 1, "something was written");

    let edited = "\u{feff}{\"export\":\"begin\",\"prefix\":\"/a/\"}\r\n \r\n\
                  { \"value\": \"é🦀\",\r\n  \"key\": \"/a/k\" }\r\n{\"export\":\"end\"}";
    let little = Vec::from_iter(edited.encode_utf16().flat_map(u16::to_le_bytes));
    let big = Vec::from_iter(edited.encode_utf16().flat_map(u16::to_be_bytes));
    for (name, file) in [("utf8", edited.as_bytes()), ("little", &little), ("big", &big)] {
        fs::write(ctx.directory.join(name), file)?;
        ctl.succeeds(&format!("import {name} --dest-prefix /{name}/")).await?;
        let expected = [(format!("/{name}/k").into(), "é🦀".into(), 0)];
        ensure!(values(&client, &format!("/{name}/"), 0).await? == expected, "{name}");
    }
    Ok(Verdict::Passed)
}

pub async fn existing_and_leased_keys_need_a_flag(ctx: TestContext) -> Result<Verdict> {
    let (_cluster, client, ctl) = start(&ctx, spec(&ctx, ctx.subject, 1)).await?;
    client.grant(1, 3_600).await?;
    client.put_leased("/a/lock", 1).await?;
    for key in ["/a/new", "/a/other", "/a/same", "/b/same"] {
        client.put(key, "file").await?;
    }
    let before = revision(client.put("/b/other", "cluster").await?.header);
    ensure!(ctl.json("export /a/ a.jsonl -w json").await?["leased"] == 1);
    let import = ctl.flags("import a.jsonl --dest-prefix=/b/");
    import.fails("-w simple", "another value for 1 key: nothing was written").await?;
    import.fails("--dry-run", "or --keep-existing").await?;
    let plan = import.succeeds("--dry-run --overwrite").await?;
    let listed = "skip      /b/lock (it had a lease)\ncreate    /b/new\noverwrite /b/other\n";
    ensure!(plan.starts_with(listed) && plan.contains("--drop-leases"), "{plan}");
    ensure!(revision(client.get("any").await?.header) == before, "something was written");

    let summary = |[created, overwritten, unchanged, kept, leased]: [u64; 5]| {
        json!({
            "dry_run": false, "created": created, "overwritten": overwritten,
            "unchanged": unchanged, "kept": kept, "skipped_leased": leased,
        })
    };
    ensure!(import.json("--keep-existing -w json").await? == summary([1, 0, 1, 1, 1]));
    ensure!(client.get("/b/other").await?.kvs[0].value == "cluster");
    ensure!(client.get("/b/lock").await?.count == 0);
    ensure!(import.json("--overwrite --drop-leases -w json").await? == summary([1, 1, 2, 0, 0]));
    ensure!(client.get("/b/other").await?.kvs[0].value == "file");
    ensure!(client.get("/b/lock").await?.kvs[0].lease == 0);
    ensure!(import.json("--drop-leases -w json").await? == summary([0, 0, 4, 0, 0]));
    ensure!(revision(client.get("any").await?.header) == before + 2, "a repeat has written");
    let got = ctl.succeeds("get /a/ --prefix -w json").await?;
    ensure!(ctl.with_input(&got).json("import - -w json").await? == summary([0, 0, 3, 0, 1]));
    Ok(Verdict::Passed)
}

/// Starts an export of `/a/`, whose first page does not fit in the pipe, and reads its first byte.
async fn blocked_export(ctl: &Ctl) -> Result<Child> {
    let mut child = ctl.spawn("export /a/")?;
    ensure!(child.stdout.as_mut().context("no stdout")?.read_u8().await? == b'{');
    Ok(child)
}

fn whole_stdout(output: &Output) -> String {
    format!("{{{}", String::from_utf8_lossy(&output.stdout))
}

pub async fn export_is_of_one_revision_and_whole_or_refused(ctx: TestContext) -> Result<Verdict> {
    let (cluster, client, ctl) = start(&ctx, spec(&ctx, ctx.subject, 1)).await?;
    client.fill("/a/", 2, 10_000).await?;
    let file = ctx.directory.join("a.jsonl");
    let then = ctl.json("export /a/ a.jsonl -w json").await?["revision"].take();
    let whole = fs::read_to_string(&file)?;
    ensure!(whole.lines().count() == 202 && file.metadata()?.permissions().mode() & 0o77 == 0);
    let child = blocked_export(&ctl).await?;
    client.put("/a/00199", "later").await?;
    ensure!(whole_stdout(&child.wait_with_output().await?) == whole, "it has a later write");
    ensure!(ctl.succeeds(&format!("export /a/ /dev/stdout --rev {then}")).await? == whole);

    let child = blocked_export(&ctl).await?;
    client.compact(revision(client.put("/a/00199", "last").await?.header)).await?;
    let cut = child.wait_with_output().await?;
    ensure!(!cut.status.success() && stderr(&cut).contains("compacted"), "{}", stderr(&cut));
    ctl.with_input(&whole_stdout(&cut)).fails("import -", NO_END).await?;
    ctl.with_input(&(whole_stdout(&cut) + &whole)).fails("import -", NO_END).await?;
    ctl.fails(&format!("export /a/ a.jsonl --rev {then}"), "compacted").await?;
    ctl.fails("export /a/ none/a", "cannot write none/a: no such file or directory\n").await?;
    ctl.fails("export /a/ /dev/full", "no space left").await?;

    let proxy = Proxy::start(&cluster.members[0].address, Shape::throttled(SLOW_BYTES_PER_SECOND))?;
    let mut child = ctl_at(&ctx, &proxy.address)?.spawn("export /a/ a.jsonl")?;
    // On a busy host, it first says that it waits.
    let (progress, mut printed) = (child.stderr.as_mut().context("no stderr")?, Vec::new());
    while !printed.ends_with(b"exported ") {
        printed.push(progress.read_u8().await.context("it has reported no progress")?);
    }
    kill(Pid::from_raw(child.id().context("it has ended")?.try_into()?), Signal::SIGINT)?;
    ensure!(child.wait().await?.code() == Some(5));
    ensure!(fs::read_to_string(&file)? == whole, "the earlier file has changed");
    for entry in fs::read_dir(&ctx.directory)? {
        ensure!(entry?.path().extension().is_none_or(|it| it != "part"), "a part is left");
    }

    symlink("a.jsonl", ctx.directory.join("link"))?;
    ctl.fails("export /none/ link", "is not replaced").await?;
    ensure!(fs::read_to_string(&file)? == whole, "an empty export has replaced the file");
    ctl.succeeds("export /a/00001 link").await?;
    ensure!(fs::read_to_string(&file)?.lines().count() == 3, "the link was replaced");
    ctl.succeeds("export /none/ new.jsonl").await?;
    ensure!(ctl.succeeds("import new.jsonl").await?.starts_with("Imported 0 keys"));
    Ok(Verdict::Passed)
}

pub async fn import_keeps_a_new_key_and_continues(ctx: TestContext) -> Result<Verdict> {
    let (cluster, client, ctl) = start(&ctx, spec(&ctx, ctx.subject, 1)).await?;
    fs::write(ctx.directory.join("a.jsonl"), lines("/a/", 2_000, 250))?;
    let slow = Shape::throttled(SLOW_BYTES_PER_SECOND);
    let proxy = Proxy::start(&cluster.members[0].address, slow)?;
    let mut child = ctl_at(&ctx, &proxy.address)?.spawn(IN_PARTS)?;
    until("the import has begun to write", async || Ok(count(&client, "/a/").await? > 0)).await?;
    child.kill().await?;
    drop(proxy);
    let first = count(&client, "/a/").await?;
    ensure!(first < 2_000, "the import was not interrupted");

    let proxy = Proxy::start(&cluster.members[0].address, slow)?;
    let child = ctl_at(&ctx, &proxy.address)?.spawn(IN_PARTS)?;
    until("the import writes again", async || Ok(count(&client, "/a/").await? > first + 128))
        .await?;
    client.put("/a/01990", "another client's").await?;
    proxy.set_shape(Shape::default());
    let output = child.wait_with_output().await?;
    let is_reported = stderr(&output).contains("/a/01990 has changed after the plan was made");
    ensure!(output.status.code() == Some(1) && is_reported, "{}", stderr(&output));
    ensure!(ctl.json("import a.jsonl --keep-existing -w json").await?["kept"] == 1);
    let stored = client.range(prefix("/a/")).await?.kvs;
    ensure!(stored.len() == 2_000 && stored.iter().all(|it| it.version == 1), "written twice");
    ensure!(stored[1_990].value == "another client's");
    Ok(Verdict::Passed)
}

pub async fn permissions_tenants_and_mounts_are_respected(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let (cluster, client, open) =
        start(&ctx, spec(&ctx, ctx.subject, 1).flag("bcrypt-cost", 4)).await?;
    open.succeeds("module install counter --grant=/counters/ --mount=/red/rpc/").await?;
    for name in ["reader", "writer"] {
        client.add_user(name, "secret").await?;
    }
    open.succeeds("role grant-permission reader read /red/ --prefix").await?;
    open.succeeds("role grant-permission writer write /red/ --prefix").await?;
    let root = enable_auth(&cluster.members[0]).await?;
    for command in
        ["tenant create red --max-keys 200", "user add red:secret", "user grant-role red red"]
    {
        root.succeeds(command).await?;
    }
    let [red, reader, writer] = ["red", "reader", "writer"].map(|it| open.as_user(it, "secret"));
    let keys = lines("/red/a/", 150, 1);

    let calls = keys.clone() + &lines("/red/rpc/add/", 20, 1);
    for user in [&root, &red, &writer] {
        let error = "line 151: /red/rpc/add/00000: rpc error: code = InvalidArgument desc = instar: /red/rpc/add/00000 is under a mount";
        user.with_input(&calls).fails("import - --overwrite", error).await?;
    }
    let foreign = keys.clone() + &lines("/blue/", 1, 1);
    red.with_input(&foreign).fails("import -", "line 151: /blue/00000: etcdserver: perm").await?;
    reader.with_input(&keys).fails("import - --dry-run", "permission denied").await?;
    writer.with_input(&keys).fails("import -", "also to read").await?;
    ensure!(root.succeeds(&["export", ""]).await?.lines().count() == 2, "something was written");

    writer.with_input(&keys).succeeds("import - --overwrite").await?;
    ensure!(reader.succeeds("export /red/").await?.contains(&keys));
    ensure!(reader.succeeds("export /red/rpc/").await?.lines().count() == 2);
    reader.fails("export /", "read the whole prefix").await?;
    open.with_input("secret\n").fails("--user=reader export /red/", "password prompt").await?;
    let more = red.with_input(&lines("/red/b/", 100, 1));
    let full = more.fails("import -", "database space exceeded").await?;
    ensure!(
        full.stderr.contains("line 51: /red/b/00050")
            && full.stderr.contains("nothing was written"),
        "{}",
        full.stderr
    );
    root.succeeds("tenant set red --max-keys 250").await?;
    more.succeeds("import -").await?;
    ensure!(red.succeeds("export /red/").await?.lines().count() == 252);
    Ok(Verdict::Passed)
}

/// The commands reach only the leader at first, and another member once the leader is dead.
pub async fn both_commands_outlive_their_member(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let file = lines("/a/", 1_000, 3_000);
    fs::write(ctx.directory.join("a.jsonl"), &file)?;
    for program in [Program::Instar, Program::Etcd] {
        let mut cluster = spec(&ctx, program, 3).start().await?;
        for is_import in [true, false] {
            let leader = cluster.leader().await?;
            let other = (leader + 1) % 3;
            let slow = Shape::throttled(SLOW_BYTES_PER_SECOND);
            let first = Proxy::start(&cluster.members[leader].address, slow)?;
            let second = format!("127.0.0.1:{}", tests::cluster::free_port());
            let ctl = ctl_at(&ctx, &format!("{},{second}", first.address))?;
            let client = cluster.client(other);
            let child = if is_import { ctl.spawn(IN_PARTS)? } else { blocked_export(&ctl).await? };
            until("there are keys", async || Ok(count(&client, "/a/").await? > 0)).await?;
            cluster.members[leader].kill();
            drop(first);
            let _second = Proxy::start_at(second.parse()?, &cluster.members[other].address)?;
            let output = child.wait_with_output().await?;
            ensure!(output.status.success(), "{program:?}: {}", stderr(&output));
            ensure!(is_import || whole_stdout(&output).contains(&file), "{program:?}: other keys");
            let stored = client.range(prefix("/a/")).await?.kvs;
            ensure!(
                stored.len() == 1_000 && stored.iter().all(|it| it.version == 1),
                "{program:?}"
            );
            cluster.members[leader].start().await?;
        }
    }
    Ok(Verdict::Passed)
}
