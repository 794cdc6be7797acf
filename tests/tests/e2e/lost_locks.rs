//! What `instarctl lock` and `elect` do when they lose their key, and when they only lose a member.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tests::case::{Case, TestContext, Verdict};
use tests::client::prefix;
use tests::cluster::{ClusterSpec, Program, Proxy, free_port, instarctl};
use tests::ctl::{Ctl, Output};
use tests::needs_etcd;
use tests::wait::{eventually, until};
use tokio::io::AsyncBufReadExt as _;
use tokio::io::{AsyncBufRead, BufReader, Lines};
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout};

use crate::ctl::scenarios::{next_lines, printed};
use crate::lost_locks;
use crate::tenants::enable_auth;
use crate::terminal::Terminal;

pub const CASES: &[Case] = &tests::cases![
    lost_locks::loss_is_reported,
    lost_locks::loss_is_reported_on_etcd,
    lost_locks::loss_stops_every_process_of_the_command,
    lost_locks::frozen_or_cut_off_holder_stops_its_command,
    lost_locks::frozen_leader_is_no_loss: long,
    lost_locks::frozen_leader_of_etcd_is_no_loss: slow,
    lost_locks::command_keeps_the_terminal,
    lost_locks::command_ends_with_its_holder,
    lost_locks::waiter_outlasts_an_outage_and_a_compaction,
    lost_locks::job_runs_once_within_its_minimum_time,
];

const LOCK_LOST: i32 = 122;
const LOCK_HELD: i32 = 123;
/// Only detects a hang.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Starts every script. The command gets no stdin, so it opens that of `instarctl`, on which its
/// processes wait until the test closes it. The guard between the two has a socket there.
const OPEN_INPUT: &str =
    "p=$PPID; [ -S /proc/$p/fd/0 ] && read _ _ _ p _ </proc/$p/stat; exec 3</proc/$p/fd/0";
const WAITS: &str = "echo $ETCD_LOCK_KEY; cat <&3; exit 7";

/// An `instarctl` that holds a lock or leads an election.
struct Holder {
    child: Child,
    input: Option<ChildStdin>,
    stdout: Lines<BufReader<ChildStdout>>,
    stderr: Lines<BufReader<ChildStderr>>,
    key: String,
}

impl Holder {
    /// Waits for the first line of output, which is the key.
    async fn start(ctl: &Ctl, command: &str, script: Option<&str>) -> Result<Self> {
        let mut words = Vec::from_iter(command.split(' ').map(str::to_owned));
        if let Some(script) = script {
            words.extend(["--", "sh", "-c", &format!("{OPEN_INPUT}; {script}")].map(str::to_owned));
        }
        let mut child = ctl.spawn(&words)?;
        let mut stdout = printed(&mut child)?;
        let stderr = BufReader::new(child.stderr.take().context("no stderr")?).lines();
        let key = next_lines(&mut stdout, 1).await?.remove(0);
        Ok(Self { input: child.stdin.take(), child, stdout, stderr, key })
    }

    async fn revoke(&self, ctl: &Ctl) -> Result<()> {
        let (_, lease) = self.key.rsplit_once('/').context("the key names no lease")?;
        ctl.succeeds(&["lease", "revoke", lease]).await.map(drop)
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        let id = self.child.id().context("instarctl has exited")?;
        Ok(kill(Pid::from_raw(id.try_into()?), signal)?)
    }

    async fn expect_warning(&mut self, start: &str) -> Result<()> {
        let line = next_lines(&mut self.stderr, 1).await?.remove(0);
        ensure!(line.starts_with(&format!("Warning: {start}")), "{line}");
        Ok(())
    }

    fn end_command(&mut self) {
        self.input = None;
    }

    /// The rest of the output. It ends only once every process of the command has exited.
    async fn exit(mut self) -> Result<Output> {
        let exited = async {
            let (stdout, stderr) = (rest(&mut self.stdout).await?, rest(&mut self.stderr).await?);
            anyhow::Ok(Output { code: self.child.wait().await?.code(), stdout, stderr })
        };
        tokio::time::timeout(TIMEOUT, exited).await.context("a process still runs")?
    }
}

fn children(id: u32) -> Result<Vec<u32>> {
    let listed = std::fs::read_to_string(format!("/proc/{id}/task/{id}/children"))?;
    listed.split_whitespace().map(|child| Ok(child.parse()?)).collect()
}

