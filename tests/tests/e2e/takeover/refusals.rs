//! What a member refuses before the fence: a count of the voters that etcd contradicts, and flags
//! with which it could not start afterwards.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, Member, Program};
use tests::ctl::{Ctl, text};
use tests::etcd::Release;

use super::access::{Certificates, Sessions};
use super::facts::{Facts, populate, wait_published};
use super::{
    BACKUP, TOOK_OVER, doctor_prints, etcd, is_forwarded, must_be_refused, put, replace,
    replace_together, without_etcd,
};
use crate::restore::AS_ROOT;

/// Copies the directory of a running member, which is restarted for that.
async fn save_directory(member: &mut Member) -> Result<PathBuf> {
    member.terminate().await?;
    let copy = member.data_directory.with_extension("saved");
    Ctl::new("cp").succeeds(&["-a", &text(&member.data_directory), &text(&copy)]).await?;
    member.start().await?;
    Ok(copy)
}

fn revert_directory(member: &mut Member, saved: &Path) -> Result<()> {
    member.kill();
    fs::remove_dir_all(&member.data_directory)?;
    Ok(fs::rename(saved, &member.data_directory)?)
}

/// Adds a voter to a cluster with TLS.
async fn grow(cluster: &mut Cluster, certificates: &Certificates) -> Result<()> {
    let at = cluster.add(0, true).await?;
    let (id, first) = (cluster.id(0, at).await?, cluster.client(0));
    let member = &mut cluster.members[at];
    let url = member.peer_url().replace("http://", "https://");
    member.flags.iter_mut().for_each(|flag| *flag = flag.replace("=http://", "=https://"));
    member.target = Some(certificates.target(member, &certificates.client)?);
    member.retry_until_ok(async || first.member_update(id, vec![url.clone()]).await).await?;
    member.start().await?;
    cluster.promote(0, id).await
}

/// The first member's files are from when it was the only voter, as after the rollback of a disk.
/// Only its flags name another member, and only TLS and a user's token give access to etcd.
pub async fn majority_that_etcd_contradicts_is_refused(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without_etcd() {
        return Ok(skipped);
    }
    let certificates = Certificates::new(&ctx.directory)?;
    let spec = etcd(Release::V3_7, 1, &ctx.directory)?.flag("strict-reconfig-check", false);
    let mut cluster = certificates.start(spec).await?;
    populate(&cluster.client(0)).await?;
    let saved = save_directory(&mut cluster.members[0]).await?;
    for _ in 0..2 {
        grow(&mut cluster, &certificates).await?;
    }
    wait_published(&cluster).await?;
    let _sessions = Sessions::enable(&mut cluster).await?;
    let mut members = cluster.client(0).members().await?;
    members.retain(|member| member.name != "m2");

    let [first, second, _] = &mut cluster.members[..] else { unreachable!("three members") };
    let mut flags = certificates.authority.flags(&certificates.client);
    flags.push(AS_ROOT.to_owned());
    let with_files = [flags.clone(), vec![format!("--data-dir={}", saved.display())]].concat();
    doctor_prints(second, &with_files, &["MEND  take-over: etcd contradicts the files in"]).await?;
    revert_directory(first, &saved)?;
    first.set_initial_cluster(&members);
    replace(first)?;
    first.wait_logged("refusing to take over").await?;
    ensure!(is_forwarded(first).await?, "it does not forward");
    put(first, "written", "by etcd").await?;
    doctor_prints(second, &flags, &["MEND  take-over: etcd contradicts m0"]).await?;
    ensure!(!first.data_directory.join("member").join(BACKUP).exists(), "it is fenced");

    let before = Facts::of(second).await?;
    replace(second)?;
    second.wait_logged(TOOK_OVER).await?;
    replace_together(&mut cluster).await?;
    before.must_be_in(&mut cluster).await?;
    Ok(Verdict::Passed)
}

