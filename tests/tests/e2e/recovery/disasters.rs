//! Archives that several clusters have written to: after a loss, a restore, or a rehearsal.

use std::fs;

use anyhow::{Context, Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, ClusterSpec, Program};
use tests::ctl::{Ctl, text};
use tests::needs_instar;

use super::support::{Archive, revision, values};

/// Replaces the cluster by an export, with the flags that `export` prints.
async fn replace(archive: &Archive, cluster: &mut Cluster, flags: &[&str]) -> Result<()> {
    cluster.kill_all();
    fs::remove_dir_all(&cluster.members[0].data_directory)?;
    let bump = format!("--bump-revision={}", archive.export(flags).await?["bump_revision"]);
    archive.ctl.restore(cluster, &archive.exported(), &[&bump, "--mark-compacted"]).await?;
    cluster.start_all().await
}

pub async fn empty_successor_and_second_restore_lose_nothing(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let archive = Archive::new(&ctx)?;
    let mut cluster = archive.unencrypted(1).start().await?;
    let (client, ctl) = (cluster.client(0), archive.ctl.of(&cluster.members[0]));
    let original = archive.choose(0).await?;
    fs::write(ctx.directory.join("ttl.yaml"), "rules:\n  - prefix: /sessions/\n    ttl: 2h\n")?;
    ctl.succeeds("module install ttl --grant /sessions/ --config ttl.yaml").await?;
    let early = archive.put(&client, "/sessions/early", "").await?;
    archive.put(&client, "/sessions/late", "").await?;

    cluster.kill_all();
    fs::remove_dir_all(&cluster.members[0].data_directory)?;
    cluster.start_all().await?;
    let empty = archive.choose(1).await?;
    for point in [&[][..], &["--to-time=0s ago"]] {
        let export = archive.words("export", &[&["export.db"], point].concat());
        let error = archive.ctl.fails(&export, "choose one with --cluster").await?.stderr;
        let names = [&original, &empty].map(|flag| flag.trim_start_matches("--cluster="));
        ensure!(names.iter().all(|name| error.contains(name)), "{error}");
    }

    replace(&archive, &mut cluster, &[&original]).await?;
    archive.choose(2).await?;
    let highest = archive.put(&client, "after the first restore", "").await?;
    ensure!(values(&client, "/sessions/", 0).await?.len() == 2, "the bump has fired timers");
    replace(&archive, &mut cluster, &[&original, &format!("--to-rev={early}")]).await?;
    archive.choose(3).await?;
    let next = archive.put(&client, "after the second restore", "").await?;
    ensure!(next > highest, "revision {next} follows {highest}");
    ensure!(values(&client, "/sessions/", 0).await?.len() == 1);

    let status = archive.ctl.succeeds(&archive.words("status", &[])).await?;
    let name = original.trim_start_matches("--cluster=");
    ensure!(status.ends_with(&format!("restored from {name} at revision {early}.\n")), "{status}");
    ensure!(status.matches("no ancestor").count() == 2, "{status}");
    Ok(Verdict::Passed)
}

/// A forced copy has a history of its own. A plain one has the original's, which then leaves its chain.
pub async fn copy_of_a_member_does_not_spoil_the_archive(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let archive = Archive::new(&ctx)?;
    let mut cluster = archive.unencrypted(1).start().await?;
    let (client, ctl) = (cluster.client(0), archive.ctl.of(&cluster.members[0]));
    archive.choose(0).await?;
    for is_forced in [true, false] {
        client.put("common", "").await?;
        ctl.succeeds("archive check").await?;
        let directory = ctx.directory.join(format!("copy-{is_forced}"));
        let spec =
            ClusterSpec::new(Program::Instar, 1, &directory).flag("archive-url", &archive.url);
        let spec = spec.flag("archive-interval", "100ms").flag("archive-unencrypted", true);
        let mut copy = spec.flag("force-new-cluster", is_forced).prepare()?;
        let paths = [&cluster, &copy].map(|it| text(&it.members[0].data_directory));
        fs::create_dir_all(copy.members[0].data_directory.parent().context("no parent")?)?;
        cluster.members[0].pause()?;
        Ctl::new("cp").succeeds(&["-aT", &paths[0], &paths[1]]).await?;
        cluster.members[0].resume()?;
        copy.start_all().await?;
        if is_forced {
            archive.choose(1).await?;
        }
        copy.client(0).put_concurrently("rehearsal/", 2, 10).await?;
        let last = revision(copy.client(0).put("rehearsal", "").await?.header);
        archive.ctl.of(&copy.members[0]).succeeds("archive check").await?;
        copy.members[0].terminate().await?;

        // The original stays behind the copy, whose index therefore says nothing.
        let next = revision(client.put("production", "").await?.header);
        ensure!(
            next < last && ctl.json("archive check -w json").await?["point"]["revision"] == next
        );
        let own = archive.choose(if is_forced { 0 } else { 2 }).await?;
        archive.check_export(&client, next, &[&own]).await?;
        archive.ctl.succeeds(&archive.words("verify", &[])).await?;
        let undo = format!("undo --prefix= --to-rev {next} --from-archive {}", archive.url);
        ensure!(ctl.succeeds(&undo).await?.starts_with("Nothing to undo"));
    }
    archive.ctl.fails(&archive.words("export", &["export.db"]), "--force-new-cluster on").await?;
    ctl.doctor_says("a copy of a member uses the archive").await?;
    Ok(Verdict::Passed)
}
