//! The cluster's own checks of its archive, and `archive check` and `archive base`.

use std::fs;

use anyhow::{Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::needs_instar;
use tests::wait::{eventually, until};

use super::damage::find;
use super::support::{Archive, values};
use crate::metrics::metric;

pub async fn hole_is_reported_and_healed(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let archive = Archive::new(&ctx)?;
    let cluster = archive.unencrypted(3).start().await?;
    let leader = cluster.leader().await?;
    let (client, ctl) =
        (cluster.client(leader), archive.ctl.of(&cluster.members[(leader + 1) % 3]));
    archive.wait_for(1).await?;
    let lost = archive.put(&client, "lost", "").await?;
    let last = archive.put(&client, "last", "").await?;
    while let Ok(segment) = find(&archive, "log", lost) {
        fs::remove_file(segment)?;
    }
    let hole = format!("has lost the segment after revision {} ", lost - 1);
    eventually("doctor reports the hole", async || ctl.doctor_says(&hole).await).await?;
    ensure!(ctl.json("archive check -w json").await?["point"]["revision"] == last);
    let listed = ctl.run(&["history", "", "--from-archive", &archive.url]).await?.stderr;
    ensure!(listed.contains(&format!("changes of the revisions {lost} to {last}")), "{listed}");
    let address = &cluster.members[leader].address;
    let restorable = async || metric(address, "instar_archive_restorable_revision").await;
    until("the metric has it", async || Ok(restorable().await? == last as f64)).await?;

    // Names do not show this damage, so only `check` finds it.
    let damaged = archive.put(&client, "damaged", "").await?;
    fs::write(find(&archive, "log", damaged)?, "damaged")?;
    ctl.fails("archive check", "run `archive base` to upload").await?;
    ensure!(ctl.json("archive base -w json").await?["revision"] == damaged);
    ctl.succeeds("archive check").await?;
    ctl.fails("archive check elsewhere", "is read as the local directory").await?;

    fs::rename(archive.path(), ctx.directory.join("deleted"))?;
    archive.wait_for(damaged).await?;
    archive.check_export(&client, damaged, &[]).await?;
    Ok(Verdict::Passed)
}

pub async fn new_key_restores_at_once_and_encrypts_backups(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let archive = Archive::new(&ctx)?;
    let old = archive.ctl.trimmed("archive keygen old.key").await?;
    let new = archive.ctl.trimmed("archive keygen new.key").await?;
    let mut cluster = archive.cluster(1).flag("archive-recipient", old).start().await?;
    let (client, ctl) = (cluster.client(0), archive.ctl.of(&cluster.members[0]));
    archive.put(&client, "/app/old", "a secret value").await?;
    let member = &mut cluster.members[0];
    member.terminate().await?;
    member.flags.push(format!("--archive-recipient={new}"));
    member.start().await?;
    let last = archive.put(&client, "/app/new", "").await?;
    let ready = format!("has revision {last} ready to restore");
    eventually("doctor is content", async || ctl.doctor_says(&ready).await).await?;
    archive.check_export(&client, last, &["--identity=new.key"]).await?;
    ctl.fails("archive check --identity=old.key", "cannot be decrypted").await?;
    ctl.succeeds("archive check --identity=new.key").await?;

    let private = fs::read_to_string(ctx.directory.join("new.key"))?;
    ctl.fails(&archive.words("export", &["new.key", "--identity=new.key"]), "is not a backup")
        .await?;
    ctl.fails("snapshot save new.key", "has a private key").await?;
    ensure!(fs::read_to_string(ctx.directory.join("new.key"))? == private);
    let pasted = private.lines().last().unwrap_or_default();
    for words in [["export.db", "--identity", pasted], ["export.db", "--to-rev", pasted]] {
        let error = ctl.fails(&archive.words("export", &words), "Error").await?.stderr;
        ensure!(!error.contains(&pasted[20..]), "the key is echoed");
    }

    ctl.fails(&["snapshot", "save", "export.db", "--recipient="], "is empty").await?;
    ctl.succeeds(&["snapshot", "save", "export.db", "--recipient", &new]).await?;
    let encrypted = fs::read(archive.exported())?;
    ensure!(!encrypted.windows(8).any(|it| it == b"a secret"));
    ctl.fails("snapshot status export.db", "is encrypted; give").await?;
    ctl.fails("snapshot restore export.db --identity old.key", "cannot be decrypted").await?;
    ensure!(
        ctl.json("snapshot status export.db --identity new.key -w json").await?["revision"] == last
    );
    let expected = values(&client, "/app/", 0).await?;
    client.delete("/app/old", "").await?;
    ctl.succeeds("undo --prefix /app/ --from-backup export.db --identity new.key -y").await?;
    ensure!(values(&client, "/app/", 0).await? == expected);

    cluster.kill_all();
    fs::remove_dir_all(&cluster.members[0].data_directory)?;
    fs::write(ctx.directory.join("short.db"), &encrypted[..encrypted.len() - 1])?;
    ctl.fails("snapshot restore short.db --identity new.key", "short.db is ").await?;
    archive.ctl.restore(&cluster, &archive.exported(), &["--identity=new.key"]).await?;
    cluster.start_all().await?;
    ensure!(values(&client, "/app/", 0).await? == expected);
    Ok(Verdict::Passed)
}
