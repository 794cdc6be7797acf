//! Finding a mistake by its time, before and after a compaction.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use instar_archive::{clock, format_time};
use tests::case::{TestContext, Verdict};
use tests::needs_instar;

use super::support::{Archive, revision, values};

/// A time that is after every earlier write, and before every later one.
pub async fn moment() -> u64 {
    tokio::time::sleep(Duration::from_millis(2)).await;
    let time_ms = clock::now_ms();
    tokio::time::sleep(Duration::from_millis(2)).await;
    time_ms
}

pub async fn times_are_found_in_the_cluster_and_in_the_archive(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_instar!(ctx);
    let archive = Archive::new(&ctx)?;
    let mut cluster = archive.unencrypted(1).start().await?;
    let (client, ctl) = (cluster.client(0), archive.ctl.of(&cluster.members[0]));
    archive.wait_for(1).await?;
    let start = format!("--to-time={}", format_time(moment().await));
    client.put_concurrently("/app/", 4, 10).await?;
    ctl.succeeds("archive base").await?;
    client.put("/app/changed", "old").await?;
    let (expected, before) = (values(&client, "/app/", 0).await?, moment().await);
    let mistake = revision(client.delete("/app/", "/app0").await?.header);
    let after = moment().await;
    cluster.members[0].terminate().await?;
    cluster.members[0].start().await?;

    let listed = ctl.json("history /app/ --limit 99 -w json").await?["revisions"].take();
    let time_ms = listed[0]["time_ms"].as_u64().context("no time")?;
    ensure!(listed[0]["revision"] == mistake && (before..after).contains(&time_ms), "{listed}");
    ensure!(ctl.succeeds("history /app/").await?.contains(&format_time(time_ms)));
    let (time, from_archive) = (format_time(before), format!("--from-archive={}", archive.url));
    ctl.fails(&format!("undo --prefix /app/ {start} -y"), "before the cluster's first write")
        .await?;
    ctl.succeeds(&format!("undo --prefix /app/ --to-time={time} -y")).await?;
    ensure!(values(&client, "/app/", 0).await? == expected);

    // The compaction follows at once, so that it is in the same segment as the delete.
    let again = revision(client.delete("/app/", "/app0").await?.header);
    client.compact(revision(client.put("/app/changed", "new").await?.header)).await?;
    archive.put(&client, "last", "").await?;
    ctl.fails(&format!("undo --prefix /app/ --to-time={time} -y"), "--from-archive").await?;
    let history = format!("history /app/ --limit 99 -w json {from_archive}");
    let archived = archive.ctl.json(&format!("{history} --before-rev {}", mistake + 1)).await?;
    ensure!(archived["revisions"] == listed, "{archived}");
    let earlier = archive.ctl.json(&format!("{history} --before-time {time}")).await?;
    ensure!(earlier["revisions"][0] == listed[1], "{earlier}");
    let deletes =
        archive.ctl.json(&format!("{history} --min-deletes 2")).await?["revisions"].take();
    ensure!(deletes[0]["revision"] == again && deletes[1] == listed[0], "{deletes}");

    let printed =
        ctl.succeeds(&format!("undo --rev {again} {from_archive} --skip-conflicts -y")).await?;
    ensure!(printed.contains("skip     /app/changed (it has changed since)"), "{printed}");
    ensure!(values(&client, "/app/", 0).await?.len() == expected.len());
    ctl.succeeds(&format!("undo --prefix /app/ --to-time={time} {from_archive} -y")).await?;
    ensure!(values(&client, "/app/", 0).await? == expected);
    Ok(Verdict::Passed)
}
