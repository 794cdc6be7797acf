//! `doctor` under each fault that the harness can inject: it fails, and reports the cause once.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use tests::case::{TestContext, Verdict};
use tests::client::within;
use tests::cluster::{Cluster, ClusterSpec, Fault, Flip, Fsync, Program, READY_TIMEOUT, Shape};
use tests::ctl::{Ctl, text};
use tests::wait::{Wait, eventually};
use tests::{needs_etcd, needs_instar};

/// How the problems of the test's own host start, which a busy disk may cause at any time.
const HOST_PROBLEMS: [&str; 5] = ["disk: ", "open files: ", "peer port ", "/", "production: "];
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs `doctor`, checks the format that scripts rely on, and returns the cluster's problems with
/// their advice, and the whole output.
pub async fn problems(ctl: &Ctl) -> Result<(Vec<String>, String)> {
    let output = ctl.run(&["doctor", "--data-dir", &text(&std::env::temp_dir())]).await?;
    let lines = Vec::from_iter(output.stdout.lines());
    let problem = |pair: &[&str]| Some(format!("{}\n{}", pair[0].strip_prefix("MEND  ")?, pair[1]));
    let mut found = Vec::from_iter(lines.windows(2).filter_map(problem));
    let (last, code) = match found.len() {
        0 if lines.iter().any(|it| it.starts_with("skip")) => {
            ("nothing to mend in what was checked".to_owned(), 0)
        }
        0 => ("nothing to mend".to_owned(), 0),
        count => (format!("{count} to mend"), 1),
    };
    ensure!(lines.last() == Some(&&*last) && output.code == Some(code), "{output:?}");
    let hides_a_gap = |line: &&str| line.starts_with("ok") && line.contains("not checked");
    ensure!(!lines.iter().any(hides_a_gap), "{output:?}");
    found.retain(|problem| !HOST_PROBLEMS.iter().any(|start| problem.starts_with(start)));
    ensure!(found.first().is_none_or(|first| output.stdout[6..].starts_with(first)), "{output:?}");
    Ok((found, output.stdout))
}

/// Waits until the only problem has all these parts.
pub async fn names(ctl: &Ctl, parts: &[&str]) -> Result<()> {
    let wait = Wait::new(&format!("doctor reports only {parts:?}")).at_most(READY_TIMEOUT);
    wait.eventually(async || only_problem(ctl, parts).await).await
}

async fn only_problem(ctl: &Ctl, parts: &[&str]) -> Result<()> {
    let (found, output) = problems(ctl).await?;
    ensure!(matches!(&found[..], [it] if parts.iter().all(|part| it.contains(part))), "{output}");
    Ok(())
}

pub async fn finds_nothing(ctl: &Ctl) -> Result<String> {
    let check = async || {
        let (found, output) = problems(ctl).await?;
        ensure!(found.is_empty(), "{output}");
        Ok(output)
    };
    Wait::new("doctor finds nothing").at_most(READY_TIMEOUT).eventually(check).await
}

fn through(cluster: &Cluster, members: &[usize]) -> Result<Ctl> {
    let addresses = Vec::from_iter(members.iter().map(|at| &*cluster.members[*at].address));
    Ok(Ctl::instarctl()?.at(&addresses.join(",")).flags("--command-timeout=2s"))
}

async fn start(ctx: &TestContext) -> Result<Cluster> {
    ClusterSpec::new(Program::Instar, 3, &ctx.directory).with_links().with_disks().start().await
}

pub async fn doctor_names_a_dead_or_frozen_member(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(Program::Instar, 3, &ctx.directory).start().await?;
    let ctl = through(&cluster, &[0])?;
    finds_nothing(&ctl).await?;
    cluster.members[1].pause()?;
    names(&ctl, &["m1 is frozen"]).await?;
    cluster.members[1].kill();
    names(&ctl, &["m1 is unreachable at "]).await?;
    Ok(Verdict::Passed)
}

