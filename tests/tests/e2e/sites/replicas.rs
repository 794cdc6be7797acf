//! Replicas: learners that serve the whole API.

use anyhow::{Result, ensure};
use proto::etcdserverpb::WatchCreateRequest;
use tests::case::{TestContext, Verdict};
use tests::client::Client;
use tests::cluster::ClusterSpec;
use tests::ctl::Ctl;
use tests::needs_instar;
use tests::wait::{eventually, until};
use tests::watching::WatchStream;

use super::{in_zones, purge_log};
use crate::maintenance::corrupt;
use crate::raw::http;

async fn watch(client: &Client, requires_leader: bool) -> Result<WatchStream> {
    let request = WatchCreateRequest { key: "key".into(), start_revision: 1, ..Default::default() };
    Ok(WatchStream::open_with(client, request, false, requires_leader).await?)
}

pub async fn replica_serves_the_whole_api_until_it_is_promoted(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let (voter, ctl) = (cluster.client(0), Ctl::instarctl()?.of(&cluster.members[0]));
    let [at, other] = [cluster.add_replica(0, "").await?, cluster.add_replica(0, "").await?];
    let (id, url) = (cluster.id(0, at).await?, cluster.members[at].peer_url());
    // Adding it again changes nothing, and the flags for it leave out the other replica.
    let add = format!("member add r --peer-urls={url} --replica");
    let added = ctl.succeeds(&add).await?;
    ensure!(added.starts_with(&format!("Member {id:16x} added as replica")), "{added}");
    ensure!(!added.contains(&cluster.members[other].peer_url()), "{added}");
    ctl.fails(&format!("{add} --learner"), "cannot be combined").await?;
    cluster.members[at].start().await?;
    let learner = cluster.grow(0, true).await?;
    let refused = cluster.client(learner).put("key", "").await.err().map(|it| it.to_string());
    ensure!(refused.is_some_and(|it| it.contains("not supported for learner")));

    let replica = cluster.client(at);
    ensure!(replica.members().await?.iter().filter(|it| it.is_learner).count() == 3);
    let stream = watch(&replica, true).await?;
    replica.put("key", "forwarded").await?;
    voter.put("key", "direct").await?;
    ensure!(replica.get("key").await?.kvs[0].value == "direct");
    stream.wait("both events", |log| log.events(0) == 2).await?;
    let lease = replica.grant(0, 60).await?.id;
    ensure!(replica.keep_alive(lease).await?.ttl == 60);
    replica.unlock(&replica.lock("lock", lease).await?.key).await?;
    let on_replica = Ctl::instarctl()?.of(&cluster.members[at]).with_long_timeouts();
    on_replica.succeeds("module install counter --grant counters/").await?;
    on_replica.succeeds(&["module", "call", "counter", "add", r#"{"key":"counters/c"}"#]).await?;
    let queried = on_replica
        .succeeds(&["module", "query", "counter", "get", r#"{"key":"counters/c"}"#])
        .await?;
    ensure!(queried.contains('1'), "{queried}");
    ensure!(http(&cluster.members[at].address, "GET", "/readyz").await?.status.contains("200"));

    cluster.promote(0, id).await?;
    let status = voter.cluster_status().await?;
    ensure!(status.members.iter().filter(|it| it.is_replica).count() == 1, "{status:?}");
    cluster.members[0].retry_until_ok(async || voter.move_leader(id).await).await?;
    replica.put("key", "as the leader").await?;
    Ok(Verdict::Passed)
}

pub async fn cut_off_replica_says_so_and_holds_nothing_back(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = in_zones(&ctx, &["a"])?;
    cluster.start_all().await?;
    let at = cluster.add_replica(0, "b").await?;
    cluster.members[at].start().await?;
    let (voter, replica) = (cluster.client(0), cluster.client(at));
    replica.put("key", "before").await?;
    let (strict, patient) = (watch(&replica, true).await?, watch(&replica, false).await?);

    cluster.isolate(at)?;
    let readiness = async || http(&cluster.members[at].address, "GET", "/readyz").await;
    ensure!(strict.ended().await?.message() == "etcdserver: no leader");
    let cut_off = readiness().await?;
    ensure!(cut_off.status.contains("503") && cut_off.body.contains("cut off"), "{}", cut_off.body);
    voter.put("key", "after").await?;
    ensure!(replica.get_serializable("key").await?.kvs[0].value == "before");
    purge_log(&cluster, 0).await?;

    cluster.heal()?;
    until("the replica is ready", async || Ok(readiness().await?.status.contains("200"))).await?;
    patient.wait("the missed event", |log| log.events(0) == 2).await?;
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}

pub async fn replica_takes_over_after_the_loss_of_all_voters(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let at = cluster.add_replica(0, "b").await?;
    cluster.members[at].start().await?;
    cluster.client(at).put("key", "kept").await?;
    cluster.members[0].kill();

    let replica = &mut cluster.members[at];
    replica.terminate().await?;
    replica.flags.push("--force-new-cluster".to_owned());
    replica.start().await?;
    let client = replica.client();
    client.put("other", "written").await?;
    ensure!(client.get("key").await?.kvs[0].value == "kept");
    eventually("it is the only member, and a voter", async || {
        let members = client.cluster_status().await?.members;
        ensure!(matches!(&members[..], [only] if !only.is_replica && only.zone == "b"));
        Ok(())
    })
    .await?;
    Ok(Verdict::Passed)
}

pub async fn full_or_diverged_replica_stops_only_itself(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let spec = ClusterSpec::new(ctx.subject, 1, &ctx.directory).flag("corrupt-check-time", "100ms");
    let mut cluster = spec.start().await?;
    let at = cluster.add_replica(0, "").await?;
    cluster.members[at].flags.push("--quota-backend-bytes=500000".to_owned());
    cluster.members[at].start().await?;
    let (voter, replica) = (cluster.client(0), cluster.client(at));
    let value = "v".repeat(600_000);
    let refused = replica.put("key", &value).await.err().map(|it| it.to_string());
    ensure!(refused.is_some_and(|it| it.contains("database space exceeded")));
    voter.put("key", &value).await?;
    cluster.wait_equal().await?;

    cluster.members[at].terminate().await?;
    corrupt(&cluster.members[at].data_directory)?;
    cluster.members[at].start().await?;
    let checks = || cluster.members[0].log().matches("finished peer corruption check").count();
    let before = checks();
    until("the hashes are compared", async || Ok(checks() > before + 1)).await?;
    // From here on the digests differ too.
    voter.put("key", "second").await?;
    cluster.members[at].wait_logged("this replica's state differs").await?;
    voter.put("key", "third").await?;
    eventually("the replica has the voter's state", async || cluster.wait_equal().await).await?;
    ensure!(voter.alarms().await?.is_empty(), "the replica has raised an alarm");
    Ok(Verdict::Passed)
}
