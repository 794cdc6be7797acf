//! Archives that have lost objects: by damage, or by their retention.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::needs_instar;
use tests::wait::{eventually, until};

use super::support::{Archive, files};

/// The first object in `log` or `base` that ends at a revision.
pub fn find(archive: &Archive, directory: &str, revision: i64) -> Result<PathBuf> {
    let is_wanted = |file: &PathBuf| {
        file.parent().is_some_and(|it| it.ends_with(directory))
            && name(file).ends_with(".lz4")
            && name(file).split('-').nth(1) == Some(&revision.to_string())
    };
    files(&archive.path())?.into_iter().find(is_wanted).context("no such object")
}

fn name(file: &Path) -> String {
    file.file_name().unwrap_or_default().display().to_string()
}

pub async fn damaged_objects_are_named(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let archive = Archive::new(&ctx)?;
    let (ctl, export) = (&archive.ctl, archive.words("export", &["export.db"]));
    ctl.fails(&archive.words("status", &[]), "has no objects").await?;
    let mut cluster = archive.unencrypted(1).start().await?;
    archive.wait_for(1).await?;
    for key in ["2", "3", "4"] {
        archive.put(&cluster.client(0), key, "value").await?;
    }
    cluster.members[0].terminate().await?;

    for revision in [3, 4] {
        let file = find(&archive, "log", revision)?;
        let (whole, last) = (fs::read(&file)?, format!("revision {} at", revision - 1));
        let mut altered = whole.clone();
        altered[whole.len() / 2] ^= 1;
        let other = fs::read(find(&archive, "log", 2)?)?;
        for (bytes, error) in [
            (&whole[..whole.len() - 8], "is truncated"),
            (&[], "is truncated"),
            (&altered, "is damaged"),
            (&other, "is damaged"),
        ] {
            fs::write(&file, bytes)?;
            let stderr = ctl.fails(&export, &format!("{} {error}", name(&file))).await?.stderr;
            ensure!(stderr.contains(&format!("can be restored is {last}")), "{stderr}");
        }
        let stdout = ctl.fails(&archive.words("verify", &[]), &last).await?.stdout;
        ensure!(stdout.contains(&name(&file)), "{stdout}");
        archive.export(&[&format!("--to-rev={}", revision - 1)]).await?;
        fs::write(&file, [])?;
        ctl.fails(&archive.words("verify", &[]), &last).await?;
        let stdout = ctl.succeeds(&archive.words("status", &[])).await?;
        ensure!(stdout.contains(&format!("Missing after {last}")), "{stdout}");
        fs::write(&file, whole)?;
    }
    fs::remove_file(find(&archive, "log", 3)?)?;
    ctl.fails(&export, "/log lacks the segment with the entries").await?;
    ctl.fails(&archive.words("verify", &[]), "before the damage is revision 2 at").await?;
    ensure!(
        ctl.succeeds(&archive.words("status", &[])).await?.contains("Missing after revision 2")
    );
    let stdout = ctl.succeeds(&archive.words("verify", &["--to-rev=2"])).await?;
    ensure!(stdout.contains(" 1 to 2 "), "{stdout}");
    ctl.fails(&archive.words("verify", &["--from-rev=4"]), "the archive is incomplete").await?;
    ctl.fails(&archive.words("verify", &["--from-rev=5"]), "no point in that range").await?;
    while let Ok(base) = find(&archive, "base", 1) {
        fs::remove_file(base)?;
    }
    ctl.fails(&export, "/base lacks a base snapshot").await?;
    let is_left = |entry: fs::DirEntry| name(&entry.path()).starts_with("instar-archive-");
    ensure!(!fs::read_dir(&ctx.directory)?.flatten().any(is_left), "a work directory is left");
    Ok(Verdict::Passed)
}

pub async fn retention_keeps_the_latest_points(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let archive = Archive::new(&ctx)?;
    let spec = archive.unencrypted(1).flag("archive-base-interval", "300ms");
    let mut cluster = spec.flag("archive-retention", "1s").start().await?;
    let (client, mut last) = (cluster.client(0), 0);
    archive.wait_for(1).await?;
    until("old objects expire", async || {
        last = archive.put(&client, "key", "value").await?;
        Ok(archive.wait_for(last).await?[0]["start"]["revision"].as_i64() > Some(3))
    })
    .await?;
    // An idle cluster keeps its last bases, however old they are.
    until("all but the last bases expire", async || {
        let bases = archive.wait_for(last).await?[0]["bases"].as_u64().context("no bases")?;
        ensure!(bases >= 3, "only {bases} bases are left");
        Ok(bases <= 4)
    })
    .await?;
    archive.check_export(&client, last, &["--to-time=0s ago"]).await?;
    let expired = archive.words("export", &["export.db", "--to-rev=2"]);
    archive.ctl.fails(&expired, "the archive begins after it").await?;

    // An older base takes the place of a damaged one.
    let member = &mut cluster.members[0];
    member.terminate().await?;
    member.flags.push("--archive-retention=0".to_owned());
    member.start().await?;
    let next = archive.put(&client, "key", "next").await?;
    let base = eventually("a base has the write", async || find(&archive, "base", next)).await?;
    fs::write(base, "damaged")?;
    archive.check_export(&client, next, &[]).await?;
    archive.ctl.fails(&archive.words("verify", &[]), "the archive is damaged").await?;
    Ok(Verdict::Passed)
}
