//! Cluster.Status and Cluster.TransferLeader, as members fail or run the released binary.

use anyhow::{Context, Result, ensure};
use proto::instar::v1::{ClusterStatusRequest, LevelRequest, MemberStatus, TransferLeaderRequest};
use tests::case::{TestContext, Verdict};
use tests::cluster::Member;
use tests::needs_instar;
use tonic::{Code, Status};

use super::model::check_new_keys;
use super::{connect, enable_auth, must_fail, spec};
use crate::upgrades::version::{Version, make_leader, plan};

/// The status of all members by name, once `reachable` of them respond. On a busy host a peer can
/// miss the timeout.
async fn cluster_status(member: &Member, reachable: usize) -> Result<Vec<MemberStatus>> {
    let client = member.client().instar_cluster();
    let attempt = async || {
        let mut all = client.clone().status(ClusterStatusRequest {}).await?.into_inner().members;
        all.sort_by_key(|it| it.member.clone().unwrap_or_default().name);
        if all.iter().filter(|it| it.reachable).count() == reachable {
            Ok(all)
        } else {
            Err(Status::unavailable(format!("{all:?}")))
        }
    };
    member.retry_until_ok(attempt).await
}

async fn transfer(member: &Member, token: Option<&str>, target_id: u64) -> Result<(), Status> {
    let mut client = connect(member, token).instar_cluster();
    client.transfer_leader(TransferLeaderRequest { target_id }).await.map(drop)
}

pub async fn any_member_reports_status_and_transfers_leadership(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_instar!(ctx);
    // A long election timeout, so that a busy host does not change the leader.
    let mut cluster = spec(&ctx, 3).flag("election-timeout", 4000).start().await?;
    let leader = cluster.leader().await?;
    let (follower, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let client = cluster.client(follower);
    client.add_user("user", "user").await?;
    let root = enable_auth(&client).await?;
    let user = client.authenticate("user", "user").await?;
    let mut anonymous = connect(&cluster.members[follower], None).instar_cluster();
    let denied = anonymous.status(ClusterStatusRequest {}).await;
    must_fail(denied, Code::InvalidArgument, "user name is empty")?;
    cluster.members.iter_mut().for_each(|member| member.token = Some(user.clone()));

    let mut ids = Vec::new();
    let all = cluster_status(&cluster.members[follower], 3).await?;
    for (reported, member) in all.iter().zip(&cluster.members) {
        let own = member.client().status().await?;
        let (id, status) = (own.header.context("a header")?.member_id, reported.status.as_ref());
        let status = status.with_context(|| format!("{reported:?}"))?;
        ensure!(reported.member.as_ref().is_some_and(|it| it.id == id), "{reported:?}");
        ensure!(status.header.is_some_and(|header| header.member_id == id), "{reported:?}");
        ensure!((status.leader, status.db_size_quota) == (own.leader, own.db_size_quota));
        ids.push(id);
    }

    let through = &cluster.members[follower];
    must_fail(transfer(through, Some(&user), ids[other]).await, Code::PermissionDenied, "denied")?;
    must_fail(
        transfer(through, Some(&root), 1).await,
        Code::FailedPrecondition,
        "bad leader transferee",
    )?;
    through.retry_until_ok(async || transfer(through, Some(&root), ids[other]).await).await?;
    ensure!(cluster.leader().await? == other, "leadership was not transferred");

    // One member refuses connections, and then another does not respond at all.
    cluster.members[leader].kill();
    let all = cluster_status(&cluster.members[follower], 2).await?;
    ensure!(all[leader].status.is_none() && !all[leader].error.is_empty(), "{all:?}");
    cluster.members[other].pause()?;
    let all = cluster_status(&cluster.members[follower], 1).await?;
    ensure!(all[follower].status.is_some() && all[other].error.contains("no response"), "{all:?}");
    let local = LevelRequest { serializable: true, ..Default::default() };
    connect(&cluster.members[follower], Some(&root)).browse().level(local).await?;
    Ok(Verdict::Passed)
}

/// One member is upgraded. The leader and the active state machine are still the released ones.
pub async fn browsing_works_in_a_mixed_cluster(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = Version::Released.prepare(&plan(&ctx, 3, "cluster"))?;
    cluster.start_all().await?;
    make_leader(&cluster, 0).await?;
    Version::Current.restart(&mut cluster.members[1]).await?;
    let upgraded = &cluster.members[1];
    check_new_keys(upgraded, ctx.seed).await?;
    let all = cluster_status(upgraded, 3).await?;
    ensure!(all.iter().all(|it| it.status.is_some() && it.error.is_empty()), "{all:?}");
    let own = all[1].member.as_ref().context("a member")?.id;
    upgraded.retry_until_ok(async || transfer(upgraded, None, own).await).await?;
    ensure!(cluster.leader().await? == 1, "leadership was not transferred");
    Ok(Verdict::Passed)
}
