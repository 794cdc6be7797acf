//! CLI comparisons that `commands.txt` cannot express: long-running commands and commands on files.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::Output;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bolt::{Database, Writer};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tests::case::{TestContext, Verdict};
use tests::client::Client;
use tests::cluster::ClusterSpec;
use tests::needs_etcd;
use tests::wait::{Wait, until};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout};

use super::runner::{Side, finish, sides};

/// The timeout for one line of output.
const LINE_TIMEOUT: Duration = Duration::from_secs(15);

pub fn text(output: &Output) -> String {
    let error = String::from_utf8_lossy(&output.stderr);
    let error: Vec<&str> = error
        .lines()
        .filter(|line| !line.starts_with('{') && !line.starts_with("Hint: "))
        .collect();
    let out = String::from_utf8_lossy(&output.stdout);
    format!("{:?}\n{out}\n{}", output.status.code(), error.join("\n"))
}

/// Returns the stdout lines of a long-running command.
pub fn printed(child: &mut Child) -> Result<Lines<BufReader<ChildStdout>>> {
    let out = child.stdout.take().context("standard output")?;
    Ok(BufReader::new(out).lines())
}

pub async fn next_lines(
    lines: &mut Lines<impl AsyncBufRead + Unpin>,
    count: usize,
) -> Result<Vec<String>> {
    let mut read = Vec::new();
    for _ in 0..count {
        let line = tokio::time::timeout(LINE_TIMEOUT, lines.next_line()).await;
        let line = line.with_context(|| format!("timed out after reading {read:?}"))??;
        read.push(line.with_context(|| format!("the output ended after {read:?}"))?);
    }
    Ok(read)
}

pub async fn interrupt(mut child: Child) -> Result<Option<i32>> {
    let id = i32::try_from(child.id().context("the command has already exited")?)?;
    kill(Pid::from_raw(id), Signal::SIGINT)?;
    let exited = tokio::time::timeout(LINE_TIMEOUT, child.wait()).await;
    Ok(exited.context("the command did not exit")??.code())
}

/// etcd records its storage version a few seconds after startup, and only then reports it with a
/// snapshot.
async fn wait_for_storage_version(side: &Side) -> Result<()> {
    let client = side.cluster.client(0);
    until("etcd has a storage version", async || {
        Ok(client.status().await?.storage_version == "3.7.0")
    })
    .await
}

/// `--endpoints` accepts a trailing comma, a quoted endpoint, and a port without a host, as in
/// etcdctl.
pub async fn endpoint_parsing_matches_etcdctl(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let [etcd, ours] = sides(&ctx.directory).await?;
    for side in [&etcd, &ours] {
        let address = side.address();
        let port = address.rsplit(':').next().context("no port")?;
        for endpoints in [
            format!("{address},"),
            format!("\"{address}\""),
            format!(":{port}"),
            format!("http://:{port}"),
        ] {
            // The first endpoint is chosen at random.
            for _ in 0..5 {
                let put = side.etcdctl.command(&["put", "k", "v", "--endpoints", &endpoints]);
                let put = finish(put, b"").await?;
                ensure!(put.status.success(), "{:?} {endpoints}: {}", side.etcdctl, text(&put));
            }
        }
    }
    Ok(Verdict::Passed)
}

