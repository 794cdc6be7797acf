//! Members on volumes that they, or other programs, fill.

mod file_systems;
mod random;
mod way_out;

use std::os::unix::fs::MetadataExt;
use std::sync::LazyLock;

use anyhow::{Context, Result, bail, ensure};
use proto::etcdserverpb as pb;
use rand::SeedableRng;
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::StdRng;
use tests::case::{TestContext, Verdict};
use tests::client::{Client, prefix, put_op};
use tests::cluster::{Cluster, ClusterSpec, Shape};
use tests::ctl::Ctl;
use tests::needs_instar;
use tests::volume::Volume;
use tests::wait::until;
use tonic::{Code, Status};

pub use self::file_systems::{
    automatic_defragmentation_frees_only_space_that_no_program_takes,
    freed_space_is_kept_from_another_program, member_without_inodes_for_its_reserve_takes_writes,
    on_btrfs, on_ext4, on_ext4_as_a_user, on_xfs, reserve_serves_the_state_and_the_log_needs_none,
    reserve_without_space_is_reported,
};
pub use self::random::{random_one_member, random_three_members, small_follower_keeps_its_reserve};
pub use self::way_out::{
    large_conditional_deletes_leave_the_way_out, largest_puts_resume_after_a_compaction,
    member_with_little_room_sends_a_snapshot_slowly,
    store_of_long_keys_has_room_after_one_compaction,
    way_out_stays_open_while_another_program_fills,
};
use crate::metrics::metric;
use crate::raw;
use crate::upgrades::version::make_leader;

pub const STOPPED_FOLLOWING: &str = "this member has stopped following its leader";
const NEEDS_SPACE: &str = "MiB more free space";

/// Starts a cluster with a volume of each size in MiB. `None` if mounting is not allowed.
async fn start(ctx: &TestContext, sizes: &[u64]) -> Result<Option<(Cluster, Vec<Volume>)>> {
    let mut cluster =
        ClusterSpec::new(ctx.subject, sizes.len(), &ctx.directory).with_links().prepare()?;
    let members = cluster.members.iter().zip(sizes);
    match members.map(|(member, mib)| Volume::mount(&member.data_directory, *mib)).collect() {
        Ok(volumes) => {
            cluster.start_all().await?;
            Ok(Some((cluster, volumes)))
        }
        Err(error) => {
            ctx.note(format!("{error:#}"));
            Ok(None)
        }
    }
}

fn cannot_mount() -> Result<Verdict> {
    Ok(Verdict::Skipped("mounting a small disk needs root".to_owned()))
}

