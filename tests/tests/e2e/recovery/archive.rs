//! The archive of a running cluster, and what is restored from it.

use std::fs;

use anyhow::{Context, Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::cluster::instarctl;
use tests::ctl::{Ctl, text};
use tests::load::Ledger;
use tests::wait::{eventually, until};
use tests::{needs_etcd, needs_instar};

use super::support::{Archive, files, revision};
use crate::backups::components;
use crate::backups::fixture::{self, Contents};
use crate::metrics::metric;

/// The only base is that of the empty store, so everything else comes from the log.
pub async fn export_replays_machines_modules_and_users(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    needs_instar!(ctx);
    let archive = Archive::new(&ctx)?;
    let ctl = &archive.ctl;
    let mut keys = Vec::new();
    for name in ["first", "second", "other"] {
        keys.push(ctl.trimmed(&["archive", "keygen", name]).await?);
    }
    ctl.fails("archive keygen first", "exists").await?;
    let spec = archive.cluster(1).flag("archive-recipient", keys[..2].join(","));
    let mut cluster = spec.flag("bcrypt-cost", 4).start().await?;
    archive.wait_for(1).await?;
    let populated = fixture::populate(&mut cluster, &instarctl()?, components(&ctx)?).await?;
    // A stopping member uploads its last writes.
    cluster.client(0).put("last", "a secret value").await?;
    let expected = Contents::of(&cluster.members[0]).await?;
    cluster.members[0].terminate().await?;
    for file in files(&archive.path())? {
        ensure!(!fs::read(&file)?.windows(8).any(|it| it == b"a secret"), "{file:?} is readable");
    }

    ctl.fails(&archive.words("export", &["export.db"]), "is encrypted; give").await?;
    ctl.fails(&archive.words("verify", &["--identity=other"]), "cannot be decrypted").await?;
    ensure!(!archive.exported().exists(), "a failed export has left a file");
    ctl.succeeds(&archive.words("verify", &["--identity=other", "--identity=first"])).await?;
    archive.export(&["--identity=second"]).await?;
    let status = ["snapshot", "status", &text(&archive.exported()), "-w", "json"];
    ensure!(Ctl::etcdutl()?.json(&status).await?["revision"] == expected.keys.revision);
    let mut restored = archive.restore("restored").await?;
    fixture::log_in(&mut restored).await?;
    expected.must_be_in(&restored).await?;
    fixture::must_behave(&restored.members[0], populated).await?;
    Ok(Verdict::Passed)
}

/// Logs are short, so a new leader has the entries only because it has kept them for the archive.
pub async fn leader_changes_leave_no_hole(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let archive = Archive::new(&ctx)?;
    let spec =
        archive.unencrypted(3).flag("snapshot-count", 100).flag("snapshot-catchup-entries", 1);
    let mut cluster = spec.flag("archive-base-interval", "1s").start().await?;
    archive.wait_for(1).await?;
    let ledger = Ledger::start("ledger", &cluster.addresses(), 8);
    for _ in 0..2 {
        ledger.wait_progress(1_500).await?;
        let leader = cluster.leader().await?;
        cluster.members[leader].kill();
        ledger.wait_progress(100).await?;
        cluster.members[leader].start().await?;
    }
    let client = cluster.client(0);
    ledger.stop_and_audit(&client).await?;
    let before = archive.put(&client, "before", "").await?;
    let time = archive.export(&[]).await?["point"]["time_ms"].as_u64().context("no time")?;
    let last = archive.put(&client, "after", "").await?;

    let verified = archive.ctl.json(&archive.words("verify", &["-w", "json"])).await?;
    let ranges = verified["ranges"].as_array().context("no ranges")?;
    // A deposed leader may have started a chain of its own.
    let is_whole =
        |it: &serde_json::Value| it["start"]["revision"] == 1 && it["end"]["revision"] == last;
    ensure!(ranges.iter().any(is_whole), "{verified}");
    let random = 2 + (ctx.seed % before.unsigned_abs()) as i64;
    archive.check_export(&client, random, &[&format!("--to-rev={random}")]).await?;
    let time = format!("--to-time={}", instar_archive::format_time(time));
    archive.check_export(&client, before, &[&time]).await?;
    restored_cluster_keeps_its_ancestor(&archive, cluster, before, last).await?;
    Ok(Verdict::Passed)
}

/// The new cluster has the old one's ID and archive, and continues from an earlier log index.
async fn restored_cluster_keeps_its_ancestor(
    archive: &Archive,
    mut cluster: tests::cluster::Cluster,
    exported: i64,
    last: i64,
) -> Result<()> {
    let ancestor =
        archive.wait_for(last).await?[0]["cluster"].as_str().context("no name")?.to_owned();
    cluster.kill_all();
    let old_files = files(&archive.path().join(&ancestor))?;
    for member in &mut cluster.members {
        let key = crate::state_file::token_key(member)?;
        for file in &old_files {
            ensure!(
                !fs::read(file)?.windows(key.len()).any(|it| it == key),
                "{file:?} has the key"
            );
        }
        fs::remove_dir_all(&member.data_directory)?;
        fs::create_dir_all(member.data_directory.join("lost+found"))?;
        member.flags.push("--archive-retention=1ms".to_owned());
    }
    archive.ctl.restore(&cluster, &archive.exported(), &[]).await?;
    cluster.start_all().await?;
    let client = cluster.client(0);
    ensure!(revision(client.put("other", "").await?.header) > exported + 1);
    let newest = archive.put(&client, "newest", "").await?;
    let asked =
        archive.export(&[]).await.err().context("a history was chosen without --cluster")?;
    ensure!(format!("{asked:#}").contains("several matching histories"), "{asked:#}");
    archive.check_export(&client, newest, &[&archive.choose(1).await?]).await?;
    ensure!(files(&archive.path().join(&ancestor))? == old_files, "the ancestor's objects changed");
    let flags = [format!("--to-rev={last}"), format!("--cluster={ancestor}")];
    ensure!(archive.export(&[&flags[0], &flags[1]]).await?["cluster"] == ancestor.as_str());
    Ok(())
}

pub async fn outage_blocks_nothing_and_a_gap_is_reported(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let archive = Archive::new(&ctx)?;
    let spec =
        archive.unencrypted(1).flag("snapshot-count", 100).flag("snapshot-catchup-entries", 1);
    let mut cluster = spec.start().await?;
    let (client, address) = (cluster.client(0), cluster.members[0].address.clone());
    let ctl = archive.ctl.of(&cluster.members[0]);
    archive.wait_for(1).await?;
    eventually("doctor is content", async || ctl.doctor_says("ok    the archive at file://").await)
        .await?;

    // The member is paused, so that it cannot create the directory in between.
    let (cluster_directory, away) = (only_cluster(&archive)?, ctx.directory.join("away"));
    cluster.members[0].pause()?;
    fs::rename(&cluster_directory, &away)?;
    fs::write(&cluster_directory, "")?;
    cluster.members[0].resume()?;
    client.put_concurrently("during/", 30, 100).await?;
    let lag = async || metric(&address, "instar_archive_lag_seconds").await;
    until("the lag shows", async || Ok(lag().await? >= 1.0)).await?;
    ctl.doctor_says(" s: cannot access the archive").await?;
    cluster.members[0].pause()?;
    fs::remove_file(&cluster_directory)?;
    fs::rename(&away, &cluster_directory)?;
    cluster.members[0].resume()?;
    let before_gap = archive.put(&client, "before the gap", "").await?;
    ensure!(archive.wait_for(before_gap).await?.len() == 1, "the outage has left a gap");
    until("the lag is gone", async || Ok(lag().await? == 0.0)).await?;

    let member = &mut cluster.members[0];
    member.terminate().await?;
    let flags = member.flags.clone();
    member.flags.retain(|flag| !flag.starts_with("--archive"));
    member.start().await?;
    client.put_concurrently("not archived/", 30, 100).await?;
    let first_index = async || metric(&address, "instar_log_first_index").await;
    until("the log is purged", async || Ok(first_index().await? > before_gap as f64 + 500.0))
        .await?;
    member.terminate().await?;
    member.flags = flags;
    member.start().await?;
    member.wait_logged("archived a base snapshot").await?;
    let last = archive.put(&client, "after the gap", "").await?;
    ensure!(metric(&address, "instar_archive_gaps_total").await? == 1.0);
    ctl.doctor_says(&format!("has a gap: it lacks the log between revision {before_gap} ")).await?;
    let status = ctl.succeeds(&archive.words("status", &[])).await?;
    ensure!(status.contains(&format!("Gap between revision {before_gap} ")), "{status}");
    let in_gap = archive.words("export", &["export.db", &format!("--to-rev={}", before_gap + 1)]);
    ctl.fails(&in_gap, &format!("can be restored is revision {before_gap} ")).await?;
    ctl.succeeds(&archive.words("verify", &[])).await?;
    archive.check_export(&client, last, &[]).await?;
    Ok(Verdict::Passed)
}

fn only_cluster(archive: &Archive) -> Result<std::path::PathBuf> {
    Ok(fs::read_dir(archive.path())?.next().context("no cluster")??.path())
}

/// The survivor lacks archived entries, and writes others at their indices.
pub async fn forced_new_cluster_starts_another_history(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let archive = Archive::new(&ctx)?;
    let mut cluster = archive.unencrypted(3).start().await?;
    archive.wait_for(1).await?;
    let leader = cluster.leader().await?;
    let (survivor, client) = ((leader + 1) % 3, cluster.client(leader));
    let common = archive.put(&client, "common", "").await?;
    cluster.wait_equal().await?;
    cluster.members[survivor].terminate().await?;
    archive.put(&client, "lost", "").await?;
    cluster.kill_all();

    let member = &mut cluster.members[survivor];
    member.flags.push("--force-new-cluster".to_owned());
    member.start().await?;
    member.wait_logged("archived a base snapshot").await?;
    let client = member.client();
    let kept = revision(client.put("kept", "").await?.header);
    archive.put(&client, "later", "").await?;
    archive.ctl.succeeds(&archive.words("verify", &[])).await?;
    archive.ctl.fails(&archive.words("export", &["export.db"]), "--cluster").await?;
    ensure!(kept > common + 1, "the new history has reused revision {kept}");
    archive.check_export(&client, kept, &[&format!("--to-rev={kept}")]).await?;
    Ok(Verdict::Passed)
}