async fn rest(lines: &mut Lines<impl AsyncBufRead + Unpin>) -> Result<String> {
    let mut text = String::new();
    while let Some(line) = lines.next_line().await? {
        text += &(line + "\n");
    }
    Ok(text)
}

async fn loss_is_reported(ctx: TestContext) -> Result<Verdict> {
    report_losses(ctx.subject, &ctx).await
}

async fn loss_is_reported_on_etcd(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    report_losses(Program::Etcd, &ctx).await
}

/// The holder is a user who may use only the lock's keys.
async fn report_losses(program: Program, ctx: &TestContext) -> Result<Verdict> {
    let spec = ClusterSpec::new(program, 1, &ctx.directory).flag("bcrypt-cost", 4);
    let mut cluster = spec.start().await?;
    let root = enable_auth(&cluster.members[0]).await?;
    root.succeeds("role add app").await?;
    root.succeeds("role grant-permission app --prefix readwrite door/").await?;
    root.succeeds("user add app:word").await?;
    root.succeeds("user grant-role app app").await?;
    let app = Ctl::instarctl()?.of(&cluster.members[0]).as_user("app", "word");
    let lost = r#"lost the lock "door": its "#;

    // With this TTL no renewal is due, so only the watch can notice.
    let mut holder =
        Holder::start(&app, "lock door --ttl=900 --stop-on-loss=false", Some(WAITS)).await?;
    holder.revoke(&root).await?;
    holder.expect_warning(lost).await?;
    holder.end_command();
    let output = holder.exit().await?;
    ensure!(output.code == Some(7) && output.stderr == "Error: exit status 7\n", "{output:?}");

    let mut holder = Holder::start(&app, "lock door --ttl=900 --stop-on-loss=false", None).await?;
    root.succeeds(&["del", &holder.key]).await?;
    holder.expect_warning(lost).await?;
    holder.signal(Signal::SIGINT)?;
    ensure!(holder.exit().await?.succeeded());

    let holder = Holder::start(&app, "lock door --ttl=900", None).await?;
    holder.revoke(&root).await?;
    let output = holder.exit().await?;
    ensure!(output.code == Some(LOCK_LOST) && output.stderr.contains(lost), "{output:?}");

    let leader = Holder::start(&app, "elect door me", None).await?;
    root.succeeds(&["del", &leader.key]).await?;
    let output = leader.exit().await?;
    let has_reason =
        output.stderr.contains(r#"lost the leadership of "door": its key was deleted"#);
    ensure!(output.code == Some(LOCK_LOST) && has_reason, "{output:?}");

    // A watch cannot resume at a compacted revision, nor with a token from before the restart.
    let holder = Holder::start(&app, "lock door --ttl=900", Some(WAITS)).await?;
    holder.signal(Signal::SIGSTOP)?;
    cluster.members[0].kill();
    cluster.members[0].start().await?;
    root.succeeds(&["del", &holder.key]).await?;
    let revision = &root.json("put other value -w json").await?["header"]["revision"];
    root.succeeds(&format!("compact {revision} --physical")).await?;
    holder.signal(Signal::SIGCONT)?;
    let output = holder.exit().await?;
    ensure!(output.code == Some(LOCK_LOST) && output.stderr.contains(lost), "{output:?}");
    Ok(Verdict::Passed)
}

async fn loss_stops_every_process_of_the_command(ctx: TestContext) -> Result<Verdict> {
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let ctl = Ctl::instarctl()?.of(&cluster.members[0]);
    let lock = "lock door --ttl=900";
    // A daemon without a parent, a child that ignores SIGTERM, and a script that handles it.
    let script = "trap 'echo terminated; exit' TERM; (setsid cat <&3 &); \
                  (trap '' TERM; echo $ETCD_LOCK_KEY; cat <&3) & wait";
    let holder = Holder::start(&ctl, lock, Some(script)).await?;
    ctl.succeeds(&["del", &holder.key]).await?;
    let output = holder.exit().await?;
    ensure!(output.code == Some(LOCK_LOST) && output.stdout == "terminated\n", "{output:?}");
    ensure!(output.stderr.ends_with("the command.\nError: the lock was lost\n"), "{output:?}");

    // Without a loss, the command's status counts, and its orphans do not stay as zombies.
    let script = format!("(true &); (true &); {WAITS}");
    let mut holder = Holder::start(&ctl, lock, Some(&script)).await?;
    let id = holder.child.id().context("instarctl has exited")?;
    let guard = children(id)?[0];
    until("only the command is a child of the guard", async || Ok(children(guard)?.len() == 1))
        .await?;
    holder.end_command();
    let output = holder.exit().await?;
    ensure!(output.code == Some(7) && output.stderr == "Error: exit status 7\n", "{output:?}");
    ensure!(cluster.client(0).range(prefix("door/")).await?.count == 0, "the lock is still held");
    Ok(Verdict::Passed)
}

async fn frozen_or_cut_off_holder_stops_its_command(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let (ctl, client) = (Ctl::instarctl()?.of(&cluster.members[0]), cluster.client(0));
    let frozen = Holder::start(&ctl, "lock a --ttl=3", Some(WAITS)).await?;
    frozen.signal(Signal::SIGSTOP)?;
    until("the lease expires", async || Ok(client.get(&frozen.key).await?.count == 0)).await?;
    let id = frozen.child.id().context("instarctl has exited")?;
    let is_running = |guard: &u32| children(*guard).is_ok_and(|it| !it.is_empty());
    until("the command ends while its holder is frozen", async || {
        Ok(!children(id)?.iter().any(is_running))
    })
    .await?;
    frozen.signal(Signal::SIGCONT)?;
    let output = frozen.exit().await?;
    ensure!(output.code == Some(LOCK_LOST), "{output:?}");

    let cut_off = Holder::start(&ctl, "lock b --ttl=3", Some(WAITS)).await?;
    cluster.members[0].pause()?;
    let output = cut_off.exit().await?;
    let has_reason = output.stderr.contains("no renewal was confirmed in time");
    ensure!(output.code == Some(LOCK_LOST) && has_reason, "{output:?}");
    Ok(Verdict::Passed)
}

async fn frozen_leader_is_no_loss(ctx: TestContext) -> Result<Verdict> {
    freeze_leader(ctx.subject, &ctx).await
}

async fn frozen_leader_of_etcd_is_no_loss(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    freeze_leader(Program::Etcd, &ctx).await
}

/// Like a host that is down, a frozen member closes no connection. With the default TTL, a client
/// that waits for its pings to fail is too late.
async fn freeze_leader(program: Program, ctx: &TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(program, 3, &ctx.directory).start().await?;
    let leader = cluster.leader().await?;
    let follower = (leader + 1) % 3;
    // The second endpoint opens later, so that the holder starts on the leader.
    let second = format!("127.0.0.1:{}", free_port());
    let ctl = Ctl::instarctl()?.at(&format!("{},{second}", cluster.members[leader].address));
    let mut holder = Holder::start(&ctl, "lock door", Some(WAITS)).await?;
    let _proxy = Proxy::start_at(second.parse()?, &cluster.members[follower].address)?;
    cluster.members[leader].pause()?;

    let client = cluster.client(follower);
    let grant = async || Ok(tokio::time::timeout(TIMEOUT / 30, client.grant(0, 10)).await??.id);
    let unrenewed = eventually("a new leader grants a lease", grant).await?;
    until("a lease with the same TTL expires", async || {
        Ok(client.time_to_live(unrenewed).await.is_ok_and(|lease| lease.ttl == -1))
    })
    .await?;
    holder.end_command();
    let output = holder.exit().await?;
    ensure!(output.code == Some(7) && !output.stderr.contains("Warning"), "{output:?}");
    ensure!(client.range(prefix("door/")).await?.count == 0, "the lock is still held");
    Ok(Verdict::Passed)
}

async fn command_keeps_the_terminal(ctx: TestContext) -> Result<Verdict> {
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let mut terminal = Terminal::open("", &ctx.directory).await?;
    let (program, address) = (instarctl()?, &cluster.members[0].address);
    let lock = format!("{} --endpoints={address} lock door", program.display());
    let script = "echo name?; read name </dev/tty; echo hello $name; exec cat /dev/tty";
    terminal.enter(&format!("{lock} -- sh -c '{script}'")).await?;
    terminal.read_until(TIMEOUT, |text, _| text.contains("name?")).await?;
    terminal.type_in("world\n").await?;
    terminal.read_until(TIMEOUT, |text, _| text.contains("hello world")).await?;
    terminal.type_in("\x03").await?;
    let (text, exit) = terminal.read_until(TIMEOUT, |_, exit| exit.is_some()).await?;
    ensure!(exit == Some(255) && text.contains("Error: signal: interrupt"), "{exit:?}: {text}");
    ensure!(cluster.client(0).range(prefix("door/")).await?.count == 0, "the lock is still held");
    Ok(Verdict::Passed)
}

async fn command_ends_with_its_holder(ctx: TestContext) -> Result<Verdict> {
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let (ctl, client) = (Ctl::instarctl()?.of(&cluster.members[0]), cluster.client(0));
    let script = "trap 'echo reloaded' HUP; (setsid cat <&3 &); echo $ETCD_LOCK_KEY; \
                  cat <&3 & wait; wait";
    // The shell dies of the signal, and its children must not outlive the lock.
    let mut holder = Holder::start(&ctl, "lock a --ttl=900", Some(script)).await?;
    holder.signal(Signal::SIGHUP)?;
    ensure!(next_lines(&mut holder.stdout, 1).await? == ["reloaded"]);
    holder.signal(Signal::SIGTERM)?;
    let output = holder.exit().await?;
    ensure!(output.stderr == "Error: signal: terminated\n", "{output:?}");
    ensure!(client.range(prefix("a/")).await?.count == 0, "the lock is still held");

    let holder = Holder::start(&ctl, "lock b --ttl=900", Some(script)).await?;
    holder.signal(Signal::SIGKILL)?;
    holder.exit().await?;
    ensure!(client.range(prefix("b/")).await?.count == 1, "the lock has ended first");

    let holder = Holder::start(&ctl, "lock c --ttl=900", Some(script)).await?;
    let guard = children(holder.child.id().context("instarctl has exited")?)?[0];
    kill(Pid::from_raw(guard.try_into()?), Signal::SIGKILL)?;
    ensure!(holder.exit().await?.code == Some(LOCK_LOST));
    Ok(Verdict::Passed)
}

async fn waiter_outlasts_an_outage_and_a_compaction(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let (ctl, client) = (Ctl::instarctl()?.of(&cluster.members[0]), cluster.client(0));
    let holder = Holder::start(&ctl, "lock door --ttl=900", None).await?;
    let queue_has = async |count| {
        until("the queue changes", async || Ok(client.range(prefix("door/")).await?.count == count))
            .await
    };
    let waiters = [2, 900].map(|ttl| ctl.spawn(&format!("lock door --ttl={ttl} -- echo ran")));
    let waiters = waiters.into_iter().collect::<Result<Vec<_>>>()?;
    queue_has(3).await?;
    let signal_waiters = |signal| {
        waiters.iter().try_for_each(|waiter| {
            let id = waiter.id().context("a waiter has exited")?;
            anyhow::Ok(kill(Pid::from_raw(id.try_into()?), signal)?)
        })
    };
    // One waiter loses its lease, and the other the revision of its watch.
    signal_waiters(Signal::SIGSTOP)?;
    queue_has(2).await?;
    cluster.members[0].kill();
    cluster.members[0].start().await?;
    ctl.succeeds("put other value").await?;
    let revision = &ctl.json("put other value -w json").await?["header"]["revision"];
    ctl.succeeds(&format!("compact {revision} --physical")).await?;
    signal_waiters(Signal::SIGCONT)?;
    queue_has(3).await?;
    holder.signal(Signal::SIGINT)?;
    for waiter in waiters {
        let output = tokio::time::timeout(TIMEOUT, waiter.wait_with_output()).await??;
        ensure!(output.status.success() && output.stdout == b"ran\n", "{output:?}");
    }
    Ok(Verdict::Passed)
}

async fn job_runs_once_within_its_minimum_time(ctx: TestContext) -> Result<Verdict> {
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let (ctl, client) = (Ctl::instarctl()?.of(&cluster.members[0]), cluster.client(0));
    let job = || ctl.run("lock job --wait=0s --hold-at-least=1h -- echo ran");
    let outputs = futures_util::future::try_join_all([job(), job(), job()]).await?;
    let mut results = Vec::from_iter(outputs.iter().map(|it| (it.code, &*it.stdout)));
    results.sort_unstable();
    ensure!(
        results == [(Some(0), "ran\n"), (Some(LOCK_HELD), ""), (Some(LOCK_HELD), "")],
        "{outputs:?}"
    );
    let late = ctl.run("lock job --wait=200ms -- echo ran").await?;
    ensure!(late.code == Some(LOCK_HELD) && late.stdout.is_empty(), "{late:?}");
    let held = client.range(prefix("job/")).await?.kvs;
    ensure!(held.len() == 1 && client.time_to_live(held[0].lease).await?.ttl > 3_000, "{held:?}");
    Ok(Verdict::Passed)
}
