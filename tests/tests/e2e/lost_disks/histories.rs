//! Clusters and members that have the same IDs, but not the same data.

use std::fs;

use anyhow::{Result, ensure};
use proto::instar::peer::peer_client::PeerClient;
use proto::instar::peer::{Identity, VoteRequest};
use tests::case::{TestContext, Verdict};
use tests::cluster::{Member, READY_TIMEOUT};
use tests::ctl::{Ctl, text};
use tests::{needs_etcd, needs_instar};

use super::{must_fail_with, spec, wait_unready, wipe};
use crate::upgrades::version::applied_state_on_disk;

const HAS_HISTORY: &str = "the cluster has history ";

async fn put_when_possible(member: &Member, key: &str, value: &str) -> Result<()> {
    let client = member.client();
    member.retry_until_ok(async || client.put(key, value).await).await.map(drop)
}

/// Only the first member still has the write. The empty one starts while no peer can tell it so.
pub async fn empty_member_does_not_vote(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let [keeper, behind, wiped] = [0, 1, 2];
    let mut cluster = spec(&ctx, 3).start().await?;
    cluster.wait_equal().await?;
    let identity = Identity {
        cluster_id: cluster.client(0).status().await?.header.unwrap_or_default().cluster_id,
        from_member_id: cluster.id(0, behind).await?,
        to_member_id: cluster.id(0, wiped).await?,
        expected_incarnation: "that of the lost disk".into(),
        ..Identity::default()
    };
    cluster.members[behind].terminate().await?;
    put_when_possible(&cluster.members[keeper], "acknowledged", "yes").await?;
    cluster.members[keeper].kill();
    wipe(&mut cluster.members[wiped])?;
    cluster.members[wiped].spawn()?;
    // The real candidate's request would race with the empty member's own, which ends that member.
    wait_unready(&cluster.members[wiped], &["no quorum"]).await?;
    let endpoint = tonic::transport::Endpoint::from_shared(cluster.members[wiped].peer_url())?;
    let mut peer = PeerClient::new(endpoint.connect().await?);
    let vote = peer.vote(VoteRequest { identity: Some(identity), ..VoteRequest::default() }).await;
    let refusal = vote.err().map(|status| status.message().to_owned()).unwrap_or_default();
    ensure!(refusal.contains("no longer has the data directory"), "{refusal:?}");

    cluster.members[behind].spawn()?;
    must_fail_with(&mut cluster.members[wiped], "lost its data").await?;
    cluster.members[keeper].spawn()?;
    cluster.members[behind].wait_ready().await?;
    ensure!(cluster.client(behind).get("acknowledged").await?.count == 1, "the write is lost");
    Ok(Verdict::Passed)
}

pub async fn replica_of_a_restored_cluster_stops(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = spec(&ctx, 1).start().await?;
    let at = cluster.add_replica(0, "").await?;
    let mut replica = cluster.members.remove(at);
    replica.start().await?;
    replica.wait_logged(HAS_HISTORY).await?;
    let (ctl, backup) = (Ctl::instarctl()?, ctx.directory.join("backup.db"));
    ctl.of(&cluster.members[0]).save(&backup).await?;
    let abandoned = replica.client().put("owner", "abandoned").await?.header.unwrap_or_default();

    wipe(&mut cluster.members[0])?;
    ctl.restore(&cluster, &backup, &[]).await?;
    cluster.start_all().await?;
    let read = tests::client::within(READY_TIMEOUT, replica.client().get("owner")).await;
    ensure!(read.is_err(), "the replica served a linearizable read: {read:?}");
    must_fail_with(&mut replica, "(restored from history ").await?;
    let kept = applied_state_on_disk(&replica).await?.revision;
    ensure!(i64::try_from(kept)? == abandoned.revision, "the replica's data has changed");
    cluster.client(0).put("owner", "new").await?;
    Ok(Verdict::Passed)
}

/// A restore gives the members their first IDs, one of which the overlooked member has seen removed.
pub async fn removal_in_the_old_history_does_not_end_a_restored_member(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = spec(&ctx, 3).start().await?;
    cluster.members[2].wait_logged(HAS_HISTORY).await?;
    put_when_possible(&cluster.members[2], "restored", "yes").await?;
    let (ctl, backup) = (Ctl::instarctl()?, ctx.directory.join("backup.db"));
    ctl.of(&cluster.members[2]).save(&backup).await?;
    cluster.remove(2, cluster.id(2, 0).await?).await?;
    let mut overlooked = cluster.members.remove(2);
    overlooked.wait_logged("removed member").await?;

    cluster.members.iter_mut().try_for_each(wipe)?;
    ctl.restore(&cluster, &backup, &[]).await?;
    cluster.members[0].spawn()?;
    wait_unready(&cluster.members[0], &["no quorum: waiting for", "(restored from history "])
        .await?;
    cluster.members[1].start().await?;
    cluster.members[0].wait_ready().await?;
    ensure!(cluster.client(0).get("restored").await?.count == 1, "the restored key is lost");
    Ok(Verdict::Passed)
}

/// The forced member has the ID, the URL and the data incarnation that the others know. It starts
/// while they cannot answer.
pub async fn forced_cluster_ends_its_ancestor(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = spec(&ctx, 3).start().await?;
    for member in &mut cluster.members {
        member.wait_logged(HAS_HISTORY).await?;
    }
    cluster.members[0].terminate().await?;
    put_when_possible(&cluster.members[1], "owner", "ancestor").await?;
    cluster.members[1..].iter_mut().try_for_each(Member::pause)?;
    let forced = &mut cluster.members[0];
    forced.flags.push("--force-new-cluster".to_owned());
    forced.start().await?;
    forced.client().put("owner", "forced").await?;

    cluster.members[1..].iter_mut().try_for_each(Member::resume)?;
    for mut left in cluster.members.split_off(1) {
        left.wait_exit(READY_TIMEOUT).await?;
        for reason in ["by --force-new-cluster", "data is unchanged", "permanently removed"] {
            ensure!(left.log().contains(reason), "{}", left.log());
        }
    }
    // It replays the ancestor's entries first.
    let joined = cluster.grow(0, false).await?;
    ensure!(cluster.client(joined).get("owner").await?.kvs[0].value == "forced");
    Ok(Verdict::Passed)
}

pub async fn placeholder_of_etcds_database_is_no_backup(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    needs_etcd!();
    let mut cluster = spec(&ctx, 1).start().await?;
    let member = &mut cluster.members[0];
    member.terminate().await?;
    let placeholder = member.data_directory.join("member/snap/db");
    let before = fs::read(&placeholder)?;
    let restored = ctx.directory.join("restored");
    let restore = ["snapshot", "restore", &text(&placeholder), "--skip-hash-check"];
    for tool in [Ctl::etcdutl()?, Ctl::instarctl()?] {
        let output = tool.flags(&restore).run(&["--data-dir", &text(&restored)]).await?;
        ensure!(!output.succeeded(), "the placeholder was restored");
        if restored.exists() {
            fs::remove_dir_all(&restored)?;
        }
    }
    for command in [&["snapshot", "status"][..], &["snapshot", "restore"], &["hashkv"]] {
        let output = Ctl::instarctl()?.flags(command).run(&[&text(&placeholder)]).await?;
        ensure!(output.stderr.contains("snapshot save"), "{command:?}: {}", output.stderr);
    }
    // A directory that an earlier release wrote gets it too.
    fs::remove_dir_all(member.data_directory.join("member/snap"))?;
    member.start().await?;
    ensure!(fs::read(&placeholder)? == before);
    Ok(Verdict::Passed)
}