pub fn is_refusal(status: &Status) -> bool {
    (status.code(), status.message())
        == (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded")
}

/// Compression saves nothing of it.
fn value(seed: u64, bytes: usize) -> String {
    const OFFSETS: u64 = 1_000_003;
    static TEXT: LazyLock<String> =
        LazyLock::new(|| Alphanumeric.sample_string(&mut StdRng::seed_from_u64(0), 3 << 20));
    TEXT[(seed % OFFSETS) as usize..][..bytes].to_owned()
}

/// Puts 200 kB in keys under `0/` and `1/`, which share every block.
pub async fn put_batch(client: &Client, number: u64) -> Result<(), Status> {
    let put = |key: u64| put_op(&format!("{}/{number}/{key}", key % 2), &value(key, 2_000));
    client.txn_of((0..100).map(put).collect()).await.map(drop)
}

/// Puts batches until one is refused, and returns their number.
async fn put_until_refused(client: &Client) -> Result<u64> {
    for number in 0..1_000 {
        match put_batch(client, number).await {
            Err(status) if is_refusal(&status) => return Ok(number),
            put => put?,
        }
    }
    bail!("no write was refused")
}

pub async fn delete_and_compact(client: &Client, under: &str) -> Result<()> {
    let deleted = client.delete_range(prefix(under)).await?;
    Ok(client.compact(deleted.header.context("no header")?.revision).await?)
}

pub async fn full_member_refuses_only_what_adds_data(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let Some((mut cluster, volumes)) = start(&ctx, &[64]).await? else { return cannot_mount() };
    let client = cluster.client(0);
    let member = &mut cluster.members[0];
    client.grant(1, 600).await?;
    let batches = put_until_refused(&client).await?;
    ensure!(batches > 150, "only {batches} batches fit");
    volumes[0].fill()?;
    until("it is full", async || {
        Ok(metric(&member.address, "instar_disk_refuses_writes").await? == 1.0)
    })
    .await?;
    member.wait_logged(NEEDS_SPACE).await?;
    ensure!(client.grant(2, 600).await.is_err_and(|it| is_refusal(&it)));
    ensure!(client.keep_alive(1).await?.ttl == 600 && client.alarms().await?.is_empty());
    ensure!(client.status().await?.errors.concat().contains(NEEDS_SPACE));
    for (path, status) in
        [("/readyz", "200"), ("/health?exclude=NOSPACE", "200"), ("/health", "503")]
    {
        ensure!(raw::http(&member.address, "GET", path).await?.status == status, "{path}");
    }
    let ctl = Ctl::instarctl()?.of(member).in_directory(&ctx.directory);
    ctl.doctor_says("into its reserve").await?;
    ctl.succeeds("snapshot save full.db").await?;
    let defragmented = client.maintenance.clone().defragment(pb::DefragmentRequest {}).await;
    ensure!(defragmented.is_err_and(|it| it.message().contains(NEEDS_SPACE)));

    // Only repacking frees this space, and the volume itself stays full.
    delete_and_compact(&client, "0/").await?;
    member.wait_logged("repacked the state file").await?;
    for number in batches..batches + batches / 4 {
        volumes[0].fill()?;
        put_batch(&client, number).await.with_context(|| format!("batch {number} of {batches}"))?;
    }
    let count = client.range(pb::RangeRequest { count_only: true, ..prefix("1/") }).await?.count;
    ensure!(count as u64 == 50 * (batches + batches / 4));
    Ok(Verdict::Passed)
}

pub async fn member_restarts_without_a_free_byte(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let Some((mut cluster, volumes)) = start(&ctx, &[48]).await? else { return cannot_mount() };
    let member = &mut cluster.members[0];
    for number in 0..30 {
        put_batch(&member.client(), number).await?;
    }
    for round in 0..4 {
        if round == 1 {
            ensure!(member.terminate().await?.status.success());
        }
        member.kill();
        if round == 3 {
            // The directory of an earlier release has none.
            std::fs::remove_dir_all(member.data_directory.join("member/reserve.d"))?;
        }
        volumes[0].fill()?;
        member.start().await?;
        ensure!(member.client().get("1/29/99").await?.count == 1, "round {round}");
    }
    member.wait_logged(NEEDS_SPACE).await?;
    let client = member.client();
    ensure!(client.put("k", "v").await.is_err_and(|it| is_refusal(&it)));
    volumes[0].free()?;
    member.retry_until_ok(async || client.put("k", "v").await).await?;
    Ok(Verdict::Passed)
}

pub async fn full_leader_does_not_stop_the_majority(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let Some((mut cluster, volumes)) = start(&ctx, &[128; 3]).await? else { return cannot_mount() };
    let full = cluster.leader().await?;
    let other = &cluster.members[(full + 1) % 3];
    let client = other.client();
    client.put("k", "before").await?;
    cluster.wait_equal().await?;
    volumes[full].fill()?;
    for number in 0..120 {
        // A write in flight may be lost with the leadership.
        other.retry_until_ok(async || put_batch(&client, number).await).await?;
    }
    let member = &mut cluster.members[full];
    member.wait_logged(STOPPED_FOLLOWING).await?;
    member.kill();
    volumes[full].fill()?;
    member.spawn()?;
    let own = member.client();
    ensure!(member.retry_until_ok(async || own.get_serializable("k").await).await?.count == 1);
    let error = own.get("k").await.err().context("a member that is behind served a read")?;
    ensure!(error.code() == Code::Unavailable && error.message().contains(NEEDS_SPACE), "{error}");
    let liveness = "/health?exclude=NOSPACE&serializable=true";
    ensure!(raw::http(&member.address, "GET", liveness).await?.status == "200");
    volumes[full].free()?;
    member.wait_ready().await?;
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}

/// The lagging follower has much free space, but only because it has not stored the writes yet.
pub async fn leader_does_not_count_the_room_that_a_backlog_takes(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_instar!(ctx);
    let Some((cluster, _volumes)) = start(&ctx, &[256, 64, 64]).await? else {
        return cannot_mount();
    };
    make_leader(&cluster, 0).await?;
    cluster.shape_link(0, 2, Shape::throttled(256 << 10))?;
    let refused = put_until_refused(&cluster.client(0)).await;
    ensure!(
        !cluster.members[1].log().contains(STOPPED_FOLLOWING),
        "the leader has admitted writes for which no follower has room"
    );
    refused?;
    cluster.shape_all(Shape::default())?;
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}

/// The follower lacks few entries, and the compaction keeps the tombstones of its own revision.
pub async fn stopped_follower_returns_after_a_delete(ctx: TestContext) -> Result<Verdict> {
    stop_follower_and_delete(ctx, false).await
}

/// The new leader cannot learn the follower's position.
pub async fn stopped_follower_returns_to_a_new_leader(ctx: TestContext) -> Result<Verdict> {
    stop_follower_and_delete(ctx, true).await
}

async fn stop_follower_and_delete(ctx: TestContext, moves_leader: bool) -> Result<Verdict> {
    needs_instar!(ctx);
    let Some((cluster, _volumes)) = start(&ctx, &[35, 54, 54]).await? else {
        return cannot_mount();
    };
    let (small, large) = (&cluster.members[0], &cluster.members[1]);
    let (own, client) = (small.client(), large.client());
    for number in 0_u64.. {
        let put = |key: u64| put_op(&format!("data/{number}/{key}"), &value(number + key, 400));
        // A write in flight may be lost with the leadership.
        large.retry_until_ok(async || client.txn_of((0..128).map(put).collect()).await).await?;
        // The read keeps the writes from running ahead of the follower.
        if own.get("any").await.is_err() && small.log().contains(STOPPED_FOLLOWING) {
            break;
        }
    }
    if moves_leader {
        // The stopped follower reports no leader.
        let is_first = client.status().await?.leader == cluster.id(1, 1).await?;
        let (leader, next) = if is_first { (1, 2) } else { (2, 1) };
        cluster.client(leader).move_leader(cluster.id(1, next).await?).await?;
    }
    delete_and_compact(&client, "data/").await?;
    let found = small.retry_until_ok(async || own.range(prefix("data/")).await).await?;
    ensure!(found.count == 0, "{} keys are left", found.count);
    Ok(Verdict::Passed)
}

pub async fn slow_backup_ends_before_the_disk_is_full(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let Some((cluster, _volumes)) = start(&ctx, &[72]).await? else { return cannot_mount() };
    overwrite_beside_a_backup(&cluster, 4, 72 - 12, NEEDS_SPACE).await
}

pub async fn slow_backup_ends_at_the_bound_of_the_quota(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let spec = ClusterSpec::new(ctx.subject, 1, &ctx.directory);
    let cluster = spec.flag("quota-backend-bytes", 40 << 20).start().await?;
    overwrite_beside_a_backup(&cluster, 16, 3 * 40 + 100 - 12, "three times --quota-backend-bytes")
        .await
}

/// Each round overwrites 16 MB, while a backup is not read. That backup must then fail with this reason,
/// before the log and the state exceed `most_mib`: the volume's size without the reserve's files.
async fn overwrite_beside_a_backup(
    cluster: &Cluster,
    rounds: u32,
    most_mib: u64,
    reason: &str,
) -> Result<Verdict> {
    let client = cluster.client(0);
    let mut backup = None;
    for _ in 0..rounds {
        for number in 0..80 {
            put_batch(&client, number).await?;
        }
        let mut bytes = 0;
        for name in ["log.wal", "state.redb"] {
            let file = cluster.members[0].data_directory.join("member").join(name);
            bytes += std::fs::metadata(file)?.blocks() * 512;
        }
        ensure!(bytes <= most_mib << 20, "the files occupy {bytes} bytes");
        if backup.is_none() {
            let mut stream = cluster.client(0).maintenance.snapshot(pb::SnapshotRequest {}).await?;
            stream.get_mut().message().await?;
            backup = Some(stream.into_inner());
        }
        client.compact(client.get("k").await?.header.context("no header")?.revision).await?;
    }
    let mut backup = backup.context("no backup")?;
    loop {
        match backup.message().await {
            Err(status) if status.message().contains(reason) => return Ok(Verdict::Passed),
            message => ensure!(message?.is_some(), "the backup has completed"),
        }
    }
}

pub async fn module_frees_space_on_a_full_disk(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let Some((mut cluster, volumes)) = start(&ctx, &[64]).await? else { return cannot_mount() };
    let client = cluster.client(0);
    let member = &mut cluster.members[0];
    std::fs::write(ctx.directory.join("hostile.wasm"), modules::HOSTILE)?;
    Ctl::instarctl()?.of(member).activate_module(&ctx.directory, "hostile", "/hostile/").await?;
    client.call("hostile", "prepare-rows", "").await?;
    put_until_refused(&client).await?;
    volumes[0].fill()?;
    until("it is full", async || {
        Ok(metric(&member.address, "instar_disk_refuses_writes").await? == 1.0)
    })
    .await?;
    client.call("hostile", "forget-row", "").await?;
    ensure!(client.call("hostile", "prepare-rows", "").await.is_err_and(|it| is_refusal(&it)));
    client.delete_range(prefix("0/")).await?;
    delete_and_compact(&client, "1/").await?;
    member.retry_until_ok(async || client.call("hostile", "prepare-rows", "").await).await?;
    Ok(Verdict::Passed)
}
