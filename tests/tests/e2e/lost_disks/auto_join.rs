//! `--auto-join`.

use std::fs;

use anyhow::{Result, bail, ensure};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tests::case::{TestContext, Verdict};
use tests::certificates::Authority;
use tests::cluster::{Cluster, ClusterSpec, Member};
use tests::ctl::Ctl;
use tests::load::Ledger;
use tests::needs_instar;

use super::{must_fail_with, wait_unready, wipe};
use crate::raw::http_with;
use crate::upgrades::version::copy_directory;

pub(super) fn spec(ctx: &TestContext) -> ClusterSpec {
    super::spec(ctx, 3).flag("auto-join", true)
}

/// Fails unless the cluster has these names, and the same data on all members.
pub(super) async fn must_be_whole(cluster: &Cluster) -> Result<()> {
    cluster.wait_equal().await?;
    let mut names: Vec<_> =
        cluster.client(0).members().await?.into_iter().map(|it| it.name).collect();
    names.sort();
    ensure!(
        names.iter().eq(cluster.members.iter().map(|it| &it.name)),
        "the members are {names:?}"
    );
    Ok(())
}

pub async fn random_members_lose_their_disks_20_times(ctx: TestContext) -> Result<Verdict> {
    lose_disks(ctx, 20).await
}

pub async fn random_members_lose_their_disks_100_times(ctx: TestContext) -> Result<Verdict> {
    lose_disks(ctx, 100).await
}

/// The next disk is lost as soon as the last member is ready. The log is short, so that new members
/// first replay it and later need a snapshot.
async fn lose_disks(ctx: TestContext, times: usize) -> Result<Verdict> {
    needs_instar!(ctx);
    let spec = spec(&ctx).flag("snapshot-count", 500).flag("snapshot-catchup-entries", 100);
    let mut cluster = spec.start().await?;
    let mut random = StdRng::seed_from_u64(ctx.seed);
    let ledger = Ledger::start("ledger", &cluster.addresses(), 4);
    for _ in 0..times {
        ledger.wait_progress(20).await?;
        let member = &mut cluster.members[random.random_range(0..3)];
        wipe(member)?;
        member.start().await?;
    }
    let tally = ledger.stop_and_audit(&cluster.client(0)).await?;
    ctx.note(format!("{} puts were acknowledged", tally.acknowledged));
    must_be_whole(&cluster).await?;
    Ok(Verdict::Passed)
}

pub async fn damaged_and_outdated_directories_are_set_aside(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = spec(&ctx).flag("election-timeout", 2_000).start().await?;
    let at = (cluster.leader().await? + 1) % 3;
    let other = (at + 1) % 3;
    let directory = cluster.members[at].data_directory.clone();
    let copies = ["of-replaced-id", "without-entries"].map(|name| ctx.directory.join(name));
    cluster.members[at].terminate().await?;
    copy_directory(&directory, &copies[0]).await?;
    for (file, content) in
        [("log.wal", Some("noise")), ("identity", Some("noise")), ("identity", None)]
    {
        let (path, id) = (directory.join("member").join(file), cluster.id(other, at).await?);
        cluster.members[at].kill();
        match content {
            Some(content) => fs::write(&path, content)?,
            None => fs::remove_file(&path)?,
        }
        cluster.members[at].start().await?;
        ensure!(cluster.id(other, at).await? != id, "it has kept its ID without {file}");
        let kept = fs::read_to_string(directory.join("member.set-aside").join(file)).ok();
        ensure!(kept.as_deref() == content, "{file} was not set aside as it was");
    }
    cluster.members[at].terminate().await?;
    copy_directory(&directory, &copies[1]).await?;
    cluster.members[at].start().await?;
    for copy in copies.iter().rev() {
        cluster.client(other).put_concurrently("key", 4, 10).await?;
        cluster.wait_equal().await?;
        cluster.members[at].terminate().await?;
        fs::remove_dir_all(&directory)?;
        fs::rename(copy, &directory)?;
        cluster.members[at].start().await?;
    }
    ensure!(cluster.members[at].log().contains("set the old files aside"));
    must_be_whole(&cluster).await?;
    Ok(Verdict::Passed)
}

/// With mutual TLS, which the waiting member and `doctor` must both handle.
pub async fn cluster_is_founded_only_by_all_initial_members(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let authority = Authority::new(&ctx.directory, "ca")?;
    let identity = authority.sign("member", |_| {})?;
    let mut cluster = spec(&ctx).with_mutual_tls(&authority, &identity)?.prepare()?;
    for member in &mut cluster.members[..2] {
        member.spawn()?;
    }
    cluster.members[0].wait_logged("waiting for the initial members: m2 does not answer").await?;
    let ctl = Ctl::instarctl()?.at(&format!("https://{}", cluster.members[0].address));
    let ctl =
        ctl.flags(&["--cacert", &authority.file, "--cert", &identity.cert, "--key", &identity.key]);
    ctl.doctor_says("m2 does not answer").await?;
    ensure!(
        !cluster.members[0].data_directory.join("member").exists(),
        "a majority has founded it"
    );
    ensure!(
        cluster.members[1].terminate().await?.status.success(),
        "a waiting member does not stop"
    );
    for member in &mut cluster.members[1..] {
        member.spawn()?;
    }
    cluster.wait_ready().await?;
    must_be_whole(&cluster).await?;
    Ok(Verdict::Passed)
}

