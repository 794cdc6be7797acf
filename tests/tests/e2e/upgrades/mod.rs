//! Compatibility tests against a released binary. `cargo xtask compat` builds it from git history
//! and runs these cases. A release before the previous one gets `TOO_OLD_CASES` instead.
//!
//! To cover a new kind of state, extend `backups::fixture`; for a new kind of log entry, `load`;
//! for a command whose output scripts read, `clients::COMMANDS`. `INSTAR_CAMPAIGN` lengthens the
//! load at each step.

mod clients;
pub mod load;
pub mod own_machine;
mod too_old;
mod unattended;
pub mod version;

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use instar_config::Environment;
use tests::case::{Case, TestContext, Verdict};
use tests::cluster::{Cluster, Member};
use tests::ctl::Ctl;

use self::clients::{
    released_clients_and_components_work, released_standard_modules_can_be_upgraded,
};
use self::load::Load;
use self::own_machine::own_machine_follows_the_release;
use self::version::Version::{self, Current, Released};
use self::version::{
    held, is_finalised, make_leader, must_be_healthy, must_end_equal, plan, release,
    wait_until_complete, wait_until_it_waits_for,
};
use crate::backups::fixture::{self, Contents};
use crate::browse::browsing_works_in_a_mixed_cluster;
use crate::membership::{got_snapshot, wait_until_purged};
use crate::restore::Content;
use crate::upgrades;

const CASES: &[Case] = &tests::cases![
    upgrades::rolling_upgrade_under_load,
    unattended::release_upgrades_itself_under_load,
    unattended::backup_leads_back_to_the_release,
    upgrades::released_data_opens_without_loss,
    upgrades::snapshots_and_joins_work_across_versions,
    upgrades::backups_restore_across_versions,
    upgrades::released_clients_and_components_work,
    upgrades::released_standard_modules_can_be_upgraded,
    upgrades::own_machine_follows_the_release: compiling,
    upgrades::browsing_works_in_a_mixed_cluster,
];

const TOO_OLD_CASES: &[Case] = &tests::cases![
    too_old::member_exits_beside_a_peer_that_is_too_old,
    too_old::cluster_that_is_replaced_at_once_waits_for_its_last_voter,
];

/// The cases for the release under test.
pub fn cases() -> &'static [Case] {
    let is_too_old = release().is_ok_and(|it| it.environment < Environment::PREVIOUS);
    if is_too_old { TOO_OLD_CASES } else { CASES }
}

/// Upgrades, rolls back before the delay has passed, upgrades again and finalises under load. No request fails, no alarm is
/// raised, and the digests match.
async fn rolling_upgrade_under_load(ctx: TestContext) -> Result<Verdict> {
    let (mut cluster, populated) =
        version::released_cluster(&ctx, &plan(&ctx, 3, "cluster")).await?;
    let mut load = Load::start(&cluster).await?;
    load.progress(ctx.scale).await?;
    for (step, version) in [("upgrade", Current), ("rollback", Released), ("again", Current)] {
        roll(&ctx, &mut cluster, &mut load, version).await.context(step)?;
    }
    let ctl = Current.ctl(&cluster.members[0])?;
    wait_until_it_waits_for(&cluster.members[0], "delay").await?;
    ctl.doctor_says("ok    the upgrade waits for all members to serve").await?;
    must_keep_environment(&cluster.members[0]).await?;
    ctl.succeeds("upgrade finalise").await?;
    wait_until_complete(&cluster.members[0]).await?;
    load.progress(ctx.scale).await.context("finalised")?;
    // Finalisation must survive a restart.
    let follower = (cluster.leader().await? + 1) % 3;
    load.restart(&mut cluster, follower, Current).await?;
    ensure!(
        is_finalised(&cluster.members[follower]).await?,
        "finalisation was lost in the restart"
    );
    load.progress(ctx.scale).await?;
    ctx.note(format!("{} rounds of requests", load.stop(&cluster.client(0)).await?));
    fixture::must_behave(&cluster.members[2], populated).await?;
    must_end_equal(&mut cluster).await?;
    must_not_serve_as_released(&mut cluster).await?;
    Ok(Verdict::Passed)
}

async fn must_keep_environment(member: &Member) -> Result<()> {
    ensure!(!is_finalised(member).await?, "the environment has changed before its time");
    Ok(())
}