/// A member with files from before the promotions takes the voters for learners, and takes over
/// alone. The other members must not give up their data for that.
pub async fn cluster_that_split_from_etcd_is_not_joined(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without_etcd() {
        return Ok(skipped);
    }
    let spec = etcd(Release::V3_7, 1, &ctx.directory)?.flag("strict-reconfig-check", false);
    let mut cluster = spec.flag("max-learners", 2).start().await?;
    let learners = [cluster.grow(0, true).await?, cluster.grow(0, true).await?];
    let saved = save_directory(&mut cluster.members[0]).await?;
    for at in learners {
        cluster.promote(0, cluster.id(0, at).await?).await?;
    }
    wait_published(&cluster).await?;
    // etcd saves that the promotions are committed only with a later entry.
    for at in learners {
        put(&cluster.members[at], "promoted", "").await?;
    }
    cluster.kill_all();
    revert_directory(&mut cluster.members[0], &saved)?;
    replace(&mut cluster.members[0])?;
    cluster.members[0].wait_logged(TOOK_OVER).await?;

    learners.iter().try_for_each(|&at| cluster.members[at].spawn())?;
    put(&cluster.members[1], "written", "by etcd").await?;
    doctor_prints(&cluster.members[1], &[], &["MEND  take-over: two clusters"]).await?;
    cluster.members[1].kill();
    must_be_refused(&mut cluster.members[1], "took over without a majority").await?;
    Ok(Verdict::Passed)
}

/// etcd ignores these flags once it has data, or accepts them.
pub async fn flags_are_refused_before_the_fence(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without_etcd() {
        return Ok(skipped);
    }
    let mut cluster = etcd(Release::V3_7, 2, &ctx.directory)?.start().await?;
    wait_published(&cluster).await?;
    cluster.kill_all();
    let [first, second] = &mut cluster.members[..] else { unreachable!("two members") };
    let others_url = format!("{}{}", Member::PEER_URL_FLAG, second.peer_url());
    let own = first.flags.clone();
    for (flags, cause) in [
        (["--name=m1", &others_url], "and the flags describe member"),
        (["--name=m1", "--initial-cluster-state=existing"], "is a different member"),
        (["--enable-distributed-tracing", "--distributed-tracing-address=a b"], "trace exporter"),
    ] {
        first.flags = [own.clone(), flags.map(str::to_owned).to_vec()].concat();
        must_be_refused(first, cause).await.with_context(|| flags.join(" "))?;
    }
    Ok(Verdict::Passed)
}

/// etcd serves such a directory. The member that made the backup has no WAL in its own either.
pub async fn backup_in_place_of_the_database_is_refused(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without_etcd() {
        return Ok(skipped);
    }
    let spec = etcd(Release::V3_7, 1, &ctx.directory)?;
    let mut cluster = spec.flag("wal-dir", text(&ctx.directory.join("wal"))).start().await?;
    let member = &mut cluster.members[0];
    put(member, "key", "saved").await?;
    let backup = ctx.directory.join("backup.db");
    Ctl::instarctl()?.of(member).save(&backup).await?;
    member.terminate().await?;
    member.flags.retain(|flag| !flag.starts_with("--wal-dir"));
    must_be_refused(member, "has no WAL files").await?;
    ensure!(member.log().contains("if etcd ran with --wal-dir"), "{}", member.log());

    let snap = member.data_directory.join("member/snap");
    fs::remove_dir_all(&member.data_directory)?;
    fs::create_dir_all(&snap)?;
    fs::copy(&backup, snap.join("db"))?;
    must_be_refused(member, "db is a backup").await?;
    let log = member.log();
    ensure!(log.contains("`instarctl snapshot restore`") && !log.contains("--wal-dir"), "{log}");

    fs::remove_dir_all(&member.data_directory)?;
    Ctl::instarctl()?.restore(&cluster, &backup, &[]).await?;
    cluster.start_all().await?;
    let found = cluster.client(0).get("key").await?.kvs;
    ensure!(found.len() == 1 && found[0].value == "saved", "{found:?}");
    Ok(Verdict::Passed)
}

/// Both directories are bare names in the working directory.
pub async fn relative_directories_are_taken_over(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without_etcd() {
        return Ok(skipped);
    }
    let mut cluster = etcd(Release::V3_7, 1, &ctx.directory)?.prepare()?;
    let member = &mut cluster.members[0];
    let flags = [member.flags.clone(), vec!["--data-dir=data".into(), "--wal-dir=wal".into()]];
    member.binary = "env".into();
    for (start, program) in
        [Program::Etcd, Program::Instar, Program::Instar].into_iter().enumerate()
    {
        let command = vec!["-C".to_owned(), text(&ctx.directory), text(&program.binary()?)];
        member.flags = [command, flags.concat()].concat();
        member.start().await?;
        put(member, &format!("key{start}"), "").await?;
        let found = member.client().get("key0").await?;
        ensure!(found.count == 1, "start {start} lacks etcd's data");
        member.terminate().await?;
    }
    ensure!(ctx.directory.join("wal").join(BACKUP).exists(), "the WAL is not in the backup");
    Ok(Verdict::Passed)
}
