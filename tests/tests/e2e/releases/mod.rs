//! The current version opens the data that each release wrote, which is in `tests/releases`.

mod contents;
mod full_disk;
mod holders;
pub mod list;
mod probation;
mod record;
mod self_upgrade;
mod services;
mod tenancy;

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use instar_config::limits::{DIGESTS_COMPARED, DIGESTS_KEPT};
use instar_config::{ARCHITECTURE, Environment};
use proto::instar::peer::peer_client::PeerClient;
use proto::instar::peer::{DigestsRequest, Identity};
use serde_json::Value;
use tests::case::{Case, TestContext, Verdict};
use tests::cluster::{Cluster, Member};
use tests::ctl::Ctl;
use tests::wait::eventually;
use tests::{needs_instar, needs_program};

use self::list::{ARCHIVE, BACKUP, DATA, EXPECTED, Release};
use crate::backups::fixture::{self, Populated};
use crate::upgrades::version::{applied_state_on_disk, held, status};
use crate::{releases, state_file};

/// Some logs have module calls that use all their fuel, which takes over a minute on a busy host.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(300);

pub const CASES: &[Case] = &tests::cases![
    releases::log_replays_to_the_recorded_digest: early,
    releases::backups_restore,
    services::replica_mounts_and_archives_of_a_release_work,
    probation::probation_history_and_times_of_a_release_are_kept,
    tenancy::tenants_own_tables_and_hidden_rows_of_a_release_are_kept: main,
    full_disk::holes_and_module_limits_of_a_release_are_kept,
    holders::lease_holders_module_versions_and_export_of_a_release_are_kept,
    self_upgrade::restored_cluster_upgrades_although_each_step_loses_its_leader: early slow,
    self_upgrade::upgrade_waits_for_a_hold_a_member_and_an_alarm_and_stays_rolled_back: slow,
    self_upgrade::upgrade_replaces_standard_modules_and_nothing_of_the_users: long,
    self_upgrade::running_member_rejects_a_peer_that_is_too_old,
    releases::values_of_the_first_release_are_packed: slow,
];
/// Selects `RECORD_CASES`.
pub const RECORD: &str = "INSTAR_RECORD";
pub const RECORD_CASES: &[Case] = &tests::cases![
    record::release_writes_its_data,
    services::release_writes_its_services,
    probation::release_writes_its_probation,
    tenancy::release_writes_its_tenants: compiling,
    full_disk::release_writes_on_a_full_disk,
    holders::release_writes_its_holders,
];

/// The prefix and number of the values that each release stores outside redb's leaf pages.
const LARGE: &str = "large/";
const LARGE_VALUES: usize = 3;

/// A member that has not started, and the directory with the release's files.
async fn prepare(ctx: &TestContext, release: &Release) -> Result<Cluster> {
    let cluster = held(ctx, 1, release.name())?;
    release.unpack(ARCHIVE, files(&cluster.members[0])).await?;
    Ok(cluster)
}

fn files(member: &Member) -> &Path {
    member.data_directory.parent().expect("a data directory is in its cluster's directory")
}

/// A member on the release's data directory, not started.
async fn on_old_data(ctx: &TestContext, release: &Release) -> Result<Cluster> {
    let cluster = prepare(ctx, release).await?;
    let member = &cluster.members[0];
    fs::rename(files(member).join(DATA), &member.data_directory)?;
    Ok(cluster)
}

async fn log_replays_to_the_recorded_digest(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    needs_program!("xz");
    for release in Release::all()? {
        let expected = release.expected(EXPECTED)?;
        // A member refuses a data directory from another architecture.
        if expected["architecture"] != ARCHITECTURE {
            return Ok(Verdict::Skipped(format!("the data is for {}", expected["architecture"])));
        }
        replay(&ctx, &release, &expected).await.with_context(|| release.name().to_owned())?;
    }
    Ok(Verdict::Passed)
}

async fn replay(ctx: &TestContext, release: &Release, expected: &Value) -> Result<()> {
    let mut cluster = on_old_data(ctx, release).await?;
    let member = &mut cluster.members[0];
    must_replay(member, expected).await?;
    member.start().await?;
    fixture::log_in(&mut cluster).await?;
    let member = &mut cluster.members[0];
    must_have(member, expected, true).await?;
    let status = status(member).await?;
    ensure!(status["environment"] == Environment::PREVIOUS.name(), "{status}");
    // The example state machine is not replaced, so `doctor` must name one that lacks fixes.
    let active = member.client().machines().await?;
    let version = &active.component(&active.active).context("no state machine")?.version;
    if version != machines::KV_1_1_VERSION {
        let outdated = format!("MEND  state machine kv {version} is outdated");
        Ctl::instarctl()?.of(member).doctor_says(&outdated).await?;
    }
    // The rest also works in the newest environment, and after its conversion of the state.
    finalise(member).await?;
    member.terminate().await?;
    member.start().await?;
    fixture::log_in(&mut cluster).await?;
    let member = &mut cluster.members[0];
    must_have(member, expected, true).await?;
    fixture::must_behave(member, populated(expected)?).await
}