/// Restarts all members with version `to`, so that each version leads the mixed cluster for a
/// while. Leadership is transferred before the leader stops, because a stopping leader can drop
/// requests that followers have just forwarded.
async fn roll(
    ctx: &TestContext,
    cluster: &mut Cluster,
    load: &mut Load,
    to: Version,
) -> Result<()> {
    let leader = cluster.leader().await?;
    let (first, second) = ((leader + 1) % 3, (leader + 2) % 3);
    load.restart(cluster, first, to).await?;
    load.progress(ctx.scale).await.context("one member replaced")?;
    let current = if to == Current { first } else { second };
    // A released member knows no newer environment, and reports success.
    for member in [first, second] {
        let early = Current.ctl(&cluster.members[member])?.run("upgrade finalise").await?;
        ensure!(!early.succeeded(), "an upgrade was finalised with a released member");
    }
    let doctor = Current.ctl(&cluster.members[current])?.run("doctor").await?.stdout;
    let version = format!("runs Instar {}", env!("CARGO_PKG_VERSION"));
    ensure!(doctor.contains(&version), "doctor does not show the new version: {doctor}");
    let top = Current.ctl(&cluster.members[current])?.succeeds("top --once").await?;
    ensure!(!top.contains("is not included"), "{top}");
    make_leader(cluster, first).await?;
    load.progress(ctx.scale).await.context("the replaced member leads")?;
    for at in [second, leader] {
        load.restart(cluster, at, to).await?;
        load.progress(ctx.scale).await.with_context(|| format!("member {at} replaced"))?;
        must_be_healthy(cluster).await?;
    }
    Ok(())
}

/// After finalisation, the released binary serves nothing, and leaves the data usable. It stalls,
/// because it lacks the environment.
async fn must_not_serve_as_released(cluster: &mut Cluster) -> Result<()> {
    let member = &mut cluster.members[0];
    Released.install(member)?;
    member.spawn()?;
    member.wait_logged("member starts stalled and serves no requests").await?;
    member.kill();
    Current.install(member)?;
    cluster.start_all().await?;
    cluster.wait_equal().await.map(drop)
}

/// A released cluster crashes with entries that are only in its log. The current version opens the
/// data, replays the entries to the same digest, and writes nothing that the released binary cannot
/// open.
async fn released_data_opens_without_loss(ctx: TestContext) -> Result<Verdict> {
    let (mut cluster, populated) =
        version::released_cluster(&ctx, &plan(&ctx, 3, "cluster")).await?;
    let earlier = ctx.directory.join("earlier.redb");
    let state_file = |member: &Member| member.data_directory.join("member/state.redb");
    cluster.members[1].terminate().await?;
    fs::copy(state_file(&cluster.members[1]), &earlier)?;
    cluster.members[1].start().await?;
    let mut load = Load::start(&cluster).await?;
    load.progress(2 * ctx.scale).await?;
    load.stop(&cluster.client(0)).await?;
    cluster.wait_equal().await?;
    let expected = Contents::of(&cluster.members[0]).await?;
    // Member 0 has applied everything, 2 is killed, and 1 loses its latest state as in a power
    // failure.
    cluster.members[2].kill();
    cluster.members[1].kill();
    cluster.members[0].terminate().await?;
    fs::copy(&earlier, state_file(&cluster.members[1]))?;
    let applied = version::applied_state_on_disk(&cluster.members[0]).await?.applied_index();
    let tail = applied - version::applied_state_on_disk(&cluster.members[1]).await?.applied_index();
    ensure!(tail > 100, "only {tail} entries are left to apply");
    ctx.note(format!("{tail} entries to replay"));
    keep_compiled_with_data(&mut cluster.members[0]).await?;

    start_all_as(&mut cluster, Current).await?;
    expected.must_be_in(&cluster).await?;
    must_keep_environment(&cluster.members[0]).await?;
    fixture::must_behave(&cluster.members[1], populated).await?;
    Current.ctl(&cluster.members[1])?.succeeds(&["defrag"]).await?;
    let expected = Contents::of(&cluster.members[0]).await?;
    cluster.kill_all();

    cluster.members[0].flags.pop();
    start_all_as(&mut cluster, Released).await.context("rolled back")?;
    expected.must_be_in(&cluster).await.context("rolled back")?;
    cluster.client(1).put("rolled back", "").await?;
    must_end_equal(&mut cluster).await?;
    Ok(Verdict::Passed)
}

