//! A server starts on the data of an earlier version that had a different built-in state machine.

use std::fs;

use anyhow::{Context, Result, ensure};
use instar_config::InitialCluster;
use instar_storage::{DataDir, Identity};
use machines::{KV_1_0, KV_1_0_VERSION};
use proto::etcdserverpb::AlarmMember;
use sha2::{Digest, Sha256};
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, ClusterSpec, Member};
use tests::ctl::Ctl;
use tests::needs_instar;
use tests::wait::eventually;
use tonic::Code;

use super::twin;

/// The number of the alarm that a member raises when it cannot run the cluster's state machine.
const STALLED: i32 = 1_000;

/// Creates data directories as an earlier version with `machine` built in would, before it serves
/// any request.
fn init_data_dirs(members: &[Member], machine: &[u8]) -> Result<()> {
    let flags = members.iter().map(|member| format!("{}={}", member.name, member.peer_url()));
    let cluster = InitialCluster::parse(&flags.collect::<Vec<_>>().join(","), "etcd-cluster")?;
    for member in members {
        let member_id = cluster.member(&member.name).context("not in the initial cluster")?.id;
        let identity = Identity { cluster_id: cluster.cluster_id, member_id, incarnation: [7; 16] };
        DataDir::begin(&member.data_directory, identity, machine)?;
    }
    Ok(())
}

/// Makes a new cluster start with a state machine that no binary has built in.
pub fn init_with_twin(members: &[Member]) -> Result<()> {
    init_data_dirs(members, &twin())
}

async fn expect_active(cluster: &Cluster, machine: &[u8]) -> Result<()> {
    let wanted = Sha256::digest(machine);
    for at in 0..cluster.members.len() {
        let listed = cluster.client(at).machines().await?;
        ensure!(listed.active == wanted.as_slice(), "member {at} runs the wrong machine");
    }
    cluster.wait_equal().await?;
    Ok(())
}

/// All members, including new ones, run the cluster's state machine until the operator activates
/// the built-in one, as `doctor` suggests. Regression test: a newer version silently ran its own
/// state machine on an older version's log.
pub async fn new_binary_keeps_the_active_machine(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).prepare()?;
    let older = hostile::replaced(KV_1_0, KV_1_0_VERSION.as_bytes(), b"1.0.0");
    init_data_dirs(&cluster.members, &older)?;
    cluster.start_all().await?;
    cluster.client(0).put("versions/a", "1").await?;
    expect_active(&cluster, &older).await?;

    for _ in 0..2 {
        let at = cluster.grow(0, false).await?;
        cluster.client(at).put("versions/b", &at.to_string()).await?;
    }
    expect_active(&cluster, &older).await?;
    let first_machine = cluster.members[2].data_directory.join("member/first-machine");
    ensure!(
        std::fs::read(first_machine)?.starts_with(&older),
        "the member would send the wrong first machine to new members"
    );

    let ctl = Ctl::instarctl()?.of(&cluster.members[0]);
    ctl.doctor_says("MEND  state machine kv 1.0.0 is outdated, and no upgrade replaces it").await?;
    ctl.doctor_says("run `instarctl machine deploy --built-in`").await?;

    // An empty upload selects the server's built-in state machine.
    let client = cluster.client(1);
    let digest = client.put_machine(&[]).await?.digest;
    client.prepare_machine(&digest).await?;
    client.activate_machine(&digest, None).await?;
    cluster.client(2).put("versions/c", "1").await?;
    expect_active(&cluster, KV_1_0).await?;
    ctl.doctor_says(&format!("ok    state machine kv {KV_1_0_VERSION} is active")).await?;
    Ok(Verdict::Passed)
}

/// Waits until a member reports exactly these alarms.
async fn wait_alarms(member: &Member, expected: &[AlarmMember]) -> Result<()> {
    let client = member.client();
    eventually(&format!("the alarms are {expected:?}"), async || {
        let alarms = client.alarms().await?;
        ensure!(alarms == expected, "{alarms:?}");
        Ok(())
    })
    .await
}

/// Returns the number of members that run the active state machine, according to member 0.
async fn count_running(cluster: &Cluster) -> Result<usize> {
    let listed = cluster.client(0).machines().await?;
    let active = listed.components.iter().find(|it| it.digest == listed.active);
    let active = active.context("the active machine is not listed")?;
    ensure!(active.name == "kv" && !active.version.is_empty(), "{active:?}");
    Ok(active.voters.iter().filter(|voter| voter.ready).count())
}

/// A member that has lost its cluster's state machine keeps replicating the log, serves no
/// requests, and raises an alarm. It clears the alarm once the state machine is back.
pub async fn missing_machine_stalls_the_member(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = ClusterSpec::new(ctx.subject, 2, &ctx.directory).prepare()?;
    init_data_dirs(&cluster.members, &twin())?;
    cluster.start_all().await?;
    cluster.client(0).put("versions/a", "1").await?;
    ensure!(count_running(&cluster).await? == 2, "expected the machine to run on both members");
    let id = cluster.id(0, 1).await?;
    cluster.members[1].terminate().await?;
    let first_machine = cluster.members[1].data_directory.join("member/first-machine");
    let elsewhere = ctx.directory.join("first-machine");
    fs::rename(&first_machine, &elsewhere)?;
    cluster.members[1].spawn()?;
    wait_alarms(&cluster.members[0], &[AlarmMember { member_id: id, alarm: STALLED }]).await?;
    ensure!(count_running(&cluster).await? == 1, "expected the machine to run on one member");

    // With two members, this commits only if the stalled one still replicates.
    cluster.client(0).put("versions/b", "1").await?;
    let client = cluster.client(1);
    for read in [client.get("versions/a").await, client.get_serializable("versions/a").await] {
        let rejected = read.err().context("the stalled member served a read")?;
        ensure!(rejected.code() == Code::Unavailable, "{rejected}");
        ensure!(
            rejected.message().contains("start the Instar version that wrote the state"),
            "{rejected}"
        );
    }

    cluster.members[1].terminate().await?;
    fs::rename(&elsewhere, &first_machine)?;
    cluster.members[1].start().await?;
    wait_alarms(&cluster.members[0], &[]).await?;
    expect_active(&cluster, &twin()).await?;
    Ok(Verdict::Passed)
}