/// Both sets of tools report the same about an etcd snapshot, as saved by `instarctl` and as
/// rewritten by `bolt`. etcdutl can restore the rewritten file.
pub async fn snapshot_commands_match_etcdutl(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let [etcd, ours] = sides(&ctx.directory).await?;
    let client = ours.cluster.client(0);
    for n in 0..300 {
        client.put(&format!("key/{n}"), &"v".repeat(n * 7)).await?;
    }
    for line in ["del key/7", "compaction 100", "del key/8"] {
        ours.ctl().succeeds(line).await?;
    }
    wait_for_storage_version(&ours).await?;
    let path = ctx.directory.join("saved.db");
    let path = path.to_str().context("a path")?;
    let saved = ours.run(&["snapshot", "save", path]).await?;
    let expected = format!("Snapshot saved at {path}\nServer version 3.7.0\n");
    ensure!(saved.stdout == expected.as_bytes(), "{saved:?}");
    // etcdutl's hashkv writes to the file that it reads, whose checksum is then wrong.
    let untouched = ctx.directory.join("untouched.db");
    std::fs::copy(path, &untouched)?;
    let untouched = untouched.to_str().context("a path")?;
    let rewritten = ctx.directory.join("rewritten.db");
    let rewritten = rewritten.to_str().context("a path")?;
    rewrite(path, rewritten)?;
    let missing = ctx.directory.join("missing.db");
    let missing = missing.to_str().context("a path")?;
    for format in ["simple", "json", "fields", "table", "protobuf", "xml"] {
        for command in [
            &["snapshot", "status", untouched][..],
            &["snapshot", "status", rewritten],
            &["hashkv", path],
            &["hashkv", path, "--rev=200"],
            &["hashkv", rewritten],
            &["hashkv", path, "--rev=50"],
            &["hashkv", path, "--rev=99999"],
            &["snapshot", "status", missing],
            &["hashkv", missing],
            &["snapshot", "status"],
        ] {
            let command = [command, &["-w", format]].concat();
            compare_on_files(&etcd, &ours, &command).await?;
        }
    }
    for invalid in [
        &["migrate", "--data-dir", missing, "--target-version=3"][..],
        &["migrate", "--data-dir", missing, "--target-version=3.6.1"],
        &["migrate", "--data-dir", missing, "--target-version=3.4"],
        &["migrate", "--data-dir", missing, "--target-version=x.y"],
    ] {
        compare_on_files(&etcd, &ours, invalid).await?;
    }
    let restored = ctx.directory.join("restored");
    let restored = restored.to_str().context("a path")?;
    let restore = ["snapshot", "restore", "--skip-hash-check", rewritten, "--data-dir", restored];
    let restored = etcd.run_on_files(&restore).await?;
    ensure!(restored.status.success(), "{restored:?}");
    let expected = restore_and_defragment(&etcd, untouched, &ctx.directory.join("theirs")).await?;
    let actual = restore_and_defragment(&ours, untouched, &ctx.directory.join("own")).await?;
    ensure!(expected == actual, "etcdutl: {expected:#?}\nours: {actual:#?}");
    Ok(Verdict::Passed)
}

async fn compare_on_files(etcd: &Side, ours: &Side, command: &[&str]) -> Result<()> {
    let expected = text(&etcd.run_on_files(command).await?);
    let printed = text(&ours.run_on_files(command).await?);
    ensure!(expected == printed, "etcdutl {command:?}\n{expected}\n---\n{printed}");
    Ok(())
}

/// Keys in command-line arguments may be arbitrary bytes, not only UTF-8.
pub async fn arguments_may_be_non_utf8(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let [etcd, ours] = sides(&ctx.directory).await?;
    let lines: [&[&[u8]]; 8] = [
        &[b"put", b"\xff", b"v\x80\xc3"],
        &[b"put", b"\xff\xff", b"\xf0\x9f"],
        &[b"get", b"\xff", b"--prefix"],
        &[b"get", b"\xfe", b"\xff\x01"],
        &[b"role", b"add", b"reader"],
        &[b"role", b"grant-permission", b"reader", b"read", b"\xf0", b"\xff"],
        &[b"role", b"get", b"reader", b"--write-out=fields"],
        &[b"del", b"\xff", b"--from-key"],
    ];
    for line in lines {
        let mut printed = Vec::new();
        for side in [&etcd, &ours] {
            let mut command = side.ctl().command(&[""; 0]);
            command.args(line.iter().map(|arg| OsStr::from_bytes(arg)));
            printed.push(finish(command, b"").await?);
        }
        let line = line.iter().map(|arg| String::from_utf8_lossy(arg)).collect::<Vec<_>>();
        let (expected, own) = (&printed[0], &printed[1]);
        ensure!(expected.status.success(), "{line:?}: {expected:?}");
        ensure!(own.status.success() && expected.stdout == own.stdout, "{line:?}: {printed:?}");
    }
    Ok(Verdict::Passed)
}