/// Each fault hits the leader, and is seen through another member, through all, and through itself.
pub async fn doctor_names_each_fault_once(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = start(&ctx).await?;
    let all = through(&cluster, &[0, 1, 2])?;
    for fault in [Fault::Kill, Fault::Pause].into_iter().chain(Fault::PARTITIONS) {
        let (from_outside, from_inside) = match fault {
            Fault::Kill => ("is unreachable at", "is unreachable"),
            Fault::Pause => ("is frozen", "accepts connections, but does not respond"),
            Fault::Isolate | Fault::BlockInbound | Fault::BlockOutbound => {
                ("is running, but", "is cut off from the others, which have a quorum")
            }
        };
        let at = cluster.leader().await?;
        let (other, own) = (through(&cluster, &[(at + 1) % 3])?, through(&cluster, &[at])?);
        cluster.inject_fault(at, fault)?;
        let checks = async {
            names(&other, &[&format!("m{at} {from_outside}")]).await?;
            names(&all, &[&format!("m{at}: "), from_inside]).await?;
            names(&own, &[from_inside]).await
        };
        checks.await.with_context(|| format!("{fault:?}"))?;
        cluster.recover(at, fault).await?;
        finds_nothing(&all).await?;
    }

    let cut = |is_cut| cluster.set_cut(1, 2, is_cut).and(cluster.set_cut(2, 1, is_cut));
    cut(true)?;
    names(&through(&cluster, &[0])?, &["the network is cut between m1 and m2"]).await?;
    cut(false)?;
    cluster.members[1].kill();
    cluster.members[2].pause()?;
    for ctl in [through(&cluster, &[0])?, all] {
        names(&ctl, &["no quorum", "m1 ", "m2 "]).await?;
    }
    Ok(Verdict::Passed)
}

pub async fn doctor_names_slow_and_damaged_parts(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = start(&ctx).await?;
    let leader = cluster.leader().await?;
    let at = (leader + 1) % 3;
    let (ctl, client) = (through(&cluster, &[leader])?, cluster.client(leader));
    // These faults show only under writes, which they may delay.
    let names_under_writes = async |value: &str, parts: &[&str]| {
        let wait = Wait::new(&format!("doctor reports only {parts:?}")).at_most(READY_TIMEOUT);
        let check = async || {
            drop(within(WRITE_TIMEOUT, client.put("key", value)).await);
            only_problem(&ctl, parts).await
        };
        wait.eventually(check).await
    };
    cluster.shape_member(at, Shape { delay: Duration::from_millis(140), ..Shape::default() })?;
    names(&ctl, &[&format!("the network is slow between m{at} and m"), ", m"]).await?;
    cluster.shape_member(at, Shape::throttled(50_000))?;
    names_under_writes(&"v".repeat(500_000), &[&format!("m{at} lags"), "bandwidth"]).await?;
    cluster.shape_all(Shape::default())?;
    finds_nothing(&ctl).await?;

    cluster.members[at].set_fsync(Fsync::Slow(Duration::from_millis(200)))?;
    names_under_writes("v", &[&format!("m{at}: its disk is slow")]).await?;
    cluster.members[at].set_fsync(Fsync::Hung)?;
    names_under_writes("v", &[&format!("m{at}: the disk is stalled")]).await?;
    cluster.members[at].set_fsync(Fsync::Normal)?;
    let has_recovered = async || {
        client.put("key", "v").await?;
        let (found, output) = problems(&ctl).await?;
        ensure!(found.is_empty(), "{output}");
        Ok(())
    };
    Wait::new("the disk recovers").at_most(READY_TIMEOUT).eventually(has_recovered).await?;

    let member_id = client.status().await?.header.context("a header")?.member_id;
    let action = pb::alarm_request::AlarmAction::Activate.into();
    let alarm = pb::AlarmRequest { action, member_id, alarm: pb::AlarmType::Nospace.into() };
    client.maintenance.clone().alarm(alarm).await?;
    let raised = format!("the alarm NOSPACE is raised for m{leader}");
    let (found, output) = problems(&through(&cluster, &[0, 1, 2])?).await?;
    ensure!(found[0].starts_with(&raised) && output.matches("NOSPACE").count() == 1, "{output}");
    let metrics = crate::raw::http(&cluster.members[leader].address, "GET", "/metrics").await?.body;
    ensure!(metrics.contains("instar_alarms{alarm=\"NOSPACE\"} 1\n"), "{metrics}");
    ctl.succeeds("alarm disarm").await?;

    // A member repairs a flipped bit in its state or its log. One in this file makes it exit.
    let member = &mut cluster.members[at];
    member.kill();
    Flip { path: member.data_directory.join("member/identity"), offset: 20, bit: 1 }.apply()?;
    member.spawn()?;
    member.wait_exit(READY_TIMEOUT).await?;
    names(&ctl, &[&format!("m{at} is unreachable"), "its log says why"]).await?;
    Ok(Verdict::Passed)
}

