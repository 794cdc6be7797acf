//! The ways out of a full disk need nothing that the full disk blocks.

use anyhow::{Context, Result, bail, ensure};
use futures_util::future::join_all;
use proto::etcdserverpb as pb;
use tests::case::{TestContext, Verdict};
use tests::client::{Client, prefix, put_op};
use tests::cluster::{ClusterSpec, Shape};
use tests::needs_instar;
use tests::volume::Volume;
use tests::wait::eventually;

use super::{
    cannot_mount, delete_and_compact, is_refusal, put_batch, put_until_refused, start, value,
};
use crate::metrics::metric;

/// Sends `delete_on_a_large_condition` many times at once. Each may succeed or fail.
pub async fn delete_on_large_conditions(client: Client, count: u64) {
    let request = delete_on_a_large_condition();
    join_all((0..count).map(async |_| client.kv.clone().txn(request.clone()).await)).await;
}

/// A request of the largest size that adds no data.
pub fn delete_on_a_large_condition() -> pb::TxnRequest {
    let compare = pb::Compare {
        target: pb::compare::CompareTarget::Value.into(),
        key: "absent".into(),
        target_union: Some(pb::compare::TargetUnion::Value(value(0, 1_500_000).into())),
        ..Default::default()
    };
    let delete = pb::DeleteRangeRequest { key: "absent".into(), ..Default::default() };
    let success =
        vec![pb::RequestOp { request: Some(pb::request_op::Request::RequestDeleteRange(delete)) }];
    pb::TxnRequest { compare: vec![compare], success, failure: Vec::new() }
}

pub async fn large_conditional_deletes_leave_the_way_out(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let Some((cluster, _volumes)) = start(&ctx, &[64]).await? else { return cannot_mount() };
    let (member, client) = (&cluster.members[0], cluster.client(0));
    put_until_refused(&client).await?;
    join_all((0..4).map(|_| delete_on_large_conditions(cluster.client(0), 12))).await;
    delete_and_compact(&client, "0/").await?;
    member.retry_until_ok(async || client.put("k", "v").await).await?;
    ensure!(!member.log().contains("the reserve is used up"));
    Ok(Verdict::Passed)
}

pub async fn way_out_stays_open_while_another_program_fills(ctx: TestContext) -> Result<Verdict> {
    recovers_beside_a_filler(&ctx).await
}

/// The other program takes all space that the member releases, even for a moment. Whatever the member lost
/// in one round would be missing in the next.
pub async fn recovers_beside_a_filler(ctx: &TestContext) -> Result<Verdict> {
    const ROUNDS: usize = 5;
    const BATCHES: u64 = 100;
    needs_instar!(ctx);
    let Some((cluster, volumes)) = start(ctx, &[96]).await? else { return cannot_mount() };
    let (member, client) = (&cluster.members[0], cluster.client(0));
    for number in 0..BATCHES {
        put_batch(&client, number).await?;
    }
    let filler = volumes[0].keep_filling()?;
    let mut taken = Vec::new();
    for round in 0..ROUNDS {
        taken.push(put_until_refused(&client).await?);
        join_all((0..2).map(|_| delete_on_large_conditions(cluster.client(0), 8))).await;
        client.delete_range(prefix("0/")).await?;
        delete_and_compact(&client, "1/").await?;
        for number in 0..BATCHES / 2 {
            let put = member.retry_until_ok(async || put_batch(&client, number).await).await;
            put.with_context(|| format!("round {round}, batch {number}"))?;
        }
        ensure!(!member.log().contains("the reserve is used up"), "in round {round}");
    }
    filler.stop()?;
    ctx.note(format!("the rounds took {taken:?} batches"));
    // The first round competed with the other program for the free space. Any round can end early, before
    // the member has found all of its free pages.
    let last = taken[ROUNDS - 2].max(taken[ROUNDS - 1]);
    ensure!(last >= taken[1] * 3 / 4, "the member has lost space: {taken:?}");
    Ok(Verdict::Passed)
}

/// Such puts are refused while the member still has some room, so its level is not low.
pub async fn largest_puts_resume_after_a_compaction(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let spec = ClusterSpec::new(ctx.subject, 1, &ctx.directory);
    let mut cluster =
        spec.flag("max-request-bytes", 10 << 20).flag("auto-defrag", false).prepare()?;
    let Ok(_volume) = Volume::mount(&cluster.members[0].data_directory, 110) else {
        return cannot_mount();
    };
    cluster.start_all().await?;
    let (member, client) = (&cluster.members[0], cluster.client(0));
    let large = value(0, 2_000_000).repeat(5);
    for number in 0_u64.. {
        put_batch(&client, number).await?;
        if metric(&member.address, "instar_disk_room_bytes").await? < f64::from(12 << 20) {
            break;
        }
    }
    client.delete_range(prefix("0/")).await?;
    // The last page of the file stays in use, so the file cannot shrink.
    client.put("kept", &value(0, 100_000)).await?;
    delete_and_compact(&client, "1/").await?;
    member.retry_until_ok(async || client.put("large", &large).await).await?;
    Ok(Verdict::Passed)
}

/// The compaction keeps the tombstones of its own revision, which are as large as the rows were.
pub async fn store_of_long_keys_has_room_after_one_compaction(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let Some((cluster, _volumes)) = start(&ctx, &[32]).await? else { return cannot_mount() };
    let client = cluster.client(0);
    for number in 0..1_000 {
        let put = |key: u64| put_op(&format!("index/{}", value(number * 128 + key, 400)), "");
        match client.txn_of((0..128).map(put).collect()).await {
            Err(status) if is_refusal(&status) => {
                delete_and_compact(&client, "index/").await?;
                cluster.members[0].retry_until_ok(async || put_batch(&client, 0).await).await?;
                return Ok(Verdict::Passed);
            }
            put => _ = put?,
        }
    }
    bail!("no write was refused")
}

/// That is how a cluster moves to larger volumes.
pub async fn member_with_little_room_sends_a_snapshot_slowly(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let Some((mut cluster, _volumes)) = start(&ctx, &[96]).await? else { return cannot_mount() };
    let batches = put_until_refused(&cluster.client(0)).await?;
    let added = cluster.add(0, true).await?;
    cluster.shape_all(Shape::throttled(8 << 20))?;
    cluster.members[added].spawn()?;
    let (learner, key) = (&cluster.members[added], format!("0/{}/0", batches - 1));
    eventually("the learner has the data", async || {
        ensure!(learner.client().get_serializable(&key).await?.count == 1, "{key} is missing");
        Ok(())
    })
    .await?;
    Ok(Verdict::Passed)
}
