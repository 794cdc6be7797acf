//! The disk budget on real file systems, and beside etcd.

use std::fs;
use std::os::unix::fs::MetadataExt;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use tests::case::{TestContext, Verdict};
use tests::client::prefix;
use tests::cluster::{ClusterSpec, Program};
use tests::condition::Condition;
use tests::ctl::Ctl;
use tests::needs_instar;
use tests::volume::{FileSystem, Volume};
use tests::wait::{eventually, until};

use super::way_out::{delete_on_a_large_condition, recovers_beside_a_filler};
use super::{
    cannot_mount, delete_and_compact, is_refusal, put_batch, put_until_refused, random, start,
};
use crate::metrics::metric;

/// etcd preallocates 128 MB for its log.
const VOLUME_MIB: u64 = 200;
/// The reserve, with the key index of these batches, and what is in flight.
const RESERVE_BYTES: u64 = 20 << 20;
const RESERVE: &str = "member/reserve.d";
const RESERVE_FILES: usize = 24;

pub async fn on_ext4(ctx: TestContext) -> Result<Verdict> {
    on(ctx, FileSystem::Ext4).await
}

pub async fn on_ext4_as_a_user(ctx: TestContext) -> Result<Verdict> {
    on(ctx, FileSystem::Ext4AsUser).await
}

pub async fn on_xfs(ctx: TestContext) -> Result<Verdict> {
    on(ctx, FileSystem::Xfs).await
}

pub async fn on_btrfs(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    Condition::SmallVolume(1, FileSystem::Btrfs).enter(&ctx.directory)?;
    let Some((mut cluster, volumes)) = start(&ctx, &[200]).await? else { return cannot_mount() };
    let (client, member) = (cluster.client(0), &mut cluster.members[0]);
    for number in 0..100 {
        put_batch(&client, number).await?;
    }
    let hash = client.hash_kv(0).await?.hash;
    member.terminate().await?;
    for name in ["member/log.wal", "member/state.redb"] {
        turn_off_copy_on_write(&member.data_directory.join(name))?;
    }
    volumes[0].fill()?;
    member.start().await?;
    Ctl::instarctl()?.of(member).doctor_says("Btrfs keeps no checksums").await?;
    volumes[0].free()?;
    // Btrfs counts that space as free only after its next commit.
    rustix::fs::syncfs(fs::File::open(&member.data_directory)?)?;
    member.terminate().await?;
    member.start().await?;
    ensure!(metric(&member.address, "instar_disk_lacks_checksums").await? == 0.0);
    ensure!(client.hash_kv(0).await?.hash == hash, "the conversion has changed the keys");

    // On a full volume, the member may refuse or delay writes, but loses none.
    volumes[0].fill()?;
    let mut acknowledged = 100;
    while acknowledged < 1_000 && put_batch(&client, acknowledged).await.is_ok() {
        acknowledged += 1;
    }
    volumes[0].free()?;
    member.retry_until_ok(async || put_batch(&client, acknowledged).await).await?;
    member.kill();
    member.start().await?;
    let count = client.range(pb::RangeRequest { count_only: true, ..prefix("1/") }).await?.count;
    ensure!(count as u64 == 50 * (acknowledged + 1), "{count} keys after {acknowledged} batches");
    Ok(Verdict::Passed)
}

/// Makes a file what release 0.7.0 would have created.
fn turn_off_copy_on_write(path: &std::path::Path) -> Result<()> {
    let content = fs::read(path)?;
    fs::remove_file(path)?;
    rustix::fs::ioctl_setflags(fs::File::create(path)?, rustix::fs::IFlags::NOCOW)?;
    Ok(fs::write(path, content)?)
}

async fn on(ctx: TestContext, file_system: FileSystem) -> Result<Verdict> {
    Condition::SmallVolume(1, file_system).enter(&ctx.directory)?;
    match serves_what_etcd_serves(&ctx).await? {
        Verdict::Passed => {}
        skipped => return Ok(skipped),
    }
    ensure!(matches!(writes_into_the_reserve(&ctx).await?, Verdict::Passed));
    ensure!(matches!(loses_no_space(&ctx).await?, Verdict::Passed));
    ensure!(matches!(keeps_freed_space(&ctx).await?, Verdict::Passed));
    ensure!(matches!(recovers_beside_a_filler(&ctx).await?, Verdict::Passed));
    ensure!(matches!(defragments_into_free_pages(&ctx).await?, Verdict::Passed));
    random::run(&ctx, None, [1, 3][(ctx.seed % 2) as usize]).await
}

