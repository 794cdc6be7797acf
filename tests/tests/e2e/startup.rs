//! Tests of startup and shutdown. A member that cannot start must say why and leave its files
//! unchanged.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, ClusterSpec, Member, READY_TIMEOUT, free_port};
use tests::load::Ledger;
use tests::needs_instar;
use tests::wait::until;

/// The time limit for a failing start to exit.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(20);
/// The target for a graceful shutdown.
const SHUTDOWN_TARGET: Duration = Duration::from_millis(1500);
/// The target for a start with a warm cache.
const WARM_START_TARGET: Duration = Duration::from_millis(200);
/// The number of attempts to meet the target. Load on the host slows some starts, but a regression
/// slows all of them.
const WARM_STARTS: usize = 25;

/// The first line of `--version` gives the etcd version that the server is compatible with. Instar
/// adds its own version, and logs it with the commit.
pub async fn version_matches_etcd(ctx: TestContext) -> Result<Verdict> {
    let output = Command::new(ctx.subject.binary()?).arg("--version").output()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(output.status.success(), "{output:?}");
    ensure!(text.lines().next() == Some("etcd Version: 3.7.5"), "{text}");
    if !ctx.is_instar() {
        return Ok(Verdict::Passed);
    }
    let version = env!("CARGO_PKG_VERSION");
    ensure!(text.ends_with(&format!("\nInstar Version: {version}\n")), "{text}");
    let commit = text.lines().nth(1).and_then(|line| line.strip_prefix("Git SHA: "));
    let commit = commit.filter(|commit| !commit.is_empty()).context("no commit")?;
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let log = cluster.members[0].log();
    ensure!(log.contains(&format!(r#""version":"{version}","commit":"{commit}""#)), "{log}");
    Ok(Verdict::Passed)
}

/// The stdout and stderr of a process, concatenated.
fn combined_output(output: &Output) -> String {
    let (out, error) = (&output.stdout, &output.stderr);
    format!("{}{}", String::from_utf8_lossy(out), String::from_utf8_lossy(error))
}

/// Runs the server with these flags, and expects it to exit with an error.
fn fails(ctx: &TestContext, flags: &[String]) -> Result<Output> {
    let mut child = Command::new(ctx.subject.binary()?)
        .args(flags)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    let started = Instant::now();
    while child.try_wait()?.is_none() {
        if started.elapsed() > FAILURE_TIMEOUT {
            child.kill()?;
            let output = child.wait_with_output()?;
            anyhow::bail!("the server started with {flags:?}: {}", combined_output(&output));
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    let output = child.wait_with_output()?;
    ensure!(!output.status.success(), "the server exited successfully with {flags:?}");
    Ok(output)
}

/// Checks that the output is a single line that mentions `word`.
fn expect_one_line_error(ctx: &TestContext, output: &Output, word: &str) -> Result<()> {
    let printed = combined_output(output);
    ensure!(printed.contains(word), "the error does not mention {word:?}: {printed}");
    // etcd also prints log lines and usage.
    if ctx.is_instar() {
        let lines = printed.lines().filter(|line| !line.trim().is_empty()).count();
        ensure!(lines == 1, "expected one line, got {lines}: {printed}");
        ensure!(!printed.contains("panicked"), "{printed}");
    }
    Ok(())
}

/// Flags of a single member in `directory`.
fn flags(directory: &Path) -> Vec<String> {
    let (client, peer) = (free_port(), free_port());
    vec![
        "--name=m0".into(),
        format!("--data-dir={}", directory.join("data").display()),
        format!("--listen-client-urls=http://127.0.0.1:{client}"),
        format!("--advertise-client-urls=http://127.0.0.1:{client}"),
        format!("--listen-peer-urls=http://127.0.0.1:{peer}"),
        format!("--initial-advertise-peer-urls=http://127.0.0.1:{peer}"),
        format!("--initial-cluster=m0=http://127.0.0.1:{peer}"),
    ]
}

/// Unknown flags and invalid values produce a one-line error, and create no files.
pub async fn invalid_flags_give_one_line_error(ctx: TestContext) -> Result<Verdict> {
    let mistakes = [
        ("--no-such-flag=1", "no-such-flag"),
        ("--heartbeat-interval=soon", "heartbeat-interval"),
        ("--quota-backend-bytes=lots", "quota-backend-bytes"),
        ("--snapshot-count=-1", "snapshot-count"),
        ("--initial-cluster-state=perhaps", "initial-cluster-state"),
        ("--initial-cluster=other=http://127.0.0.1:1", "initial-cluster"),
        ("--initial-cluster=nonsense", "initial-cluster"),
        ("--listen-client-urls=nonsense", "listen-client-urls"),
        ("--listen-client-urls=ftp://127.0.0.1:1", "listen-client-urls"),
        ("--election-timeout=20", "election-timeout"),
        ("--log-level=shout", "log-level"),
        ("--max-request-bytes=-5", "max-request-bytes"),
        ("surplus", "surplus"),
    ];
    for (mistake, word) in mistakes {
        let mut flags = flags(&ctx.directory);
        flags.push(mistake.into());
        let output = fails(&ctx, &flags).with_context(|| mistake.to_owned())?;
        if ctx.is_instar() {
            expect_one_line_error(&ctx, &output, word).with_context(|| mistake.to_owned())?;
            let files = contents(&ctx.directory)?;
            ensure!(files.is_empty(), "{mistake} left {:?}", files.keys());
        }
    }
    Ok(Verdict::Passed)
}

/// A port that is in use produces a one-line error, and no files are created.
pub async fn port_in_use_is_reported(ctx: TestContext) -> Result<Verdict> {
    for at in [2, 4] {
        let flags = flags(&ctx.directory);
        let address = flags[at].split("//").nth(1).context("an address")?;
        let taken = TcpListener::bind(address).context("take the port")?;
        let output = fails(&ctx, &flags)?;
        let port = address.rsplit(':').next().context("a port")?;
        if ctx.is_instar() {
            expect_one_line_error(&ctx, &output, port)?;
            let files = contents(&ctx.directory)?;
            ensure!(files.is_empty(), "the failed start left {:?}", files.keys());
        }
        drop(taken);
    }
    Ok(Verdict::Passed)
}

/// Starts a member and kills it, leaving its data directory as after a crash.
async fn crashed_member(ctx: &TestContext) -> Result<Cluster> {
    let mut cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let client = cluster.client(0);
    for at in 0..20 {
        client.put(&format!("k{at}"), "v").await?;
    }
    cluster.members[0].kill();
    Ok(cluster)
}

/// As in etcd, a restart uses the membership in the data directory even if the flags disagree. That
/// happens after a cluster has grown, moved to other peer URLs, or been restored with another
/// token.
pub async fn stored_membership_overrides_flags(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = crashed_member(&ctx).await?;
    let member = &mut cluster.members[0];
    let (kept, peer) = (member.flags.clone(), free_port());
    let grown = format!("--initial-cluster=m1=http://127.0.0.1:{peer},m0={}", member.peer_url());
    let moved = [
        format!("--listen-peer-urls=http://127.0.0.1:{peer}"),
        format!("--initial-advertise-peer-urls=http://127.0.0.1:{peer}"),
        format!("--initial-cluster=m0=http://127.0.0.1:{peer}"),
    ];
    for change in [&["--initial-cluster-token=another".to_owned()][..], &[grown], &moved] {
        member.flags = kept.iter().chain(change).cloned().collect();
        member.start().await.with_context(|| change.join(" "))?;
        let found = member.client().get_serializable("k19").await?;
        ensure!(found.kvs.len() == 1, "{change:?}: the data is lost");
        member.kill();
    }
    Ok(Verdict::Passed)
}

/// A member that never saw a leader may have been started with wrong flags. Once they are fixed, it
/// reports that its data directory still has the old values.
pub async fn data_from_misconfigured_start_is_reported(ctx: TestContext) -> Result<Verdict> {
    tests::needs_instar!(ctx);
    let mut cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).prepare()?;
    let member = &mut cluster.members[0];
    let correct_flags = member.flags.clone();
    member.flags.push("--initial-cluster-token=mistaken".to_owned());
    member.spawn()?;
    // This is the last part of the data directory that a start creates.
    let last = member.data_directory.join("member/machine");
    until("the data directory is created", async || Ok(last.exists())).await?;
    member.kill();
    let before = contents(&member.data_directory)?;
    expect_one_line_error(&ctx, &fails(&ctx, &correct_flags)?, "--initial-cluster-token")?;
    let after = contents(&member.data_directory)?;
    ensure!(after == before, "the failed start changed {:?}", changed(&before, &after));
    Ok(Verdict::Passed)
}

/// Without `--initial-cluster`, only the name ties the flags to the data. Another member's name is
/// rejected; a new name is accepted, as in etcd.
pub async fn name_change_is_validated(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    cluster.wait_equal().await?;
    // A graceful shutdown persists everything that was applied.
    cluster.members[0].terminate().await?;
    let other = format!("--name={}", cluster.members[1].name);
    let member = &mut cluster.members[0];
    if ctx.is_instar() {
        let flags: Vec<String> = member.flags.iter().chain([&other]).cloned().collect();
        let printed = combined_output(&fails(&ctx, &flags)?);
        ensure!(printed.contains("belongs to member"), "{printed}");
    }
    member.flags.retain(|flag| !flag.starts_with("--initial-cluster="));
    if ctx.is_instar() {
        let flags: Vec<String> = member.flags.iter().cloned().chain([other]).collect();
        let printed = combined_output(&fails(&ctx, &flags)?);
        ensure!(printed.contains("is a different member of that cluster"), "{printed}");
    }
    member.flags.push("--name=renamed".to_owned());
    member.start().await?;
    let warned = member.log().contains("renaming the member of this data directory");
    ensure!(warned || !ctx.is_instar(), "{}", member.log());
    let members = member.client().members().await?;
    ensure!(members.iter().any(|member| member.name == "renamed"), "{members:?}");
    Ok(Verdict::Passed)
}

/// Truncates, empties and overwrites each file of a member in turn. The member must either refuse
/// to start, naming the file and changing nothing, or not need the file (a cache, a lock). It must
/// never lose data silently.
pub async fn damaged_files_never_lose_data_silently(ctx: TestContext) -> Result<Verdict> {
    tests::needs_instar!(ctx);
    let mut cluster = crashed_member(&ctx).await?;
    let original = cluster.members[0].data_directory.clone();
    let saved = contents(&original)?;
    let mut failures = Vec::new();
    for (file, bytes) in &saved {
        let Some(bytes) = bytes.as_ref().filter(|bytes| !bytes.is_empty()) else { continue };
        for (what, damaged) in [
            ("truncated", bytes[..bytes.len() / 2].to_vec()),
            ("emptied", Vec::new()),
            ("overwritten", vec![b'?'; bytes.len()]),
        ] {
            restore(&original, &saved)?;
            fs::write(original.join(file), &damaged)?;
            let about = format!("{} {what}", file.display());
            match start_damaged(&mut cluster.members[0], file).await {
                Ok(how) => ctx.note(format!("{about}: {how}")),
                Err(error) => failures.push(format!("{about}: {error:#}")),
            }
            cluster.members[0].kill();
        }
    }
    restore(&original, &saved)?;
    cluster.members[0].start().await.context("start with the original files")?;
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(Verdict::Passed)
}

/// Starts a member with one damaged file. Returns a description of the outcome if it is acceptable.
async fn start_damaged(member: &mut Member, file: &Path) -> Result<&'static str> {
    let directory = member.data_directory.clone();
    let before = contents(&directory)?;
    member.spawn()?;
    if member.wait_ready().await.is_ok() {
        let client = member.client();
        let read = member.retry_until_ok(async || client.get("k19").await).await?;
        ensure!(read.kvs.len() == 1, "the member serves, but lost an acknowledged write");
        return Ok("serves, nothing is lost");
    }
    let log = member.log();
    let status = member.ended()?;
    ensure!(!log.contains("panicked"), "the member panicked: {log}");
    ensure!(status.is_some_and(|status| !status.success()), "the member exited with {status:?}");
    let name = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
    ensure!(log.lines().count() == 1, "expected one line: {log}");
    ensure!(log.contains(&name), "the error does not name the file: {log}");
    let after = contents(&directory)?;
    ensure!(after == before, "the failed start changed {:?}", changed(&before, &after));
    Ok("refused")
}

/// A data directory with foreign files in place of Instar's is rejected and left unchanged. Other
/// entries, such as `lost+found`, are ignored by the server.
pub async fn foreign_data_directory_is_rejected(ctx: TestContext) -> Result<Verdict> {
    tests::needs_instar!(ctx);
    for place in ["data/member/letter.txt", "data/member/snap/db", "data/member", "data"] {
        let directory = ctx.directory.join(place.replace('/', "-"));
        let path = directory.join(place);
        fs::create_dir_all(path.parent().context("a directory")?)?;
        fs::write(&path, "dear reader")?;
        let before = contents(&directory)?;
        let output = fails(&ctx, &flags(&directory)).with_context(|| place.to_owned())?;
        expect_one_line_error(&ctx, &output, "data").with_context(|| place.to_owned())?;
        let after = contents(&directory)?;
        ensure!(
            after == before,
            "{place}: the failed start changed {:?}",
            changed(&before, &after)
        );
    }
    Ok(Verdict::Passed)
}

/// Every path below a directory, with the content of each file.
type Contents = BTreeMap<PathBuf, Option<Vec<u8>>>;

fn contents(directory: &Path) -> Result<Contents> {
    let mut found = Contents::new();
    let mut open = vec![directory.to_owned()];
    while let Some(at) = open.pop() {
        for entry in fs::read_dir(&at)? {
            let path = entry?.path();
            let name = path.strip_prefix(directory)?.to_owned();
            if path.is_dir() {
                found.insert(name, None);
                open.push(path);
            } else {
                found.insert(name, Some(fs::read(&path)?));
            }
        }
    }
    Ok(found)
}

fn restore(directory: &Path, saved: &Contents) -> Result<()> {
    fs::remove_dir_all(directory)?;
    fs::create_dir_all(directory)?;
    for (path, content) in saved {
        match content {
            None => fs::create_dir_all(directory.join(path))?,
            Some(bytes) => fs::write(directory.join(path), bytes)?,
        }
    }
    Ok(())
}

fn changed(before: &Contents, after: &Contents) -> Vec<PathBuf> {
    let all: BTreeSet<&PathBuf> = before.keys().chain(after.keys()).collect();
    all.into_iter().filter(|path| before.get(*path) != after.get(*path)).cloned().collect()
}

/// Log lines are JSON in etcd's format, and include the readiness line that scripts wait for.
pub async fn ready_log_line_matches_etcd(ctx: TestContext) -> Result<Verdict> {
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let log = cluster.members[0].log();
    for line in log.lines() {
        let value: serde_json::Value =
            serde_json::from_str(line).with_context(|| format!("not JSON: {line}"))?;
        for field in ["level", "ts", "caller", "msg"] {
            ensure!(value[field].is_string(), "no {field} in {line}");
        }
        let level = value["level"].as_str().unwrap_or_default();
        // etcd sometimes logs an error about its storage version.
        let quiet = ["info", "warn", "debug"].contains(&level) || !ctx.is_instar();
        ensure!(quiet, "an error in normal use: {line}");
    }
    ensure!(log.contains("\"msg\":\"ready to serve client requests\""), "{log}");
    Ok(Verdict::Passed)
}

/// Slow requests are logged with etcd's messages, which log-based alerts match.
pub async fn slow_requests_are_logged(ctx: TestContext) -> Result<Verdict> {
    let slow = ["warning-unary-request-duration", "warning-apply-duration"];
    let plan = ClusterSpec::new(ctx.subject, 1, &ctx.directory);
    let mut cluster = plan.flag(slow[0], "1ns").flag(slow[1], "1ns").start().await?;
    cluster.client(0).put("key", "value").await?;
    // A background thread writes the log, so it is complete only after the member has exited.
    cluster.members[0].terminate().await?;
    let log = cluster.members[0].log();
    for message in ["request stats", "apply request took too long"] {
        ensure!(log.contains(&format!("\"msg\":\"{message}\"")), "no {message}: {log}");
    }
    ensure!(log.contains("\"response type\":\"/etcdserverpb.KV/Put\""), "{log}");
    Ok(Verdict::Passed)
}

/// The server sends `READY=1`. systemd kills a `Type=notify` unit that never does.
pub async fn systemd_is_notified(ctx: TestContext) -> Result<Verdict> {
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).prepare()?;
    let member = &cluster.members[0];
    let path = ctx.directory.join("notify");
    let socket = UnixDatagram::bind(&path)?;
    socket.set_read_timeout(Some(READY_TIMEOUT))?;
    let mut child = Command::new(ctx.subject.binary()?)
        .args(&member.flags)
        .env("NOTIFY_SOCKET", &path)
        .stdout(Stdio::null())
        .stderr(fs::File::create(&member.log_path)?)
        .spawn()?;
    let mut message = [0; 64];
    let received = socket.recv(&mut message);
    child.kill()?;
    child.wait()?;
    let received = &message[..received.context("no notification was received")?];
    ensure!(received == b"READY=1", "{}", String::from_utf8_lossy(received));
    Ok(Verdict::Passed)
}

/// With `--wal-dir` and `--unsafe-no-fsync`, the log is in the given directory, and killing the
/// process loses nothing.
pub async fn wal_dir_holds_the_log(ctx: TestContext) -> Result<Verdict> {
    let place = ctx.directory.join("wal");
    let plan = ClusterSpec::new(ctx.subject, 1, &ctx.directory).flag("wal-dir", place.display());
    let mut cluster = plan.flag("unsafe-no-fsync", true).start().await?;
    cluster.client(0).put("k", "v").await?;
    ensure!(fs::read_dir(&place)?.count() > 0, "there is no log in --wal-dir");
    cluster.members[0].kill();
    cluster.members[0].start().await?;
    ensure!(cluster.client(0).get("k").await?.kvs.len() == 1, "the key is lost");
    Ok(Verdict::Passed)
}

/// `--memory-mlock` locks the member's memory. If the system forbids that, the error says how to
/// allow it.
pub async fn mlock_locks_memory(ctx: TestContext) -> Result<Verdict> {
    let plan = ClusterSpec::new(ctx.subject, 1, &ctx.directory).flag("memory-mlock", true);
    let mut cluster = plan.prepare()?;
    let member = &mut cluster.members[0];
    if let Err(error) = member.start().await {
        let log = member.log();
        ensure!(log.contains("LimitMEMLOCK") || !ctx.is_instar(), "{error:#}: {log}");
        return Ok(Verdict::Passed);
    }
    member.client().put("k", "v").await?;
    ensure!(member.locked_bytes()? > 0, "nothing is locked");
    Ok(Verdict::Passed)
}

/// SIGUSR1, SIGUSR2 and SIGALRM are ignored, as in etcd.
pub async fn unused_signals_are_ignored(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let pid = cluster.members[0].pid().context("the member is not running")?;
    for signal in [Signal::SIGUSR1, Signal::SIGUSR2, Signal::SIGALRM] {
        kill(Pid::from_raw(i32::try_from(pid)?), signal)?;
        cluster.client(0).put("signal", signal.as_str()).await?;
    }
    let exit = cluster.members[0].terminate().await?;
    ensure!(exit.took < SHUTDOWN_TARGET, "shutdown took {:?}", exit.took);
    Ok(Verdict::Passed)
}

/// Every member exits promptly on SIGTERM. The leader transfers leadership first, so that clients
/// are barely affected.
pub async fn sigterm_transfers_leadership(ctx: TestContext) -> Result<Verdict> {
    /// Longer than the test waits for a new leader, so that an election timeout cannot pass the
    /// test.
    const ELECTION_MS: u64 = 5_000;
    let plan =
        ClusterSpec::new(ctx.subject, 3, &ctx.directory).flag("election-timeout", ELECTION_MS);
    let mut cluster = plan.start().await?;
    let leader = cluster.leader().await?;
    let addresses = cluster.addresses();
    let ledger = Ledger::start("sigterm", &addresses, 8);
    ledger.wait_progress(100).await?;
    let exit = cluster.members[leader].terminate().await?;
    let ended = Instant::now();
    let next = (leader + 1) % 3;
    let client = cluster.client(next);
    cluster.members[next].retry_until_ok(async || client.put("k", "v").await).await?;
    ctx.note(format!("exited in {:?}, next put succeeded {:?} later", exit.took, ended.elapsed()));
    ensure!(exit.took < SHUTDOWN_TARGET, "shutdown took {:?}", exit.took);
    let transferred = ended.elapsed() < Duration::from_millis(ELECTION_MS / 2);
    ensure!(transferred, "the next put succeeded {:?} later", ended.elapsed());
    cluster.members[leader].start().await?;
    ledger.stop_and_audit(&cluster.client(leader)).await?;
    cluster.wait_equal().await?;
    for member in &mut cluster.members {
        let exit = member.terminate().await?;
        ensure!(exit.took < SHUTDOWN_TARGET, "{} took {:?}", member.name, exit.took);
    }
    Ok(Verdict::Passed)
}

/// A restart is fast because the compiled state machine is cached.
pub async fn warm_start_is_fast(ctx: TestContext) -> Result<Verdict> {
    let plan = ClusterSpec::new(ctx.subject, 1, &ctx.directory).without_shared_cache();
    let mut cluster = plan.start().await?;
    cluster.client(0).put("k", "v").await?;
    let mut fastest = Duration::MAX;
    for tried in 1..=WARM_STARTS {
        cluster.members[0].terminate().await?;
        let started = Instant::now();
        cluster.members[0].start().await?;
        fastest = fastest.min(started.elapsed());
        if fastest < WARM_START_TARGET || !ctx.is_instar() {
            ctx.note(format!("ready {fastest:?} after start {tried}"));
            return Ok(Verdict::Passed);
        }
    }
    anyhow::bail!("the fastest of {WARM_STARTS} warm starts took {fastest:?}")
}

/// The first start compiles the state machine into the user's cache, where later ones find it.
/// After `--precompile`, a new member neither compiles it nor needs that cache.
pub async fn built_in_machine_is_compiled_once(ctx: TestContext) -> Result<Verdict> {
    const COMPILING: &str = "compiling the built-in state machine";
    needs_instar!(ctx, "etcd has no state machine to compile");
    let binary = ctx.directory.join("instar");
    // A file that this process has open for writing cannot be run by the children of other cases.
    ensure!(Command::new("cp").arg(ctx.subject.binary()?).arg(&binary).status()?.success());
    let plan = |name: &str| {
        let plan = ClusterSpec::new(ctx.subject, 1, &ctx.directory.join(name));
        plan.with_binary(&binary).without_shared_cache()
    };
    let mut cluster = plan("cached").prepare()?;
    // Whatever the umask is, no other user may be able to write the code.
    let cache = cluster.members[0].user_cache();
    for directory in cache.ancestors().skip(1).take_while(|it| it.starts_with(&ctx.directory)) {
        fs::set_permissions(directory, fs::Permissions::from_mode(0o700))?;
    }
    cluster.start_all().await?;
    ensure!(cluster.members[0].log().contains(COMPILING));
    ensure!(fs::read_dir(cache.join("instar"))?.count() == 2, "expected two files in the cache");
    cluster.members[0].terminate().await?;
    fs::remove_dir_all(cluster.members[0].data_directory.join("member/machine"))?;
    cluster.members[0].start().await?;
    ensure!(!cluster.members[0].log().contains(COMPILING), "the user's cache was not used");
    drop(cluster);

    let printed = Command::new(&binary).arg("--precompile").output()?;
    ensure!(
        printed.status.success() && printed.stdout.ends_with(b"/instar.cwasm\n"),
        "{printed:?}"
    );
    let cluster = plan("shipped").start().await?;
    cluster.client(0).put("k", "v").await?;
    ensure!(!cluster.members[0].log().contains(COMPILING), "instar.cwasm was not used");
    ensure!(!cluster.members[0].user_cache().exists());
    Ok(Verdict::Passed)
}
