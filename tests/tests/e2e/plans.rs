//! What `undo` and `import` share: a plan is written whole or not at all. And `diff`.

use std::fs;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use proto::instar::v1::plans_client::PlansClient;
use tests::case::{Case, TestContext, Verdict};
use tests::client::Client;
use tests::cluster::{Cluster, ClusterSpec, Program};
use tests::ctl::Ctl;
use tests::wait::until;
use tests::{needs_etcd, needs_instar};
use tonic::transport::Channel;

use crate::key_files::{count, lines};
use crate::migration::process::Migration;
use crate::plans;
use crate::recovery::moments::moment;
use crate::recovery::support::{revision, values};
use crate::restore::restored;

pub const CASES: &[Case] = &tests::cases![
    plans::plan_takes_one_revision_or_says_that_it_does_not: main,
    plans::modules_judge_a_long_plan_and_its_dry_run_alike: slow,
    plans::dry_run_near_the_quota_raises_no_alarm,
    plans::printed_command_has_the_revision_of_a_time,
    plans::diff_shows_what_prune_changes,
    plans::standby_follows_both_sizes: long,
];

fn spec(ctx: &TestContext, program: Program) -> ClusterSpec {
    ClusterSpec::new(program, 1, &ctx.directory.join(format!("{program:?}")))
}

async fn start(ctx: &TestContext, spec: ClusterSpec) -> Result<(Cluster, Client, Ctl)> {
    let cluster = spec.start().await?;
    let ctl = Ctl::instarctl()?.of(&cluster.members[0]).with_long_timeouts();
    let client = cluster.client(0);
    Ok((cluster, client, ctl.in_directory(&ctx.directory)))
}

async fn current(client: &Client) -> Result<i64> {
    Ok(revision(client.get("any").await?.header))
}

pub async fn plan_takes_one_revision_or_says_that_it_does_not(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let (cluster, client, ctl) = start(&ctx, spec(&ctx, ctx.subject)).await?;
    ctl.with_input(&lines("/a/", 20_000, 1)).succeeds("import -").await?;
    ensure!(current(&client).await? == 2);
    ctl.succeeds("undo --rev 2 --yes").await?;
    ensure!(current(&client).await? == 3 && count(&client, "/a/").await? == 0);

    let large = ctl.with_input(&lines("/b/", 4_000, 1_000));
    let planned = large.succeeds("import - --dry-run").await?;
    ensure!(planned.contains("not atomic: clients see its 3 transactions"), "{planned:.300}");
    large.succeeds("import - --atomic").await?;
    ensure!(current(&client).await? == 4 && count(&client, "/b/").await? == 4_000);
    ctl.with_input(&lines("/c/", 50_001, 20))
        .fails("import - --atomic", "at most 50000 keys")
        .await?;

    let range = pb::RangeRequest { key: "a".into(), range_end: "z".into(), ..Default::default() };
    let read = pb::RequestOp { request: Some(pb::request_op::Request::RequestRange(range)) };
    let mut service = PlansClient::new(
        Channel::from_shared(format!("http://{}", cluster.members[0].address))?.connect_lazy(),
    );
    let refused = service.apply(pb::TxnRequest { success: vec![read], ..Default::default() }).await;
    ensure!(refused.is_err_and(|status| status.message().contains("a plan only")));
    Ok(Verdict::Passed)
}

pub async fn modules_judge_a_long_plan_and_its_dry_run_alike(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let (_cluster, client, ctl) = start(&ctx, spec(&ctx, ctx.subject)).await?;
    fs::write(ctx.directory.join("quota.yaml"), "quotas: [{prefix: /a/, max_keys: 2400}]")?;
    ctl.succeeds("module install quota --grant=/a/ --config=quota.yaml").await?;
    let before = current(&client).await?;
    for flag in ["--dry-run", "--yes", "--max-txn-ops=700"] {
        let import = ctl.with_input(&lines("/a/", 2_500, 1));
        import.fails(&format!("import - {flag}"), "line 2401: /a/02400: quota: ").await?;
    }
    ensure!(current(&client).await? == before, "something was written");
    ctl.with_input(&lines("/a/", 2_400, 1)).succeeds("import -").await?;
    ensure!(current(&client).await? == before + 1 && count(&client, "/a/").await? == 2_400);
    ensure!(client.put("/a/more", "").await.is_err(), "the module has not counted the keys");
    client.delete("/a/00000", "").await?;
    client.put("/a/more", "").await?;
    Ok(Verdict::Passed)
}

pub async fn dry_run_near_the_quota_raises_no_alarm(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    for program in [Program::Instar, Program::Etcd] {
        let (_cluster, client, ctl) =
            start(&ctx, spec(&ctx, program).flag("quota-backend-bytes", 1_000_000)).await?;
        for flag in ["--dry-run", "--yes"] {
            let refused = ctl
                .with_input(&lines("/a/", 1, 1_100_000))
                .run(&format!("import - {flag}"))
                .await?;
            ensure!(
                refused.code == Some(1) && refused.stderr.contains("quota"),
                "{program:?}: {refused:?}"
            );
        }
        ensure!(client.alarms().await?.is_empty() && current(&client).await? == 1, "{program:?}");
    }
    Ok(Verdict::Passed)
}

