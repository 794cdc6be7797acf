//! The disk budget on real file systems, and beside etcd.

use anyhow::{Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::cluster::{ClusterSpec, Program};
use tests::condition::Condition;
use tests::volume::{FileSystem, Volume};

use super::{cannot_mount, is_refusal, put_batch, random};

/// etcd preallocates 128 MB for its log.
const VOLUME_MIB: u64 = 200;
/// The reserve, with the key index of these batches, and what is in flight.
const RESERVE_BYTES: u64 = 20 << 20;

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
    on(ctx, FileSystem::Btrfs).await
}

async fn on(ctx: TestContext, file_system: FileSystem) -> Result<Verdict> {
    Condition::SmallVolume(1, file_system).enter(&ctx.directory)?;
    match serves_what_etcd_serves(&ctx).await? {
        Verdict::Passed => random::run(&ctx, None, [1, 3][(ctx.seed % 2) as usize]).await,
        skipped => Ok(skipped),
    }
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
