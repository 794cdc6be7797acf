//! One member cannot receive a new state machine while the others do. Activation waits for that
//! member, which later catches up.

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, ClusterSpec};
use tests::needs_instar;
use tests::volume::Volume;
use tests::wait::{Wait, until};
use tonic::Code;

use super::full_disks::STOPPED_FOLLOWING;
use super::machine_kills::{Step, complete_step};

/// Attempts, in case the member becomes ready before the partition takes effect.
const ATTEMPTS: u8 = 5;
const DISK_MIB: u64 = 64;
/// Larger than the reserve of that disk.
const COMPONENT_BYTES: usize = 14 << 20;

/// Returns the built-in state machine with an ignored custom section appended.
fn padded(padding: &[u8]) -> Bytes {
    let section = [b"\x07padding", padding].concat();
    // The length as LEB128, padded to the maximum of five bytes.
    let length = (0..5).map(|at| (section.len() >> (7 * at)) as u8 & 0x7f | u8::from(at < 4) << 7);
    let mut component = machines::KV_1_0.to_vec();
    component.push(0);
    component.extend(length);
    component.extend(section);
    component.into()
}

/// Checks that all members run this state machine and have the same state.
async fn check_active(cluster: &Cluster, digest: &Bytes) -> Result<()> {
    cluster.wait_equal().await?;
    for at in 0..cluster.members.len() {
        let listed = cluster.client(at).machines().await?;
        ensure!(listed.active == digest, "member {at} runs the wrong machine");
    }
    Ok(())
}

/// A member is partitioned after the last chunk of an upload, before it reports that it is ready.
pub async fn activation_waits_for_partitioned_member(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory)
        .without_shared_cache()
        .with_links()
        .start()
        .await?;
    let mut random = StdRng::seed_from_u64(ctx.seed);
    for round in 0..ctx.scale {
        partition_once(&cluster, random.random_range(0..3), round).await?;
    }
    Ok(Verdict::Passed)
}

async fn partition_once(cluster: &Cluster, isolated: usize, round: u64) -> Result<()> {
    let through = (isolated + 1) % 3;
    let id = cluster.id(through, isolated).await?;
    let digest = upload_and_isolate(cluster, isolated, through, round).await?;
    let activate = async || match cluster.client(through).activate_machine(&digest, None).await {
        Err(rejected) if rejected.code() == Code::FailedPrecondition => Ok(Some(rejected)),
        other => other.map(|_| None),
    };
    // If the isolated member was the leader, retry until there is a new one.
    let Some(rejected) = cluster.members[through].retry_until_ok(activate).await? else {
        bail!("activation succeeded although a member was not ready");
    };
    let expected = format!("member {id:x} has not compiled this machine yet");
    ensure!(rejected.message().contains(&expected), "{rejected}");

    cluster.heal()?;
    complete_step(cluster, Step::Prepare, &Bytes::new(), &digest).await?;
    complete_step(cluster, Step::Activate, &Bytes::new(), &digest).await?;
    check_active(cluster, &digest).await
}

/// Uploads a state machine, partitions a member before it reports that it is ready, and waits until
/// the others are ready.
async fn upload_and_isolate(
    cluster: &Cluster,
    isolated: usize,
    through: usize,
    round: u64,
) -> Result<Bytes> {
    let id = cluster.id(through, isolated).await?;
    let client = cluster.client(through);
    for attempt in 0..ATTEMPTS {
        let component = padded(&[&round.to_le_bytes()[..], &[attempt]].concat());
        let digest = client.put_machine(&component).await?.digest;
        cluster.isolate(isolated)?;
        let wait = Wait::new("the connected members are ready");
        loop {
            let machines = client.machines().await?;
            let component = machines.components.iter().find(|it| it.digest == digest);
            let voters = component.into_iter().flat_map(|it| &it.voters);
            let not_ready = voters.filter(|it| !it.ready).map(|it| it.member_id);
            match not_ready.collect::<Vec<u64>>()[..] {
                [only] if only == id => return Ok(digest),
                [] => break,
                _ => wait.pause(&format!("{component:?}")).await?,
            }
        }
        cluster.heal()?;
    }
    bail!("the member was always ready before the partition")
}

/// One member's disk has no space for the state machine. That member falls behind and logs the reason, and
/// catches up once space is freed.
pub async fn member_catches_up_after_full_disk(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut random = StdRng::seed_from_u64(ctx.seed);
    for round in 0..ctx.scale {
        let plan = ClusterSpec::new(ctx.subject, 3, &ctx.directory.join(round.to_string()));
        let verdict =
            run_with_full_disk(plan.without_shared_cache(), random.random_range(0..3)).await?;
        if matches!(verdict, Verdict::Skipped(_)) {
            return Ok(verdict);
        }
    }
    Ok(Verdict::Passed)
}

async fn run_with_full_disk(plan: ClusterSpec, full: usize) -> Result<Verdict> {
    let mut cluster = plan.prepare()?;
    let directory = cluster.members[full].data_directory.clone();
    let mount = match Volume::mount(&directory, DISK_MIB) {
        Ok(mount) => mount,
        Err(error) => return Ok(Verdict::Skipped(format!("{error:#}"))),
    };
    cluster.start_all().await?;
    cluster.wait_equal().await?;
    mount.fill()?;

    let component = padded(&Vec::from_iter(rand::random_iter().take(COMPONENT_BYTES)));
    let digest = Bytes::copy_from_slice(&hostile::digest(&component));
    complete_step(&cluster, Step::Put, &component, &digest).await?;
    until("the disk is full", async || Ok(cluster.members[full].log().contains(STOPPED_FOLLOWING)))
        .await?;
    ensure!(cluster.client(full).put("k", "v").await.is_err(), "a put succeeded on a full disk");
    let other = cluster.client((full + 1) % 3);
    cluster.members[(full + 1) % 3].retry_until_ok(async || other.put("k", "v").await).await?;

    mount.free()?;
    complete_step(&cluster, Step::Prepare, &component, &digest).await?;
    complete_step(&cluster, Step::Activate, &component, &digest).await?;
    check_active(&cluster, &digest).await?;
    drop(cluster);
    drop(mount);
    Ok(Verdict::Passed)
}