/// Runs commands whose logs differ between the tools. Returns the rest of their output and their
/// exit codes.
async fn restore_and_defragment(side: &Side, backup: &str, data: &Path) -> Result<Vec<String>> {
    let data = data.to_str().context("a path")?;
    let mut actual = Vec::new();
    for command in [
        &["snapshot", "restore", backup, "--data-dir", data][..],
        &["snapshot", "restore", backup, "--data-dir", data],
        &["snapshot", "restore", backup, "--mark-compacted"],
        &["snapshot", "restore"],
        &["defrag", "--data-dir", data],
        &["defrag"],
        &["version"],
        &["nothing"],
    ] {
        let output = side.run_on_files(command).await?;
        let (out, error) =
            (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        // Scripts look for the "added member" lines of a restore.
        let members = error.lines().filter(|line| line.contains("added member")).count();
        let error = error.lines().find(|line| line.starts_with("Error: ")).unwrap_or_default();
        let code = output.status.code();
        let text = format!("{command:?}: {code:?}, {members} members\n{out}{error}");
        actual.push(text.replace(data, "DATA"));
    }
    Ok(actual)
}

fn rewrite(from: &str, to: &str) -> Result<()> {
    let database = Database::open(std::fs::File::open(from)?)?;
    let mut writer = Writer::seeking(std::io::BufWriter::new(std::fs::File::create(to)?))?;
    for name in database.buckets() {
        writer.bucket(name)?;
        let mut rows = database.rows(name)?.context("a listed bucket is missing")?;
        while let Some((key, value)) = rows.next()? {
            writer.row(key, value)?;
        }
    }
    writer.finish_seeking()?;
    Ok(())
}

async fn watched(side: &Side, flags: &[&str], lines: usize) -> Result<Vec<String>> {
    let mut watch = side.ctl().spawn(&[&["watch"], flags].concat())?;
    let mut out = printed(&mut watch)?;
    let read = next_lines(&mut out, lines).await;
    watch.kill().await?;
    read
}

/// The watches start at a past revision, so their output does not depend on timing.
pub async fn watch_output_matches_etcdctl(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let sides = sides(&ctx.directory).await?;
    let mut seen = Vec::new();
    for side in &sides {
        for (key, value) in [("w/1", "a"), ("w/2", "b"), ("w/1", "c")] {
            side.run(&["put", key, value]).await?;
        }
        side.run(&["del", "w/2"]).await?;
        // Regression test: the child command inherited the watch's stdin, so `cat` blocked.
        let script = "cat; echo $ETCD_WATCH_REVISION $ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_KEY \
                      $ETCD_WATCH_VALUE";
        let runs = ["w/1", "--rev=2", "--", "sh", "-c", script];
        let mut read = vec![
            watched(side, &["w/1", "--rev=2"], 6).await?,
            watched(side, &["w/", "--prefix", "--rev=2"], 12).await?,
            watched(side, &["w/", "--prefix", "--rev=2", "--prev-kv"], 16).await?,
            watched(side, &["w/1", "w/3", "--rev=3", "-w", "json"], 1).await?,
            watched(side, &["w/1", "--rev=2", "-w", "fields"], 18).await?,
            watched(side, &["w/1", "--rev=4", "--hex"], 3).await?,
            watched(side, &runs, 8).await?,
        ];
        read.push(interactive(side).await?);
        side.run(&["compaction", "4"]).await?;
        let compacted = side.run(&["watch", "w/1", "--rev=2"]).await?;
        read.push(text(&compacted).lines().map(str::to_owned).collect());
        seen.push(read);
    }
    ensure!(seen[0] == seen[1], "etcd: {:#?}\nours: {:#?}", seen[0], seen[1]);
    Ok(Verdict::Passed)
}

async fn interactive(side: &Side) -> Result<Vec<String>> {
    let mut watch = side.ctl().spawn(&["watch", "--interactive"])?;
    let mut stdin = watch.stdin.take().context("standard input")?;
    let mut out = printed(&mut watch)?;
    stdin.write_all(b"watch w/1 --rev=2\n").await?;
    let mut read = next_lines(&mut out, 6).await?;
    stdin.write_all(b"progress\n").await?;
    read.extend(next_lines(&mut out, 1).await?);
    drop(stdin);
    let exited = tokio::time::timeout(LINE_TIMEOUT, watch.wait()).await;
    read.push(format!("{:?}", exited.context("the watch did not exit")??.code()));
    Ok(read)
}

/// etcdctl and instarctl exclude each other on a lock and in an election, whichever comes first.
pub async fn locks_and_elections_interoperate(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let [etcd, ours] = sides(&ctx.directory).await?;
    // Both use the same server.
    let start_ours = |args: &[&str]| ours.etcdctl.at(etcd.address()).spawn(args);
    for command in [&["lock", "name"][..], &["elect", "name", "proposal"]] {
        for etcd_first in [true, false] {
            let (mut first, mut second) = if etcd_first {
                (etcd.ctl().spawn(command)?, None)
            } else {
                (start_ours(command)?, Some(()))
            };
            let mut first_out = printed(&mut first)?;
            let held = next_lines(&mut first_out, 2).await?;
            let mut other = match second.take() {
                None => start_ours(command)?,
                Some(()) => etcd.ctl().spawn(command)?,
            };
            let mut other_out = printed(&mut other)?;
            let queued = etcd.run(&["get", "name/", "--prefix", "--keys-only"]).await?;
            ensure!(held[0].starts_with("name/"), "{held:?}");
            ensure!(!queued.stdout.is_empty(), "the queue is empty");
            ensure!(interrupt(first).await? == Some(0), "{command:?} did not exit with 0");
            let then = next_lines(&mut other_out, 2).await?;
            ensure!(then[0] != held[0] && then[1] == held[1], "{held:?}, then {then:?}");
            ensure!(interrupt(other).await? == Some(0), "{command:?} did not exit with 0");
        }
    }
    let mut leader = start_ours(&["elect", "observed", "first"])?;
    let mut leader_out = printed(&mut leader)?;
    next_lines(&mut leader_out, 2).await?;
    let mut observed = Vec::new();
    for mut observer in
        [etcd.ctl().spawn(&["elect", "observed", "-l"])?, start_ours(&["elect", "observed", "-l"])?]
    {
        let mut out = printed(&mut observer)?;
        observed.push(next_lines(&mut out, 2).await?);
        ensure!(interrupt(observer).await? == Some(0), "an observer did not exit with 0");
    }
    ensure!(observed[0] == observed[1], "{observed:?}");
    interrupt(leader).await?;
    Ok(Verdict::Passed)
}

/// Scripts pipe passwords into etcdctl, so the password prompt must work without a terminal.
pub async fn passwords_are_read_from_a_pipe(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let sides = sides(&ctx.directory).await?;
    let lines: [(&[&str], &[u8]); 6] = [
        (&["user", "add", "alice"], b"secret\nsecret\n"),
        (&["user", "add", "bob"], b"secret\nother\n"),
        (&["user", "passwd", "alice"], b" new \r\nnew"),
        (&["user", "passwd", "alice"], b""),
        (&["put", "k", "v", "--user=alice"], b"new\n"),
        (&["get", "k", "--user=alice"], b"new\n"),
    ];
    for (args, input) in lines {
        let mut printed = Vec::new();
        for side in &sides {
            let output = finish(side.ctl().command(args), input).await?;
            printed.push((output.status.code(), String::from_utf8(output.stdout)?));
        }
        ensure!(printed[0] == printed[1], "{args:?}: {printed:?}");
    }
    Ok(Verdict::Passed)
}

/// `make-mirror` copies keys and later changes from etcd to Instar, and from Instar to a second
/// etcd.
pub async fn mirror_copies_keys_and_changes(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let [etcd, ours] = sides(&ctx.directory).await?;
    let between = ClusterSpec::new(ctx.subject, 1, &ctx.directory.join("between")).start().await?;
    let between = &between.members[0].address;
    for (from, to) in [(etcd.address(), between.as_str()), (between, ours.address())] {
        check_mirror(&ours, from, to).await.with_context(|| format!("from {from} to {to}"))?;
    }
    Ok(Verdict::Passed)
}

async fn check_mirror(side: &Side, from: &str, to: &str) -> Result<()> {
    let at = async |address: &str, args: &[&str]| {
        finish(side.etcdctl.at(address).command(args), b"").await
    };
    let source = Client::new(from);
    for n in 0..50 {
        source.put(&format!("m/{n}"), "base").await?;
    }
    let args = ["make-mirror", "--prefix=m/", "--dest-prefix=copy/", to];
    let mut mirror = side.etcdctl.at(from).spawn(&args)?;
    let mut expect_count = async |count: usize| {
        let expected = format!("\"Count\" : {count}\n");
        let args = ["get", "copy/", "--prefix", "--count-only", "-w", "fields"];
        let wait = Wait::new(&format!("{count} keys are mirrored")).at_most(LINE_TIMEOUT);
        wait.until(async || {
            ensure!(mirror.try_wait()?.is_none(), "the mirror exited");
            Ok(text(&at(to, &args).await?).contains(&expected))
        })
        .await
    };
    expect_count(50).await?;
    at(from, &["put", "m/new", "later"]).await?;
    at(from, &["del", "m/1"]).await?;
    at(from, &["del", "m/2"]).await?;
    expect_count(49).await?;
    let got = at(to, &["get", "copy/new", "--print-value-only"]).await?;
    ensure!(got.stdout == b"later\n", "{got:?}");
    mirror.kill().await?;
    Ok(())
}