/// Puts the released engine's compiled components in the member's data directory, as default flags
/// would.
async fn keep_compiled_with_data(member: &mut Member) -> Result<()> {
    let own = member.data_directory.join("member/machine");
    fs::remove_dir_all(&own)?;
    version::copy_directory(&version::released_cache()?, &own).await?;
    member.flags.push("--machine-cache-dir=".to_owned());
    Ok(())
}

async fn start_all_as(cluster: &mut Cluster, version: Version) -> Result<()> {
    cluster.members.iter_mut().try_for_each(|member| version.install(member))?;
    cluster.start_all().await
}

/// A lagging member and a new member each receive a snapshot from a leader of the other version.
async fn snapshots_and_joins_work_across_versions(ctx: TestContext) -> Result<Verdict> {
    let plan = plan(&ctx, 3, "cluster");
    let plan = plan.flag("snapshot-count", 50).flag("snapshot-catchup-entries", 10);
    let (mut cluster, populated) = version::released_cluster(&ctx, &plan).await?;
    // Member 1 is upgraded under the released leader 0, and then leads the released member 2.
    for (leader, behind, version) in [(0, 1, Current), (1, 2, Released)] {
        make_leader(&cluster, leader).await?;
        cluster.members[behind].terminate().await?;
        leave_behind(&cluster, leader, behind).await?;
        version.restart(&mut cluster.members[behind]).await?;
        cluster.wait_equal().await?;
        ensure!(got_snapshot(&cluster.members[behind].log()), "{version:?} got no snapshot");
    }
    for (leader, version) in [(1, Released), (0, Current)] {
        make_leader(&cluster, leader).await?;
        let joining = cluster.add(leader, false).await?;
        version.restart(&mut cluster.members[joining]).await?;
    }
    Contents::of(&cluster.members[0]).await?.must_be_in(&cluster).await?;
    fixture::must_behave(&cluster.members[3], populated).await?;
    must_end_equal(&mut cluster).await?;
    Ok(Verdict::Passed)
}

/// Writes until the running members have purged the entries that a stopped one needs next.
async fn leave_behind(cluster: &Cluster, leader: usize, behind: usize) -> Result<()> {
    let client = cluster.client(leader);
    let last_index = client.status().await?.raft_index;
    let write = async || loop {
        // Write concurrently, because the log is purged only every thousand entries.
        client.put_concurrently("filler", 64, 1).await?;
    };
    tokio::select! {
        failed = write() => failed,
        purged = wait_until_purged(cluster, behind, last_index) => purged,
    }
}

/// Released backups restore with the current version. Until finalisation, current backups also
/// restore with the released binaries.
async fn backups_restore_across_versions(ctx: TestContext) -> Result<Verdict> {
    let (mut cluster, populated) =
        version::released_cluster(&ctx, &plan(&ctx, 1, "cluster")).await?;
    let expected = Contents::of(&cluster.members[0]).await?;
    let (old, new) = (ctx.directory.join("old.db"), ctx.directory.join("new.db"));
    Released.ctl(&cluster.members[0])?.save(&old).await?;
    Current.restart(&mut cluster.members[0]).await?;
    Released.ctl(&cluster.members[0])?.save(&new).await?;

    let restore = async |backup: &Path, ctl: Version, server: Version| {
        let name =
            format!("{}-{ctl:?}-{server:?}", backup.file_stem().unwrap_or_default().display());
        let mut cluster = match server {
            Current => held(&ctx, 1, &name)?,
            Released => Released.prepare(&plan(&ctx, 1, &name))?,
        };
        Ctl::new(ctl.instarctl()?).restore_exactly(&cluster, backup).await?;
        cluster.start_all().await.with_context(|| name.clone())?;
        fixture::log_in(&mut cluster).await?;
        let keys = Content::of(&cluster.client(0), fixture::PAST).await?;
        keys.must_equal(&expected.keys).context(name)?;
        anyhow::Ok(cluster)
    };
    for (backup, ctl, server) in
        [(&old, Current, Current), (&old, Released, Current), (&new, Released, Released)]
    {
        let restored = restore(backup, ctl, server).await?;
        fixture::must_behave(&restored.members[0], populated).await?;
    }
    for server in [Current, Released] {
        let restored = restore(&new, Current, server).await?;
        expected.must_be_in(&restored).await?;
        fixture::must_behave(&restored.members[0], populated).await?;
        if server == Current {
            must_keep_environment(&restored.members[0]).await?;
        }
    }
    Ok(Verdict::Passed)
}