pub async fn printed_command_has_the_revision_of_a_time(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let (_cluster, client, ctl) = start(&ctx, spec(&ctx, ctx.subject)).await?;
    // The printed command runs with the same variables, so it must not repeat them as flags.
    let with_variable = |ctl: Ctl| ctl.env("ETCDCTL_KEEPALIVE_TIME", "30s");
    let ctl = with_variable(ctl);
    ctl.with_input(&lines("/a b/", 300, 1)).succeeds("import -").await?;
    let before = values(&client, "/a b/", 0).await?;
    let time = instar_archive::format_time(moment().await);
    client.delete("/a b/", "/a b0").await?;
    let undo =
        ["undo", "--prefix=/a b/", "--to-time", &time, "--max-txn-ops=100", "--dry-run", "--yes"];
    let shown = ctl.succeeds(&undo).await?;
    let command = shown
        .lines()
        .find_map(|line| line.split_once("by running: instarctl "))
        .context(shown.clone())?
        .1;
    ensure!(command.contains("--to-rev=2") && !command.contains("--to-time"), "{command}");
    let script =
        format!("{} {command}", Program::Instar.binary()?.with_file_name("instarctl").display());
    with_variable(Ctl::new("bash")).succeeds(&["-c", &script]).await?;
    ensure!(values(&client, "/a b/", 0).await? == before, "{command}");
    Ok(Verdict::Passed)
}

pub async fn diff_shows_what_prune_changes(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let (_ours, client, ctl) = start(&ctx, spec(&ctx, Program::Instar)).await?;
    let (theirs, etcd, at_etcd) = start(&ctx, spec(&ctx, Program::Etcd)).await?;
    for (key, value) in [
        ("/a/gone", "1"),
        ("/a/same", "s"),
        ("/a/text", "one\ntwo\n"),
        ("/b/new", "\u{1b}"),
        ("/b/same", "s"),
        ("/b/text", "one\n2\n"),
    ] {
        client.put(key, value).await?;
    }
    let differs = async |arguments: &str| {
        let output = ctl.run(&format!("diff {arguments}")).await?;
        ensure!(output.code == Some(1) && output.stderr.is_empty(), "{output:?}");
        Ok(output.stdout)
    };
    let expected = "--- /a/\n+++ /b/\nremoved gone\n  - 1\nadded   new\n  + \\x1b\nchanged text\n    one\n  - two\n  + 2\n";
    let text = differs("/a/ /b/").await?;
    ensure!(text == expected, "{text}");
    ensure!(
        differs("/a/ /b/ -w json")
            .await?
            .starts_with("{\"change\":\"removed\",\"key\":\"gone\",\"old\":\"1\"}\n")
    );
    for trouble in ["/a/ /b", "/a/", "none.jsonl", "/a/ --rev 99", "/a/ /b/ --unknown"] {
        ensure!(ctl.run(&format!("diff {trouble}")).await?.code == Some(2), "{trouble}");
    }

    ctl.succeeds("export /a/ a.jsonl").await?;
    client.grant(1, 3_600).await?;
    let before = revision(client.put_leased("/b/lock", 1).await?.header);
    let prune = "import a.jsonl --dest-prefix /b/ --prune";
    ensure!(ctl.fails(prune, "pass --yes").await?.stdout.contains("delete    /b/new\n"));
    ctl.with_input("y\n").succeeds(prune).await?;
    ensure!(current(&client).await? == before + 1);
    ensure!(
        differs("a.jsonl /b/")
            .await?
            .lines()
            .filter(|line| line.starts_with("added"))
            .eq(["added   lock"])
    );
    ensure!(ctl.succeeds("diff a.jsonl /b/ --skip-leased").await?.is_empty());
    ensure!(differs(&format!("/b/ --rev {before}")).await?.contains("removed new"));

    let other = format!("/a/ --dest-endpoints {}", theirs.members[0].address);
    etcd.put("/a/theirs", "").await?;
    ensure!(differs(&other).await?.contains("added   theirs"));
    at_etcd.succeeds("import a.jsonl --prune --yes --atomic").await?;
    ctl.succeeds(&format!("diff {other}")).await?;
    at_etcd
        .with_input(&lines("/c/", 129, 1))
        .fails("import - --atomic", "one ordinary transaction")
        .await?;
    Ok(Verdict::Passed)
}

/// etcd repeats a plan of the usual size under its default limits, and says which limit a larger one exceeds.
pub async fn standby_follows_both_sizes(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let (_old, client, ctl) = start(&ctx, spec(&ctx, Program::Instar)).await?;
    client.put("first", "").await?;
    let backup = ctx.directory.join("backup.db");
    ctl.save(&backup).await?;
    let mut new = restored(Program::Etcd, 1, &ctx.directory.join("new"), &backup, &[]).await?;
    let migrate = ctl.flags(&["migrate", &new.members[0].address]);
    let mut migration = Migration::start(&migrate)?;
    migration.expect_line("To switch over").await?;
    ctl.with_input(&lines("/a/", 10_000, 125)).succeeds("import -").await?;
    ensure!(current(&client).await? == 3, "the plan took several revisions");
    let standby = new.client(0);
    until("the standby has the plan", async || Ok(current(&standby).await? == 3)).await?;

    ctl.with_input(&lines("/b/", 4_000, 1_000)).succeeds("import - --atomic").await?;
    migration.expect_log("--max-request-bytes").await?;
    new.members[0].terminate().await?;
    new.members[0].flags.push("--max-request-bytes=40000000".into());
    new.members[0].start().await?;
    let standby = new.client(0);
    until("the standby has the large plan", async || Ok(count(&standby, "/b/").await? == 4_000))
        .await?;
    Ok(Verdict::Passed)
}