pub async fn reserve_serves_the_state_and_the_log_needs_none(ctx: TestContext) -> Result<Verdict> {
    writes_into_the_reserve(&ctx).await
}

async fn writes_into_the_reserve(ctx: &TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let Some((cluster, volumes)) = start(ctx, &[96]).await? else { return cannot_mount() };
    let (member, client) = (&cluster.members[0], cluster.client(0));
    let files = || anyhow::Ok(fs::read_dir(member.data_directory.join(RESERVE))?.count());
    until("the reserve is complete", async || Ok(files()? == RESERVE_FILES)).await?;
    let log = member.data_directory.join("member/log.wal");
    let log_bytes = fs::metadata(&log)?.len();
    volumes[0].fill()?;
    until("the member finds its disk full", async || {
        Ok(metric(&member.address, "instar_disk_room_bytes").await? <= 0.0)
    })
    .await?;
    // More than the log and the reserve can hold together.
    for _ in 0..20 {
        client.kv.clone().txn(delete_on_a_large_condition()).await?;
    }
    ensure!(fs::metadata(&log)?.len() == log_bytes, "the log has grown on a full disk");
    until("the state takes space from the reserve", async || {
        client.delete_range(prefix("absent")).await?;
        Ok(files()? < RESERVE_FILES)
    })
    .await?;
    Ok(Verdict::Passed)
}

pub async fn freed_space_is_kept_from_another_program(ctx: TestContext) -> Result<Verdict> {
    keeps_freed_space(&ctx).await
}

async fn keeps_freed_space(ctx: &TestContext) -> Result<Verdict> {
    const BATCHES: u64 = 120;
    needs_instar!(ctx);
    let Some((cluster, volumes)) = start(ctx, &[128]).await? else { return cannot_mount() };
    let (member, client) = (&cluster.members[0], cluster.client(0));
    for number in 0..BATCHES {
        put_batch(&client, number).await?;
    }
    volumes[0].fill()?;
    let filler = volumes[0].keep_filling()?;
    for _ in 0..2 {
        client.delete_range(prefix("0/")).await?;
        delete_and_compact(&client, "1/").await?;
        // Not all fit, because the other program has the part of the reserve that no file holds.
        for number in 0..BATCHES / 2 {
            member.retry_until_ok(async || put_batch(&client, number).await).await?;
        }
    }
    filler.stop()?;
    Ok(Verdict::Passed)
}

/// The member has filled the volume itself, so it cannot see whether another program is waiting for space.
pub async fn automatic_defragmentation_frees_only_space_that_no_program_takes(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_instar!(ctx);
    for has_filler in [true, false] {
        let Some((mut cluster, volumes)) = start(&ctx, &[96]).await? else { return cannot_mount() };
        let client = cluster.client(0);
        let member = &mut cluster.members[0];
        let batches = put_until_refused(&client).await?;
        volumes[0].fill()?;
        let filler = has_filler.then(|| volumes[0].keep_filling()).transpose()?;
        client.delete_range(prefix("0/")).await?;
        delete_and_compact(&client, "1/").await?;
        let Some(filler) = filler else {
            member.wait_logged("finished the automatic defragmentation").await?;
            until("the space is free", async || Ok(volumes[0].free_bytes()? > 48 << 20)).await?;
            continue;
        };
        member.wait_logged("postponing the automatic defragmentation").await?;
        until("the other program takes the probe", async || Ok(volumes[0].free_bytes()? == 0))
            .await?;
        for number in 0..batches * 2 / 3 {
            member.retry_until_ok(async || put_batch(&client, number).await).await?;
        }
        filler.stop()?;
    }
    Ok(Verdict::Passed)
}

