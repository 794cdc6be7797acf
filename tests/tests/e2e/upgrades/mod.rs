//! Compatibility tests against a released binary. `cargo xtask compat` builds it from git history
//! and runs these cases. Finalising is covered if the release has an older environment.
//!
//! To cover a new kind of state, extend `backups::fixture`; for a new kind of log entry, `load`;
//! for a command whose output scripts read, `clients::COMMANDS`. `INSTAR_CAMPAIGN` lengthens the
//! load at each step.

mod clients;
pub mod load;
pub mod own_machine;
pub mod version;

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use tests::case::{Case, TestContext, Verdict};
use tests::cluster::{Cluster, Member};
use tests::ctl::Ctl;

use self::clients::{
    released_clients_and_components_work, released_standard_modules_can_be_upgraded,
};
use self::load::Load;
use self::own_machine::own_machine_follows_the_release;
use self::version::Version::{self, Current, Released};
use self::version::{is_finalised, make_leader, must_be_healthy, must_end_equal, plan, release};
use crate::backups::fixture::{self, Contents};
use crate::browse::browsing_works_in_a_mixed_cluster;
use crate::membership::{got_snapshot, wait_until_purged};
use crate::restore::Content;
use crate::upgrades;

pub const CASES: &[Case] = &tests::cases![
    upgrades::rolling_upgrade_under_load,
    upgrades::released_data_opens_without_loss,
    upgrades::snapshots_and_joins_work_across_versions,
    upgrades::backups_restore_across_versions,
    upgrades::released_clients_and_components_work,
    upgrades::released_standard_modules_can_be_upgraded,
    upgrades::own_machine_follows_the_release: compiling,
    upgrades::browsing_works_in_a_mixed_cluster,
];

/// Upgrades, rolls back, upgrades again and finalises under load. No request fails, no alarm is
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
    let doctor = async || anyhow::Ok(ctl.run("doctor").await?.stdout);
    let output = doctor().await?;
    let is_suggested = output.contains("upgrade finalise");
    ensure!(is_suggested == release()?.needs_finalising(), "doctor says: {output}");
    must_keep_environment(&cluster.members[0]).await?;
    finalise_with_placement(&mut cluster, &mut load).await?;
    load.progress(ctx.scale).await.context("finalised")?;
    let output = doctor().await?;
    ensure!(!output.contains("upgrade finalise"), "doctor still suggests finalising: {output}");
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
    if release()?.needs_finalising() {
        must_not_serve_as_released(&mut cluster).await?;
    }
    Ok(Verdict::Passed)
}

/// Finalises the upgrade. Until then, replicas and zones are refused if the release lacks them.
async fn finalise_with_placement(cluster: &mut Cluster, load: &mut Load) -> Result<()> {
    let (ctl, at) = (Current.ctl(&cluster.members[0])?, (cluster.leader().await? + 1) % 3);
    let client = cluster.client(0);
    let has_zone =
        async || Ok(client.cluster_status().await?.members.iter().any(|it| it.zone == "east"));
    cluster.members[at].flags.push("--zone=east".to_owned());
    load.restart(cluster, at, Current).await?;
    if !release()?.has_services() {
        let add = format!("member add r --replica --peer-urls={}", cluster.members[0].peer_url());
        ctl.fails(&add, "replicas need a finalised upgrade").await?;
        cluster.members[at].wait_logged("no effect until the upgrade is finalised").await?;
        ensure!(!has_zone().await?, "a zone was recorded before the upgrade was finalised");
    }
    ctl.succeeds(&["upgrade", "finalise"]).await?;
    tests::wait::until("the zone is recorded", has_zone).await?;
    // The released binary does not know the flag.
    cluster.members[at].flags.pop();
    Ok(())
}

/// Only the operator finalises an upgrade.
async fn must_keep_environment(member: &Member) -> Result<()> {
    let is_old = !is_finalised(member).await?;
    ensure!(is_old == release()?.needs_finalising(), "the environment changed by itself");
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
    if release()?.needs_finalising() {
        // A released member knows no newer environment, and reports success.
        for member in [first, second] {
            let early = Current.ctl(&cluster.members[member])?.run("upgrade finalise").await?;
            ensure!(!early.succeeded(), "an upgrade was finalised with a released member");
        }
    }
    let doctor = Current.ctl(&cluster.members[current])?.run("doctor").await?.stdout;
    let version = format!("runs Instar {}", env!("CARGO_PKG_VERSION"));
    ensure!(doctor.contains(&version), "doctor does not show the new version: {doctor}");
    let top = Current.ctl(&cluster.members[current])?.succeeds("top --once").await?;
    let is_partial = top.contains("is not included: it runs an older release");
    ensure!(is_partial != release()?.has_services(), "{top}");
    make_leader(cluster, first).await?;
    load.progress(ctx.scale).await.context("the replaced member leads")?;
    for at in [second, leader] {
        load.restart(cluster, at, to).await?;
        load.progress(ctx.scale).await.with_context(|| format!("member {at} replaced"))?;
        must_be_healthy(cluster).await?;
    }
    Ok(())
}

/// After finalisation, the released binary serves nothing, and leaves the data usable. It exits if it
/// does not know the state's format, and stalls if it lacks only the environment.
async fn must_not_serve_as_released(cluster: &mut Cluster) -> Result<()> {
    let member = &mut cluster.members[0];
    Released.install(member)?;
    member.spawn()?;
    let has_refused = async || {
        let is_stalled = member.log().contains("member starts stalled and serves no requests");
        Ok(is_stalled || member.ended()?.is_some())
    };
    tests::wait::until("the released binary refuses the finalised data", has_refused).await?;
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
        let mut cluster = server.prepare(&plan(&ctx, 1, &name))?;
        Ctl::new(ctl.instarctl()?).restore(&cluster, backup, &[]).await?;
        cluster.start_all().await.with_context(|| name.clone())?;
        fixture::log_in(&mut cluster).await?;
        let keys = Content::of(&cluster.client(0), fixture::PAST).await?;
        keys.must_equal(&expected.keys).context(name)?;
        anyhow::Ok(cluster)
    };
    // The first release neither saves nor restores modules.
    for (backup, ctl, server) in
        [(&old, Current, Current), (&old, Released, Current), (&new, Released, Released)]
    {
        let restored = restore(backup, ctl, server).await?;
        if release()?.is_first() {
            fixture::must_keep_users(&restored.client(0)).await?
        } else {
            fixture::must_behave(&restored.members[0], populated).await?
        }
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
