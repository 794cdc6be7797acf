//! Which members count towards the majority that starts a take-over.

use anyhow::{Result, ensure};
use instar_config::Environment;
use proto::instar::peer::TakeoverStatus;
use proto::instar::peer::takeover_client::TakeoverClient;
use tests::case::{TestContext, Verdict};
use tests::client::within;
use tests::ctl::Ctl;
use tests::etcd::Release;
use tonic::transport::Endpoint;

use super::facts::{Facts, populate};
use super::{
    DOES_NOT_VOTE, Files, REFUSAL_TIMEOUT, TOOK_OVER, doctor_prints, etcd, is_forwarded, put,
    replace, replace_and_forward, replace_the_rest, replace_together, without_etcd,
    without_older_etcd,
};
use crate::raw::http_with;
use crate::upgrades::version::HOLD;

/// The flags of the first members no longer match the membership: one was added, one removed, and
/// one is a learner.
pub async fn membership_changes_and_learners_are_kept(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without_older_etcd() {
        return Ok(skipped);
    }
    // With the check, etcd rejects changes during its first seconds.
    let spec = etcd(Release::V3_5, 3, &ctx.directory)?.flag("strict-reconfig-check", false);
    let mut cluster = spec.start().await?;
    populate(&cluster.client(0)).await?;
    cluster.grow(0, false).await?;
    let removed = cluster.id(0, 2).await?;
    cluster.remove(0, removed).await?;
    drop(cluster.members.remove(2));
    let learner = cluster.grow(0, true).await?;
    let before = Facts::of(&mut cluster.members[1]).await?;
    let (name, id) = (cluster.members[learner].name.clone(), cluster.id(0, learner).await?);
    let expected = ["as a learner it is not part of a majority", "2 of 3 voters"];
    doctor_prints(&cluster.members[0], &[], &expected).await?;

    // Two of four members, but one of three voters.
    replace(&mut cluster.members[learner])?;
    cluster.members[learner].wait_logged(DOES_NOT_VOTE).await?;
    replace_and_forward(&mut cluster.members[2]).await?;
    before.must_be_on(&mut cluster.members[0]).await?;
    ensure!(is_forwarded(&mut cluster.members[2]).await?, "a learner completed the majority");

    replace_the_rest(&mut cluster).await?;
    for voter in &mut cluster.members[..learner] {
        before.must_be_on(voter).await?;
    }
    let client = cluster.client(learner);
    let status = cluster.members[learner].retry_until_ok(async || client.status().await).await?;
    ensure!(status.is_learner && before.id(&name)? == id, "{status:?}");
    cluster.promote(0, id).await?;
    put(&cluster.members[learner], "through", "the new voter").await?;
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}

/// With two of four members replaced, neither side has a majority, and nothing changes.
pub async fn even_cluster_waits_for_a_majority(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without_etcd() {
        return Ok(skipped);
    }
    let mut cluster = etcd(Release::V3_7, 4, &ctx.directory)?.start().await?;
    populate(&cluster.client(0)).await?;
    let expected = ["it starts when 3 of 4 voters run Instar (0 do)", "next, replace one voter"];
    doctor_prints(&cluster.members[0], &[], &expected).await?;
    let before = Facts::of(&mut cluster.members[3]).await?;

    let mut files = Vec::new();
    for member in &mut cluster.members[..2] {
        member.kill();
        files.push(Files::of(member)?);
        replace(member)?;
        member.wait_logged(DOES_NOT_VOTE).await?;
    }
    // A linearizable read needs a quorum like a write, and leaves nothing in a log.
    let [first, second] = [0, 1].map(|at| cluster.client(at));
    let reads = tokio::join!(
        within(REFUSAL_TIMEOUT, first.get("any")),
        within(REFUSAL_TIMEOUT, second.get("any"))
    );
    ensure!(reads.0.is_err() && reads.1.is_err(), "half of the voters serve: {reads:?}");
    files.iter().try_for_each(Files::must_be_unchanged)?;
    ensure!(cluster.members.iter().all(|it| !it.log().contains(TOOK_OVER)), "half took over");
    // The log and `doctor` give the same advice.
    let advice = "stop all remaining etcd members";
    cluster.members[0].wait_logged(advice).await?;
    doctor_prints(&cluster.members[3], &[], &["(2 do), and etcd has lost its quorum", advice])
        .await?;
    let range =
        http_with(&cluster.members[0].address, "POST", "/v3/kv/range", &[], r#"{"key":"YQ=="}"#)
            .await?;
    ensure!(range.status == "503" && range.body.contains(r#""code":14"#), "{range:?}");

    replace_the_rest(&mut cluster).await?;
    before.must_be_in(&mut cluster).await?;
    Ok(Verdict::Passed)
}

/// The previous release ignores a peer with another environment than its own. The test
/// sends its status.
pub async fn peer_of_the_previous_release_lowers_the_environment(
    ctx: TestContext,
) -> Result<Verdict> {
    if let Some(skipped) = without_etcd() {
        return Ok(skipped);
    }
    let mut cluster = etcd(Release::V3_7, 3, &ctx.directory)?.start().await?;
    populate(&cluster.client(0)).await?;
    let before = Facts::of(&mut cluster.members[1]).await?;
    replace_and_forward(&mut cluster.members[0]).await?;
    let platform = Environment::PREVIOUS.to_string();
    let status = TakeoverStatus {
        cluster_id: before.cluster_id,
        member_id: before.id("m1")?,
        platform: platform.clone(),
        ..TakeoverStatus::default()
    };
    let channel = Endpoint::from_shared(cluster.members[0].peer_url())?.connect().await?;
    let response = TakeoverClient::new(channel).exchange(status).await?.into_inner();
    ensure!(response.platform == platform, "{response:?}");

    // A member of the previous release would keep the upgrade from beginning.
    cluster.members[2].flags.push(HOLD.to_owned());
    replace_together(&mut cluster).await?;
    before.must_be_in(&mut cluster).await?;
    let printed = Ctl::instarctl()?.of(&cluster.members[2]).succeeds("upgrade status").await?;
    let line = printed.lines().find(|line| line.to_lowercase().contains("environment"));
    ensure!(line.is_some_and(|line| line.contains(Environment::PREVIOUS.name())), "{printed}");
    Ok(Verdict::Passed)
}
