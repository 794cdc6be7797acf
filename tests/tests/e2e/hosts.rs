//! Hosts that restrict a process, as systemd units and small boards do, and very large ones.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use proto::etcdserverpb::RangeRequest;
use serde_json::json;
use tests::case::{Case, TestContext, Verdict};
use tests::client::put_op;
use tests::cluster::{ClusterSpec, Member};
use tests::condition::Condition;
use tests::ctl::{Ctl, text};
use tests::needs_instar;

use crate::hosts;
use crate::upgrades::version::must_end_equal;

pub const CASES: &[Case] = &tests::cases![
    hosts::member_on_an_unfit_host_stops_at_once,
    hosts::member_with_little_address_space_agrees_with_the_others: slow,
    hosts::many_cpus_cost_little_memory_and_fail_no_request,
    hosts::threads_follow_the_limits_and_the_flag,
];

const SHIPPED_UNIT: &str = include_str!("../../../compose/systemd/instar.service");

/// Makes the member start with the restrictions of the shipped unit, and with `setting`.
fn restrict(member: &mut Member, setting: &str) -> Result<()> {
    let unit = member.log_path.with_extension("service");
    fs::write(&unit, format!("{SHIPPED_UNIT}{setting}\n"))?;
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("hosts/restrict.py");
    let server = std::mem::replace(&mut member.binary, "python3".into());
    member.flags.splice(..0, [&script, &unit, &server].map(|it| text(it)));
    Ok(())
}

pub async fn member_on_an_unfit_host_stops_at_once(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let settings = [
        ("MemoryDenyWriteExecute=yes", "remove MemoryDenyWriteExecute=yes"),
        ("LimitAS=2147483648", "only 2048 MiB of address space"),
    ];
    for (at, (setting, message)) in settings.into_iter().enumerate() {
        let mut cluster =
            ClusterSpec::new(ctx.subject, 1, &ctx.directory.join(at.to_string())).prepare()?;
        let member = &mut cluster.members[0];
        restrict(member, setting)?;
        member.spawn()?;
        ensure!(member.wait_exit(Duration::from_secs(60)).await?.status.code() == Some(1));
        ensure!(member.log().contains(message), "{}", member.log());
        ensure!(!member.data_directory.exists(), "it has touched the data directory");
    }
    Ok(Verdict::Passed)
}

pub async fn member_with_little_address_space_agrees_with_the_others(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = ClusterSpec::new(ctx.subject, 2, &ctx.directory).prepare()?;
    restrict(&mut cluster.members[0], &format!("LimitAS={}", 16_u64 << 30))?;
    restrict(&mut cluster.members[1], "")?;
    cluster.start_all().await?;
    let (ctl, client) =
        (Ctl::instarctl()?.of(&cluster.members[0]).with_long_timeouts(), cluster.client(0));
    client.fill("/keys/", 20, 1_000).await?;
    ensure!(client.delete("/keys/", "/keys0").await?.deleted == 2_000);

    let file = ctx.directory.join("hostile.wasm");
    fs::write(&file, ::modules::HOSTILE_V2)?;
    ctl.succeeds(&["module", "deploy", &text(&file), "--grant=/hostile/", "--memory=16MiB"])
        .await?;
    for (trick, error) in
        [("memory", "--memory"), ("recurse", "out of bounds"), ("write-and-panic", "panicked")]
    {
        let failed = client.call_json("hostile", trick, json!({})).await.err();
        ensure!(
            failed.as_ref().is_some_and(|it| it.message().contains(error)),
            "{trick}: {failed:?}"
        );
    }
    ensure!(client.call_json("hostile", "echo", json!(7)).await? == 7);

    // Only a pool limits a function table by itself.
    let digest = client.put_machine(&hostile::kv("table")).await?.digest;
    client.prepare_machine(&digest).await?;
    client.activate_machine(&digest, None).await?;
    client.txn_of(vec![put_op("provoke", "")]).await?;
    let rollback = client.machines().await?.automatic_rollback();
    ensure!(rollback.is_some());
    must_end_equal(&mut cluster).await.map(|_| Verdict::Passed)
}

pub async fn many_cpus_cost_little_memory_and_fail_no_request(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut idle_bytes = Vec::new();
    for cpus in [8, 384] {
        Condition::Cpus(cpus).enter(&ctx.directory)?;
        let directory = ctx.directory.join(cpus.to_string());
        let cluster = ClusterSpec::new(ctx.subject, 1, &directory).start().await?;
        must_have_threads(&cluster.members[0], cpus.min(16))?;
        idle_bytes.push(cluster.members[0].anonymous_bytes()?);
        cluster.client(0).fill("/keys/", 3, 100).await?;
        let all =
            RangeRequest { key: "/keys/".into(), range_end: "/keys0".into(), ..Default::default() };
        let list = async |_| cluster.client(0).range(all.clone()).await;
        let lists = try_join_all((0..400).map(list)).await?;
        ensure!(lists.iter().all(|list| list.kvs.len() == 300));
    }
    ctx.note(format!("idle anonymous bytes on 8 and 384 CPUs: {idle_bytes:?}"));
    ensure!(idle_bytes[1] <= 2 * idle_bytes[0]);
    Ok(Verdict::Passed)
}

pub async fn threads_follow_the_limits_and_the_flag(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    Condition::Cpus(96).enter(&ctx.directory)?;
    let mut cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).prepare()?;
    let member = &mut cluster.members[0];
    for (flag, value, threads) in
        [("memory-limit-bytes", "268435456", 4), ("client-threads", "999", 32)]
    {
        member.set_flag(flag, value);
        member.start().await?;
        must_have_threads(member, threads)?;
        member.kill();
    }
    Ok(Verdict::Passed)
}

fn must_have_threads(member: &Member, count: u16) -> Result<()> {
    let log = member.log();
    let line = log.lines().find(|line| line.contains("client_threads")).unwrap_or("{}");
    ensure!(serde_json::from_str::<serde_json::Value>(line)?["client_threads"] == count, "{log}");
    Ok(())
}