pub async fn doctor_names_a_lost_quorum_despite_a_password(ctx: TestContext) -> Result<Verdict> {
    let spec = ClusterSpec::new(Program::Instar, 3, &ctx.directory).flag("bcrypt-cost", 4);
    let mut cluster = spec.start().await?;
    let client = cluster.client(0);
    client.add_user("root", "secret").await?;
    client.add_user("app", "secret").await?;
    client.auth.clone().auth_enable(pb::AuthEnableRequest {}).await?;
    let ctl = through(&cluster, &[0])?;
    let app = ctl.as_user("app", "secret");
    names(&app, &["need the root role"]).await?;
    let (_, output) = problems(&app).await?;
    ensure!(output.contains("skip  the load: not checked (etcdserver: permission"), "{output}");
    names(&ctl.as_user("root", "wrong"), &["authentication failed", "--user"]).await?;

    cluster.members[1..].iter_mut().for_each(|member| member.kill());
    let root = ctl.as_user("root", "secret");
    names(&root, &["no quorum", "m1 (", "m2 ("]).await?;
    let top = async || root.fails("top --once", "has no leader: without a quorum").await;
    eventually("top names the cause", top).await?;
    Ok(Verdict::Passed)
}

/// etcd does not report its peers, so `doctor` asks them itself.
pub async fn doctor_finds_a_frozen_member_of_etcd(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let mut cluster = ClusterSpec::new(Program::Etcd, 3, &ctx.directory).start().await?;
    let ctl = through(&cluster, &[0])?;
    finds_nothing(&ctl).await?;
    let peer_port = Ctl::instarctl()?.at(&cluster.members[0].peer_url());
    peer_port.fails("get a --command-timeout=1s", "is a peer port").await?;
    cluster.members[1].pause()?;
    let (found, output) = problems(&ctl).await?;
    ensure!(found.first().is_some_and(|first| first.starts_with("m1 is frozen")), "{output}");
    Ok(Verdict::Passed)
}

pub async fn doctor_names_members_with_other_limits(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).prepare()?;
    // These differ from the defaults only in their spelling.
    cluster.members[1].set_flag("auto-compaction-mode", "revision");
    cluster.members[1].set_flag("quota-backend-bytes", "2147483648");
    cluster.members[2].set_flag("auto-compaction-retention", "1h30m");
    cluster.members[2].set_flag("quota-backend-bytes", "500000000");
    cluster.start_all().await?;
    let ctl = Ctl::instarctl()?.of(&cluster.members[0]);
    let odd = &cluster.members[2].name;
    eventually("doctor reports both differences", async || {
        let (found, output) = problems(&ctl).await?;
        let [quota, retention] = &found[..] else { anyhow::bail!("{output}") };
        ensure!(quota.contains(&format!("; 500000000 bytes on {odd}")), "{quota}");
        ensure!(retention.contains(&format!("differs: 90m on {odd} (")), "{retention}");
        for (problem, flag) in [(quota, "--quota-backend-bytes"), (retention, "-retention")] {
            ensure!(problem.matches(" on m").count() == 2 && problem.contains(flag), "{problem}");
        }
        Ok(())
    })
    .await?;
    Ok(Verdict::Passed)
}