pub async fn lost_quorum_waits_for_the_operator(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = spec(&ctx).start().await?;
    cluster.client(0).put("key", "kept").await?;
    cluster.wait_equal().await?;
    for member in &mut cluster.members[1..] {
        wipe(member)?;
    }
    for member in &mut cluster.members[1..] {
        member.spawn()?;
    }
    wait_unready(&cluster.members[0], &["no quorum", "m1 (", "m2 (", "--force-new-cluster"])
        .await?;
    wait_unready(&cluster.members[1], &["m0 has no leader", "--force-new-cluster"]).await?;
    ensure!(crate::raw::http(&cluster.members[1].address, "GET", "/livez").await?.status == "200");
    for member in &mut cluster.members[..2] {
        member.wait_logged("no quorum: waiting").await?;
        Ctl::instarctl()?.of(member).doctor_says("once with --force-new-cluster").await?;
    }

    let survivor = &mut cluster.members[0];
    survivor.terminate().await?;
    survivor.flags.push("--force-new-cluster".to_owned());
    survivor.spawn()?;
    cluster.wait_ready().await?;
    ensure!(cluster.client(2).get("key").await?.kvs[0].value == "kept");
    must_be_whole(&cluster).await?;
    Ok(Verdict::Passed)
}

/// The members that the forced one has left out keep their data, and serve again once it is gone.
pub async fn old_cluster_returns_after_a_mistaken_forced_cluster(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = spec(&ctx).start().await?;
    cluster.client(0).put("key", "kept").await?;
    for member in &mut cluster.members {
        member.wait_logged("the cluster has history ").await?;
    }
    cluster.wait_equal().await?;
    // A kill could lose the new history, without which a forced cluster is not recognised.
    for member in &mut cluster.members {
        member.terminate().await?;
    }
    let [forced, removed, other] = &mut cluster.members[..] else { bail!("not three members") };
    let usual_flags = forced.flags.clone();
    forced.flags.retain(|flag| !flag.starts_with("--auto-join"));
    // A founder that was late has joined under another ID than its flags describe.
    forced.flags.push("--initial-cluster-state=existing".to_owned());
    forced.flags.push("--force-new-cluster".to_owned());
    forced.start().await?;
    removed.spawn()?;
    must_fail_with(removed, "may have writes that the new cluster lacks").await?;

    wipe(forced)?;
    forced.flags = usual_flags;
    [forced, removed, other].into_iter().try_for_each(Member::spawn)?;
    cluster.wait_ready().await?;
    ensure!(cluster.client(0).get("key").await?.kvs[0].value == "kept");
    must_be_whole(&cluster).await?;
    Ok(Verdict::Passed)
}

pub async fn roles_are_kept_and_live_or_removed_members_are_left_alone(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = spec(&ctx).start().await?;
    let replica = cluster.add_replica(0, "").await?;
    let added_id = cluster.id(0, replica).await?;
    cluster.members[replica].start().await?;
    ensure!(cluster.id(0, replica).await? == added_id, "an added member got another ID");
    wipe(&mut cluster.members[replica])?;
    cluster.members[replica].start().await?;
    let members = cluster.client(0).cluster_status().await?.members;
    ensure!(members.len() == 4 && members.iter().filter(|it| it.is_replica).count() == 1);

    // It has the founders' list of members, without itself.
    let mut new = cluster.new_member("m4")?;
    let is_list = |flag: &&String| flag.starts_with("--initial-cluster=");
    new.flags.extend(cluster.members[0].flags.iter().find(is_list).cloned());
    new.flags.push("--initial-cluster-token=another".to_owned());
    new.spawn()?;
    wait_unready(&new, &["another --initial-cluster-token"]).await?;
    let range = http_with(&new.address, "POST", "/v3/kv/range", &[], "").await?;
    ensure!(range.status == "503" && range.body.starts_with(r#"{"code":14,"#), "{range:?}");
    new.kill();
    new.flags.pop();
    new.start().await?;

    let mut twin = cluster.new_member("twin")?;
    twin.flags.extend(["--name=m4".to_owned()]);
    twin.flags.extend(cluster.members[0].flags.iter().find(is_list).cloned());
    twin.spawn()?;
    wait_unready(&twin, &["still answers"]).await?;
    twin.kill();
    cluster.members.push(new);
    must_be_whole(&cluster).await?;

    cluster.members[4].terminate().await?;
    cluster.remove(0, cluster.id(0, 4).await?).await?;
    let mut removed = cluster.members.remove(4);
    removed.spawn()?;
    must_fail_with(&mut removed, "permanently removed").await?;
    ensure!(removed.data_directory.join("member/identity").exists(), "its files were moved");
    must_be_whole(&cluster).await?;
    Ok(Verdict::Passed)
}
