//! The quota and the retention of a running cluster, early compaction, and what a production member
//! allows without `--machine-upgrades`.

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use tests::case::{Case, TestContext, Verdict};
use tests::client::Client;
use tests::cluster::ClusterSpec;
use tests::ctl::{Ctl, text};
use tests::needs_instar;
use tests::wait::until;

use crate::live_limits;
use crate::raw::http;

pub const CASES: &[Case] = &tests::cases![
    live_limits::limits_change_during_an_alarm_and_outlast_a_restart,
    live_limits::history_never_stops_writes: slow,
    live_limits::live_data_causes_no_early_compaction,
    live_limits::standard_module_needs_no_uploads,
];

const QUOTA_BYTES: usize = 16 << 20;
const VALUE_BYTES: usize = 64 << 10;
const KEYS_PER_QUOTA: usize = QUOTA_BYTES / VALUE_BYTES;

async fn put(client: &Client, key: &str) -> Result<()> {
    client.put(key, &"v".repeat(VALUE_BYTES)).await?;
    Ok(())
}

async fn is_compacted(ctl: &Ctl) -> Result<bool> {
    Ok(ctl.run("get none --rev=2").await?.stderr.contains("compacted"))
}

async fn limits_change_during_an_alarm_and_outlast_a_restart(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let spec =
        ClusterSpec::new(ctx.subject, 3, &ctx.directory).flag("quota-backend-bytes", 2 << 20);
    let mut cluster = spec.start().await?;
    let (ctl, client) = (Ctl::instarctl()?.of(&cluster.members[0]), cluster.client(1));
    while put(&client, "hot").await.is_ok() {}
    ensure!(
        ctl.succeeds("limits show").await?.contains("from each member's --quota-backend-bytes")
    );
    ctl.fails("limits set --quota 1MiB", "would stop all writes").await?;
    ctl.fails("limits set --quota 8", "at least 1 MiB").await?;
    ctl.succeeds("limits set --quota 16MiB").await?;
    ctl.succeeds("alarm disarm").await?;
    put(&client, "hot").await?;
    ensure!(ctl.succeeds("compaction --keep 1h").await?.contains("nothing was compacted"));
    ensure!(!is_compacted(&ctl).await?);

    cluster.kill_all();
    cluster.start_all().await?;
    put(&cluster.client(2), "hot").await?;
    ctl.doctor_says("(16777216 bytes), set for the cluster").await?;
    ctl.succeeds("limits set --retention 1s").await?;
    until("the retention applies", async || is_compacted(&ctl).await).await?;
    ctl.succeeds("compaction --keep 0s --physical").await?;
    let shown = ctl.succeeds("limits set --quota flags").await?;
    ensure!(shown.contains("(2097152 bytes), from") && shown.contains("1s, set for"), "{shown}");
    Ok(Verdict::Passed)
}

fn early(ctx: &TestContext, members: usize) -> ClusterSpec {
    let spec = ClusterSpec::new(ctx.subject, members, &ctx.directory);
    spec.flag("quota-backend-bytes", QUOTA_BYTES).flag("early-compaction", true)
}

async fn history_never_stops_writes(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = early(&ctx, 3).start().await?;
    for number in 0..KEYS_PER_QUOTA / 2 {
        put(&cluster.client(0), &format!("live/{number}")).await?;
    }
    const WRITERS: usize = 4;
    let write = async |writer: usize| {
        let client = cluster.client(writer % 3);
        for number in 0..20 * KEYS_PER_QUOTA / WRITERS {
            put(&client, &format!("live/{}", number % 100)).await?;
        }
        anyhow::Ok(())
    };
    try_join_all((0..WRITERS).map(write)).await?;
    let has_logged = cluster.members.iter().any(|it| it.log().contains("dropped history before"));
    ensure!(has_logged, "no member has logged a compaction");
    until("the metric shows the live half", async || {
        let metrics = http(&cluster.members[0].address, "GET", "/metrics").await?.body;
        let live = metrics
            .lines()
            .find_map(|line| line.strip_prefix("instar_live_bytes ")?.parse::<usize>().ok());
        Ok(live.is_some_and(|bytes| bytes.abs_diff(QUOTA_BYTES / 2) < QUOTA_BYTES / 20))
    })
    .await?;
    Ok(Verdict::Passed)
}

async fn live_data_causes_no_early_compaction(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = early(&ctx, 1).start().await?;
    let (ctl, client) = (Ctl::instarctl()?.of(&cluster.members[0]), cluster.client(0));
    for number in 0..KEYS_PER_QUOTA * 85 / 100 {
        put(&client, &format!("live/{number}")).await?;
    }
    while put(&client, "live/0").await.is_ok() {}
    ensure!(ctl.succeeds("alarm list").await?.contains("NOSPACE"));
    ensure!(!is_compacted(&ctl).await?, "history was dropped");
    ctl.succeeds("del live/1 --prefix").await?;
    until("the deleted keys are dropped", async || is_compacted(&ctl).await).await?;
    Ok(Verdict::Passed)
}

async fn standard_module_needs_no_uploads(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).prepare()?;
    let member = &mut cluster.members[0];
    member.set_flag(
        "listen-client-urls",
        &format!("http://{}", member.address.replace("127.0.0.1", "0.0.0.0")),
    );
    member.start().await?;
    let ctl = Ctl::instarctl()?.with_long_timeouts().of(member);
    for command in [
        "install counter --as visits --grant /a/",
        "install counter --as visits --grant /b/",
        "configure visits --mount /rpc/",
        "disable visits",
        "activate visits",
        "disable visits",
        "remove visits",
    ] {
        ctl.succeeds(&format!("module {command}")).await?;
    }
    let own = ctx.directory.join("own.wasm");
    std::fs::write(&own, modules::PREFIX_QUOTA)?;
    ctl.fails(&["module", "put", &text(&own)], "--machine-upgrades").await?;
    ctl.doctor_says("production: authentication is off").await?;
    Ok(Verdict::Passed)
}
