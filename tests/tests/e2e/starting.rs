//! Starting and ending: what a member says when it cannot start, and that it leaves the disk alone.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::TcpListener;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tests::case::{Scene, Verdict};
use tests::cluster::{Cluster, Member, POLL_EVERY, Plan, READY_WITHIN, free_port};
use tests::load::Ledger;

/// A start that fails must fail within this.
const FAILS_WITHIN: Duration = Duration::from_secs(20);
/// The promise for a graceful end.
const ENDS_WITHIN: Duration = Duration::from_millis(1500);
/// The promise for a start with a warm cache.
const WARM_START: Duration = Duration::from_millis(200);
/// How often it may be tried until one start keeps it. What else the machine has to do slows some of them down; a start that
/// has become slow itself is so each time.
const WARM_STARTS: usize = 25;

/// `--version` begins with the version of etcd that the program stands for.
pub async fn version_is_etcds(scene: Scene) -> Result<Verdict> {
    let output = Command::new(scene.subject.binary()?).arg("--version").output()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(output.status.success(), "{output:?}");
    ensure!(text.lines().next() == Some("etcd Version: 3.7.1"), "{text}");
    Ok(Verdict::Passed)
}

/// What a failed start printed, all streams together.
fn said(output: &Output) -> String {
    let (out, error) = (&output.stdout, &output.stderr);
    format!("{}{}", String::from_utf8_lossy(out), String::from_utf8_lossy(error))
}