/// The state digest of a stopped member.
async fn digest(member: &Member) -> Result<String> {
    Ok(format!("{:032x}", applied_state_on_disk(member).await?.digest))
}

/// Starts and stops a member, whose log must lead to the digest that the release had.
async fn must_replay(member: &mut Member, expected: &Value) -> Result<()> {
    ensure!(expected["digest"] != digest(member).await?, "there is nothing to replay");
    let first = applied_state_on_disk(member).await?.applied_index();
    member.start_within(REPLAY_TIMEOUT).await?;
    // The member goes on with readiness reports of its own, so the last digest may be a later one.
    let digests = digests_from(member, first).await?;
    let is_reached = digests.iter().any(|digest| expected["digest"] == *digest);
    ensure!(is_reached, "the replay led to other digests, last to {:?}", digests.last());
    member.terminate().await.map(drop)
}

/// The digest after each entry that a running member has applied, as a peer gets them.
async fn digests_from(member: &Member, first: u64) -> Result<Vec<String>> {
    let log = member.log();
    let start = log.lines().rfind(|line| line.contains(r#""msg":"starting""#));
    let start: Value = serde_json::from_str(start.context("no start is logged")?)?;
    let id = |field: &str| u64::from_str_radix(start[field].as_str().unwrap_or_default(), 16);
    let identity =
        Identity { cluster_id: id("cluster")?, to_member_id: id("member")?, ..Identity::default() };
    let endpoint = member.peer_endpoint()?;
    let (mut peer, mut digests) = (PeerClient::new(endpoint.connect().await?), Vec::new());
    for from in (first..first + DIGESTS_KEPT as u64).step_by(DIGESTS_COMPARED) {
        let indices = (from..).take(DIGESTS_COMPARED).collect();
        let request = DigestsRequest { identity: Some(identity.clone()), indices };
        for found in peer.digests(request).await?.into_inner().digests {
            digests.push(format!("{:032x}", u128::from_le_bytes(found.digest[..].try_into()?)));
        }
    }
    Ok(digests)
}

async fn backups_restore(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    needs_program!("xz");
    for release in Release::all()? {
        restore(&ctx, &release).await.with_context(|| release.name().to_owned())?;
    }
    Ok(Verdict::Passed)
}

async fn restore(ctx: &TestContext, release: &Release) -> Result<()> {
    let (mut cluster, expected) = (prepare(ctx, release).await?, release.expected(EXPECTED)?);
    Ctl::instarctl()?.restore_exactly(&cluster, &files(&cluster.members[0]).join(BACKUP)).await?;
    cluster.start_all().await?;
    fixture::log_in(&mut cluster).await?;
    let member = &cluster.members[0];
    must_have(member, &expected, !release.is_first()).await?;
    if release.is_first() {
        fixture::must_keep_users(&member.client()).await
    } else {
        fixture::must_behave(member, populated(&expected)?).await
    }
}

/// State format 1 gives each large value a page of twice its size. The member converts its file while
/// it serves.
async fn values_of_the_first_release_are_packed(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    needs_program!("xz");
    let first = Release::all()?.into_iter().next().context("no release")?;
    let mut cluster = on_old_data(&ctx, &first).await?;
    cluster.members[0].start_within(REPLAY_TIMEOUT).await?;
    fixture::log_in(&mut cluster).await?;
    let member = &mut cluster.members[0];
    Ctl::instarctl()?.of(member).with_long_timeouts().succeeds("defrag").await?;
    let old_bytes = state_file::file_bytes(member)?;
    let payload_bytes =
        state_file::put_large(&member.client(), "more/", 700, state_file::random).await?;
    state_file::write_until_shrunk(member, old_bytes + payload_bytes * 115 / 100).await?;
    member.kill();
    member.start().await?;
    fixture::log_in(&mut cluster).await?;
    let member = &cluster.members[0];
    state_file::must_hold(&member.client(), "more/", 700, state_file::random).await?;
    state_file::must_hold(&member.client(), LARGE, LARGE_VALUES, state_file::repeated).await?;
    Ok(Verdict::Passed)
}

/// The member publishes its version shortly after it starts to serve, so this retries.
async fn finalise(member: &Member) -> Result<()> {
    let ctl = Ctl::instarctl()?.of(member);
    let attempt = async || ctl.succeeds("upgrade finalise").await;
    eventually("the upgrade is finalised", attempt).await.map(drop)
}

async fn must_have(member: &Member, expected: &Value, has_components: bool) -> Result<()> {
    let client = member.client();
    let keys = contents::keys(&client).await?;
    ensure!(keys == expected["keys"], "the keys are {keys}");
    state_file::must_hold(&client, LARGE, LARGE_VALUES, state_file::repeated).await?;
    if has_components {
        let components = contents::components(&client).await?;
        ensure!(components == expected["components"], "the components are {components}");
    }
    Ok(())
}

fn populated(expected: &Value) -> Result<Populated> {
    Ok(Populated { token: expected["fencing_token"].as_u64().context("no fencing token")? })
}