/// The log and the state compete for the volume in each round.
async fn loses_no_space(ctx: &TestContext) -> Result<Verdict> {
    const ROUNDS: usize = 4;
    const MIB: u64 = 80;
    /// The member's small files, and the file system's metadata.
    const UNCOUNTED_MIB: u64 = 4;
    needs_instar!(ctx);
    let Some((cluster, volumes)) = start(ctx, &[MIB]).await? else { return cannot_mount() };
    let (member, client) = (&cluster.members[0], cluster.client(0));
    let batches = put_until_refused(&client).await?;
    for round in 0..ROUNDS {
        client.delete_range(prefix("0/")).await?;
        delete_and_compact(&client, "1/").await?;
        for number in 0..batches * 3 / 4 {
            let put = member.retry_until_ok(async || put_batch(&client, number).await).await;
            put.with_context(|| format!("round {round}, batch {number} of {batches}"))?;
        }
    }
    let directory = &member.data_directory;
    eventually("all space is free or in the member's files", async || {
        let mut files =
            ["member/log.wal", "member/state.redb"].map(|it| directory.join(it)).to_vec();
        for file in fs::read_dir(directory.join(RESERVE))? {
            files.push(file?.path());
        }
        let mut bytes = volumes[0].free_bytes()?;
        for file in files {
            bytes += fs::metadata(file)?.blocks() * 512;
        }
        ensure!(bytes >> 20 >= MIB - UNCOUNTED_MIB, "{} of {MIB} MiB are left", bytes >> 20);
        Ok(())
    })
    .await?;
    Ok(Verdict::Passed)
}

/// The copy needs a new file, as a snapshot does, and the only space for it is in the state's free pages.
async fn defragments_into_free_pages(ctx: &TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let Some((cluster, volumes)) = start(ctx, &[64]).await? else { return cannot_mount() };
    let (member, client) = (&cluster.members[0], cluster.client(0));
    put_until_refused(&client).await?;
    volumes[0].fill()?;
    for digit in 1..8 {
        client.delete_range(prefix(&format!("1/{digit}"))).await?;
    }
    delete_and_compact(&client, "0/").await?;
    eventually("the member defragments", async || {
        volumes[0].fill()?;
        Ok(client.maintenance.clone().defragment(pb::DefragmentRequest {}).await.map(drop)?)
    })
    .await?;
    for number in 0..30 {
        member.retry_until_ok(async || put_batch(&client, number).await).await?;
    }
    Ok(Verdict::Passed)
}

pub async fn member_without_inodes_for_its_reserve_takes_writes(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_instar!(ctx);
    let Some((mut cluster, volumes)) = start(&ctx, &[64]).await? else { return cannot_mount() };
    let member = &mut cluster.members[0];
    member.terminate().await?;
    fs::remove_dir_all(member.data_directory.join(RESERVE))?;
    volumes[0].use_up_inodes()?;
    member.start().await?;
    for number in 0..50 {
        put_batch(&member.client(), number).await?;
    }
    member.wait_logged("cannot measure or reserve disk space").await?;
    Ok(Verdict::Passed)
}

pub async fn reserve_without_space_is_reported(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).with_disks().prepare()?;
    cluster.members[0].keep_files_sparse()?;
    cluster.start_all().await?;
    let member = &mut cluster.members[0];
    member.wait_logged("the file system gives the reserve's files no space").await?;
    let ctl = Ctl::instarctl()?.of(member);
    eventually("doctor reports it", async || ctl.doctor_says("does not hold the reserve").await)
        .await?;
    put_batch(&member.client(), 0).await?;
    Ok(Verdict::Passed)
}

/// Each program in turn writes to a volume of the same size.
async fn serves_what_etcd_serves(ctx: &TestContext) -> Result<Verdict> {
    let mut served = Vec::new();
    for program in [Program::Etcd, ctx.subject] {
        let mut cluster = ClusterSpec::new(program, 1, &ctx.directory).prepare()?;
        let Ok(volume) = Volume::mount(&cluster.members[0].data_directory, VOLUME_MIB) else {
            return cannot_mount();
        };
        cluster.start_all().await?;
        let (client, mut batches) = (cluster.client(0), 0);
        // Instar's reserve is not free, because its files hold it.
        while program != Program::Etcd || volume.free_bytes()? > RESERVE_BYTES {
            match put_batch(&client, batches).await {
                Err(status) if is_refusal(&status) => break,
                put => put?,
            }
            batches += 1;
        }
        let free_bytes = volume.free_bytes()?;
        ensure!(
            free_bytes <= RESERVE_BYTES,
            "{program:?} refuses writes with {free_bytes} bytes free"
        );
        served.push(batches);
    }
    ctx.note(format!("etcd took {} batches, and Instar {}", served[0], served[1]));
    ensure!(served[1] >= served[0], "Instar took fewer batches than etcd");
    Ok(Verdict::Passed)
}
