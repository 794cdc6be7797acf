//! Another version of the program, with another machine built in, on the data of an earlier one.

use std::fs;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use host::runtime::BUILT_IN;
use instar_config::InitialCluster;
use instar_storage::{DataDir, Identity};
use proto::etcdserverpb::{AlarmMember, AlarmRequest};
use proto::instar::v1 as pb;
use sha2::{Digest, Sha256};
use tests::case::{Scene, Verdict};
use tests::cluster::{Cluster, Member, Plan};
use tonic::{Code, Status};

use super::{machines_of, put, twin};

/// The alarm of a member that cannot run what the cluster runs, as it is in messages.
const STALLED: i32 = 1_000;

/// The data directories as an earlier version leaves them before it has served anything: that one had this machine built in.
fn begun_with(members: &[Member], machine: &[u8]) -> Result<()> {
    let flags = members.iter().map(|member| format!("{}={}", member.name, member.peer_url()));
    let cluster = InitialCluster::parse(&flags.collect::<Vec<_>>().join(","), "etcd-cluster")?;
    for member in members {
        let member_id = cluster.member(&member.name).context("it is a member")?.id;
        let identity = Identity { cluster_id: cluster.cluster_id, member_id, incarnation: [7; 16] };
        DataDir::begin(&member.data_directory, identity, machine)?;
    }
    Ok(())
}

async fn expect_active(cluster: &Cluster, machine: &[u8]) -> Result<()> {
    let wanted = Sha256::digest(machine);
    for at in 0..cluster.members.len() {
        let listed = machines_of(cluster, at).await?.list(pb::ListRequest {}).await?.into_inner();
        ensure!(listed.active == wanted.as_slice(), "member {at} runs another machine");
    }
    cluster.wait_equal().await?;
    Ok(())
}

/// Members of a newer version used to run their own machine on an older one's log, without a word. They run what the cluster
/// has, also those that join, until the operator activates what is built in.
pub async fn another_built_in(scene: Scene) -> Result<Verdict> {
    if !scene.is_instar() {
        return Ok(Verdict::Skipped("etcd has no machine to replace".to_owned()));
    }
    let mut cluster = Plan::new(scene.subject, 1, &scene.directory).prepare()?;
    begun_with(&cluster.members, &twin())?;
    cluster.start_all().await?;
    cluster.client(0).put("versions/a", "1").await?;
    expect_active(&cluster, &twin()).await?;

    for _ in 0..2 {
        let at = cluster.grow(0, false).await?;
        cluster.client(at).put("versions/b", &at.to_string()).await?;
    }
    expect_active(&cluster, &twin()).await?;
    let kept = cluster.members[2].data_directory.join("member/first-machine");
    ensure!(
        std::fs::read(kept)?.starts_with(&twin()),
        "whoever joins next would be told of another machine"
    );

    // No component at all stands for the one that the server has built in.
    let mut client = machines_of(&cluster, 1).await?;
    let digest = put(&mut client, &Bytes::new()).await?.digest;
    client.prepare(pb::PrepareRequest { digest: digest.clone() }).await?;
    client.activate(pb::ActivateRequest { digest, ..Default::default() }).await?;
    cluster.client(2).put("versions/c", "1").await?;
    expect_active(&cluster, BUILT_IN).await?;
    Ok(Verdict::Passed)
}

/// Waits until a member tells of these alarms, and no others.
async fn wait_alarms(member: &Member, expected: &[AlarmMember]) -> Result<()> {
    let client = member.client();
    let ask = async || {
        let answer = client.maintenance.clone().alarm(AlarmRequest::default()).await?;
        let alarms = answer.into_inner().alarms;
        match alarms == expected {
            true => Ok(()),
            false => Err(Status::failed_precondition(format!("its alarms are {alarms:?}"))),
        }
    };
    member.wait_answer(ask).await
}

/// On how many members the first one lists the active machine as running.
async fn runs_on(cluster: &Cluster) -> Result<usize> {
    let listed = machines_of(cluster, 0).await?.list(pb::ListRequest {}).await?.into_inner();
    let active = listed.components.iter().find(|it| it.digest == listed.active);
    let active = active.context("the active machine is not listed")?;
    ensure!(active.name == "kv" && !active.version.is_empty(), "{active:?}");
    Ok(active.voters.iter().filter(|voter| voter.ready).count())
}

/// A member that has lost the machine of its cluster keeps the log, serves nobody, and tells the others by an alarm, which it
/// takes back when it has the machine again.
pub async fn a_lost_machine(scene: Scene) -> Result<Verdict> {
    if !scene.is_instar() {
        return Ok(Verdict::Skipped("etcd has no machine to lose".to_owned()));
    }
    let mut cluster = Plan::new(scene.subject, 2, &scene.directory).prepare()?;
    begun_with(&cluster.members, &twin())?;
    cluster.start_all().await?;
    cluster.client(0).put("versions/a", "1").await?;
    ensure!(runs_on(&cluster).await? == 2, "it runs on both");
    let id = cluster.id(0, 1).await?;
    cluster.members[1].terminate().await?;
    let kept = cluster.members[1].data_directory.join("member/first-machine");
    let elsewhere = scene.directory.join("first-machine");
    fs::rename(&kept, &elsewhere)?;
    cluster.members[1].spawn()?;
    wait_alarms(&cluster.members[0], &[AlarmMember { member_id: id, alarm: STALLED }]).await?;
    ensure!(runs_on(&cluster).await? == 1, "it runs on one only");

    // One of two members commits nothing by itself.
    cluster.client(0).put("versions/b", "1").await?;
    let client = cluster.client(1);
    for read in [client.get("versions/a").await, client.get_serializable("versions/a").await] {
        let refused = read.err().context("it serves reads")?;
        ensure!(refused.code() == Code::Unavailable, "{refused}");
        ensure!(refused.message().contains("start the Instar that made it"), "{refused}");
    }

    cluster.members[1].terminate().await?;
    fs::rename(&elsewhere, &kept)?;
    cluster.members[1].start().await?;
    wait_alarms(&cluster.members[0], &[]).await?;
    expect_active(&cluster, &twin()).await?;
    Ok(Verdict::Passed)
}