/// Runs the program with these flags; it has to fail.
fn fails(scene: &Scene, flags: &[String]) -> Result<Output> {
    let mut child = Command::new(scene.subject.binary()?)
        .args(flags)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    let started = Instant::now();
    while child.try_wait()?.is_none() {
        if started.elapsed() > FAILS_WITHIN {
            child.kill()?;
            let output = child.wait_with_output()?;
            anyhow::bail!("it started with {flags:?}: {}", said(&output));
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    let output = child.wait_with_output()?;
    ensure!(!output.status.success(), "it ended without an error with {flags:?}");
    Ok(output)
}

/// One sentence that names what is wrong.
fn is_one_sentence_about(scene: &Scene, output: &Output, word: &str) -> Result<()> {
    let said = said(output);
    ensure!(said.contains(word), "it says nothing of {word:?}: {said}");
    // etcd prints its log, and help.
    if scene.is_instar() {
        let lines = said.lines().filter(|line| !line.trim().is_empty()).count();
        ensure!(lines == 1, "{lines} lines, not one sentence: {said}");
        ensure!(!said.contains("panicked"), "{said}");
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

/// Unknown flags and bad values.
pub async fn mistakes_are_one_sentence(scene: Scene) -> Result<Verdict> {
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
        let mut flags = flags(&scene.directory);
        flags.push(mistake.into());
        let output = fails(&scene, &flags).with_context(|| mistake.to_owned())?;
        if scene.is_instar() {
            is_one_sentence_about(&scene, &output, word).with_context(|| mistake.to_owned())?;
            let there = contents(&scene.directory)?;
            ensure!(there.is_empty(), "{mistake} left {:?}", there.keys());
        }
    }
    Ok(Verdict::Passed)
}

/// A port that something else listens on.
pub async fn a_port_in_use(scene: Scene) -> Result<Verdict> {
    for at in [2, 4] {
        let flags = flags(&scene.directory);
        let address = flags[at].split("//").nth(1).context("an address")?;
        let taken = TcpListener::bind(address).context("take the port")?;
        let output = fails(&scene, &flags)?;
        let port = address.rsplit(':').next().context("a port")?;
        if scene.is_instar() {
            is_one_sentence_about(&scene, &output, port)?;
            let there = contents(&scene.directory)?;
            ensure!(there.is_empty(), "it left {:?}", there.keys());
        }
        drop(taken);
    }
    Ok(Verdict::Passed)
}

/// A member that ran and was killed, so that its directory is as a crash leaves it.
async fn crashed_member(scene: &Scene) -> Result<Cluster> {
    let mut cluster = Plan::new(scene.subject, 1, &scene.directory).start().await?;
    let client = cluster.client(0);
    for at in 0..20 {
        client.put(&format!("k{at}"), "v").await?;
    }
    cluster.members[0].kill();
    Ok(cluster)
}

/// A cluster had grown, had moved to other peer URLs, or was restored with a token of its own, and the flags of its members
/// said something else of it: etcd's came back after a restart, and Instar's did not.
pub async fn data_is_believed_and_not_the_flags(scene: Scene) -> Result<Verdict> {
    let mut cluster = crashed_member(&scene).await?;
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
        ensure!(found.kvs.len() == 1, "{change:?}: its data is gone");
        member.kill();
    }
    Ok(Verdict::Passed)
}

/// Who has never heard of a leader may have had a mistake in its flags: once that is mended, it says that its data directory
/// still has it.
pub async fn data_of_a_start_that_failed(scene: Scene) -> Result<Verdict> {
    if !scene.is_instar() {
        return Ok(Verdict::Passed);
    }
    let mut cluster = Plan::new(scene.subject, 3, &scene.directory).prepare()?;
    let member = &mut cluster.members[0];
    let right = member.flags.clone();
    member.flags.push("--initial-cluster-token=mistaken".to_owned());
    member.spawn()?;
    let deadline = Instant::now() + READY_WITHIN;
    while !member.data_directory.join("member/identity").exists() {
        ensure!(Instant::now() < deadline, "it makes no data directory: {}", member.log());
        tokio::time::sleep(POLL_EVERY).await;
    }
    member.kill();
    let before = contents(&member.data_directory)?;
    is_one_sentence_about(&scene, &fails(&scene, &right)?, "--initial-cluster-token")?;
    let after = contents(&member.data_directory)?;
    ensure!(after == before, "it changed {:?}", changed(&before, &after));
    Ok(Verdict::Passed)
}

/// Without `--initial-cluster` nothing says whose data it is but the name: that of another member is a mistake, a new one
/// is taken, as by etcd.
pub async fn data_under_another_name(scene: Scene) -> Result<Verdict> {
    let mut cluster = Plan::new(scene.subject, 3, &scene.directory).start().await?;
    cluster.wait_equal().await?;
    // A member that ends in order has all on disk that it has applied.
    cluster.members[0].terminate().await?;
    let other = format!("--name={}", cluster.members[1].name);
    let member = &mut cluster.members[0];
    if scene.is_instar() {
        let flags: Vec<String> = member.flags.iter().chain([&other]).cloned().collect();
        let said = said(&fails(&scene, &flags)?);
        ensure!(said.contains("belongs to member"), "{said}");
    }
    member.flags.retain(|flag| !flag.starts_with("--initial-cluster="));
    if scene.is_instar() {
        let flags: Vec<String> = member.flags.iter().cloned().chain([other]).collect();
        let said = said(&fails(&scene, &flags)?);
        ensure!(said.contains("is another member of its cluster"), "{said}");
    }
    member.flags.push("--name=renamed".to_owned());
    member.start().await?;
    let warned = member.log().contains("is given another name");
    ensure!(warned || !scene.is_instar(), "{}", member.log());
    let members = member.client().members().await?;
    ensure!(members.iter().any(|member| member.name == "renamed"), "{members:?}");
    Ok(Verdict::Passed)
}

/// Every file of a member, half of it or nonsense in its place: refused with its name and left alone, or
/// not needed (a cache, a lock), but never data lost without a word.
pub async fn foreign_and_half_written_files(scene: Scene) -> Result<Verdict> {
    if !scene.is_instar() {
        return Ok(Verdict::Passed);
    }
    let mut cluster = crashed_member(&scene).await?;
    let original = cluster.members[0].data_directory.clone();
    let saved = contents(&original)?;
    let mut wrong = Vec::new();
    for (file, bytes) in &saved {
        let Some(bytes) = bytes.as_ref().filter(|bytes| !bytes.is_empty()) else { continue };
        for (what, damaged) in [
            ("half of it", bytes[..bytes.len() / 2].to_vec()),
            ("nothing in it", Vec::new()),
            ("nonsense in it", vec![b'?'; bytes.len()]),
        ] {
            restore(&original, &saved)?;
            fs::write(original.join(file), &damaged)?;
            let about = format!("{} with {what}", file.display());
            match start_damaged(&mut cluster.members[0], file).await {
                Ok(how) => scene.note(format!("{about}: {how}")),
                Err(error) => wrong.push(format!("{about}: {error:#}")),
            }
            cluster.members[0].kill();
        }
    }
    restore(&original, &saved)?;
    cluster.members[0].start().await.context("the original files afterwards")?;
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(Verdict::Passed)
}

/// Starts a member one of whose files is damaged; how it went, if it went as it should.
async fn start_damaged(member: &mut Member, file: &Path) -> Result<&'static str> {
    let directory = member.data_directory.clone();
    let before = contents(&directory)?;
    member.spawn()?;
    if member.wait_ready().await.is_ok() {
        let client = member.client();
        let read = member.wait_answer(async || client.get("k19").await).await?;
        ensure!(read.kvs.len() == 1, "it serves, and has lost what was acknowledged");
        return Ok("serves, nothing is lost");
    }
    let log = member.log();
    let status = member.ended()?;
    ensure!(!log.contains("panicked"), "it panicked: {log}");
    ensure!(status.is_some_and(|status| !status.success()), "it ended with {status:?}");
    let name = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
    ensure!(log.lines().count() == 1, "not one sentence: {log}");
    ensure!(log.contains(&name), "it does not name the file: {log}");
    let after = contents(&directory)?;
    ensure!(after == before, "it is refused, but {:?} changed", changed(&before, &after));
    Ok("refused")
}

/// A data directory that holds somebody else's files where Instar's would be; `lost+found` and the like
/// beside them are nobody's business.
pub async fn a_foreign_directory(scene: Scene) -> Result<Verdict> {
    if !scene.is_instar() {
        return Ok(Verdict::Passed);
    }
    for place in ["data/member/letter.txt", "data/member/snap/db", "data/member", "data"] {
        let directory = scene.directory.join(place.replace('/', "-"));
        let path = directory.join(place);
        fs::create_dir_all(path.parent().context("a directory")?)?;
        fs::write(&path, "dear reader")?;
        let before = contents(&directory)?;
        let output = fails(&scene, &flags(&directory)).with_context(|| place.to_owned())?;
        is_one_sentence_about(&scene, &output, "data").with_context(|| place.to_owned())?;
        let after = contents(&directory)?;
        ensure!(after == before, "{place}: it changed {:?}", changed(&before, &after));
    }
    Ok(Verdict::Passed)
}

/// Every path below a directory, and what is in the files.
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

/// The line that everybody who starts etcd waits for is a JSON object as etcd writes it.
pub async fn the_ready_line(scene: Scene) -> Result<Verdict> {
    let cluster = Plan::new(scene.subject, 1, &scene.directory).start().await?;
    let log = cluster.members[0].log();
    for line in log.lines() {
        let value: serde_json::Value =
            serde_json::from_str(line).with_context(|| format!("not JSON: {line}"))?;
        for field in ["level", "ts", "caller", "msg"] {
            ensure!(value[field].is_string(), "no {field} in {line}");
        }
        let level = value["level"].as_str().unwrap_or_default();
        // etcd itself sometimes has one, about its storage version.
        let quiet = ["info", "warn", "debug"].contains(&level) || !scene.is_instar();
        ensure!(quiet, "an error in normal use: {line}");
    }
    ensure!(log.contains("\"msg\":\"ready to serve client requests\""), "{log}");
    Ok(Verdict::Passed)
}

/// Alerts on logs look for what etcd says of slow requests.
pub async fn slow_requests_are_told_of(scene: Scene) -> Result<Verdict> {
    let slow = ["warning-unary-request-duration", "warning-apply-duration"];
    let plan = Plan::new(scene.subject, 1, &scene.directory);
    let mut cluster = plan.flag(slow[0], "1ns").flag(slow[1], "1ns").start().await?;
    cluster.client(0).put("key", "value").await?;
    // A thread of its own writes the log, which is complete once the member has exited.
    cluster.members[0].terminate().await?;
    let log = cluster.members[0].log();
    for message in ["request stats", "apply request took too long"] {
        ensure!(log.contains(&format!("\"msg\":\"{message}\"")), "no {message}: {log}");
    }
    ensure!(log.contains("\"response type\":\"/etcdserverpb.KV/Put\""), "{log}");
    Ok(Verdict::Passed)
}

/// A unit with `Type=notify` waits for a word of its process, and ends one that never says it.
pub async fn systemd_is_told(scene: Scene) -> Result<Verdict> {
    let cluster = Plan::new(scene.subject, 1, &scene.directory).prepare()?;
    let member = &cluster.members[0];
    let path = scene.directory.join("notify");
    let socket = UnixDatagram::bind(&path)?;
    socket.set_read_timeout(Some(READY_WITHIN))?;
    let mut child = Command::new(scene.subject.binary()?)
        .args(&member.flags)
        .env("NOTIFY_SOCKET", &path)
        .stdout(Stdio::null())
        .stderr(fs::File::create(&member.log_path)?)
        .spawn()?;
    let mut message = [0; 64];
    let told = socket.recv(&mut message);
    child.kill()?;
    child.wait()?;
    let told = &message[..told.context("systemd is told nothing")?];
    ensure!(told == b"READY=1", "{}", String::from_utf8_lossy(told));
    Ok(Verdict::Passed)
}

/// The log may stand on a disk of its own, and for tests it need not wait for that: a member that is killed loses nothing.
pub async fn a_log_elsewhere(scene: Scene) -> Result<Verdict> {
    let place = scene.directory.join("wal");
    let plan = Plan::new(scene.subject, 1, &scene.directory).flag("wal-dir", place.display());
    let mut cluster = plan.flag("unsafe-no-fsync", true).start().await?;
    cluster.client(0).put("k", "v").await?;
    ensure!(fs::read_dir(&place)?.count() > 0, "there is no log in --wal-dir");
    cluster.members[0].kill();
    cluster.members[0].start().await?;
    ensure!(cluster.client(0).get("k").await?.kvs.len() == 1, "the key is lost");
    Ok(Verdict::Passed)
}

/// What a member has in memory is kept there, if it says so; where the system does not allow that, one sentence says how it
/// would.
pub async fn memory_is_locked(scene: Scene) -> Result<Verdict> {
    let plan = Plan::new(scene.subject, 1, &scene.directory).flag("memory-mlock", true);
    let mut cluster = plan.prepare()?;
    let member = &mut cluster.members[0];
    if let Err(error) = member.start().await {
        let log = member.log();
        ensure!(log.contains("LimitMEMLOCK") || !scene.is_instar(), "{error:#}: {log}");
        return Ok(Verdict::Passed);
    }
    member.client().put("k", "v").await?;
    ensure!(member.locked_bytes()? > 0, "nothing is locked");
    Ok(Verdict::Passed)
}

/// SIGUSR1, which etcd passes over, ended a member at once.
pub async fn signals_that_mean_nothing(scene: Scene) -> Result<Verdict> {
    let mut cluster = Plan::new(scene.subject, 1, &scene.directory).start().await?;
    let pid = cluster.members[0].pid().context("it runs")?;
    for signal in [Signal::SIGUSR1, Signal::SIGUSR2, Signal::SIGALRM] {
        kill(Pid::from_raw(i32::try_from(pid)?), signal)?;
        cluster.client(0).put("signal", signal.as_str()).await?;
    }
    let exit = cluster.members[0].terminate().await?;
    ensure!(exit.took < ENDS_WITHIN, "it took {:?}", exit.took);
    Ok(Verdict::Passed)
}

/// SIGTERM ends every member in time; the leader hands over first, so that clients hardly notice.
pub async fn sigterm_hands_leadership_over(scene: Scene) -> Result<Verdict> {
    /// Longer than the test waits for the next leader: it must not be an election that finds it.
    const ELECTION_MS: u64 = 5_000;
    let plan = Plan::new(scene.subject, 3, &scene.directory).flag("election-timeout", ELECTION_MS);
    let mut cluster = plan.start().await?;
    let leader = cluster.leader().await?;
    let addresses: Vec<String> = cluster.members.iter().map(|m| m.address.clone()).collect();
    let ledger = Ledger::start("sigterm", &addresses, 8);
    ledger.wait_progress(100).await?;
    let exit = cluster.members[leader].terminate().await?;
    let ended = Instant::now();
    let next = (leader + 1) % 3;
    let client = cluster.client(next);
    cluster.members[next].wait_answer(async || client.put("k", "v").await).await?;
    scene.note(format!("ended in {:?}, the next put {:?} later", exit.took, ended.elapsed()));
    ensure!(exit.took < ENDS_WITHIN, "it took {:?}", exit.took);
    let handed_over = ended.elapsed() < Duration::from_millis(ELECTION_MS / 2);
    ensure!(handed_over, "the next put succeeded {:?} later", ended.elapsed());
    cluster.members[leader].start().await?;
    ledger.settle(&cluster.client(leader)).await?;
    cluster.wait_equal().await?;
    for member in &mut cluster.members {
        let exit = member.terminate().await?;
        ensure!(exit.took < ENDS_WITHIN, "{} took {:?}", member.name, exit.took);
    }
    Ok(Verdict::Passed)
}

/// The second start finds the compiled machine.
pub async fn a_warm_cache(scene: Scene) -> Result<Verdict> {
    let plan = Plan::new(scene.subject, 1, &scene.directory).without_shared_cache();
    let mut cluster = plan.start().await?;
    cluster.client(0).put("k", "v").await?;
    let mut fastest = Duration::MAX;
    for tried in 1..=WARM_STARTS {
        cluster.members[0].terminate().await?;
        let started = Instant::now();
        cluster.members[0].start().await?;
        fastest = fastest.min(started.elapsed());
        if fastest < WARM_START || !scene.is_instar() {
            scene.note(format!("ready {fastest:?} after start {tried}"));
            return Ok(Verdict::Passed);
        }
    }
    anyhow::bail!("of {WARM_STARTS} warm starts the fastest took {fastest:?}")
}
