//! Connections that are lost while the hosts at both ends live, and a host that dies.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use proto::etcdserverpb as pb;
use proto::instar::v1::ServingState;
use tests::case::{TestContext, Verdict};
use tests::client::within;
use tests::cluster::{Cluster, Direction, NetworkHost, PEER_PORT, Packets, Program};
use tests::ctl::Ctl;
use tests::wait::{Wait, until};
use tests::watching::WatchStream;
use tests::{needs_etcd, needs_instar};

use super::{
    ATTEMPT_TIMEOUT, CANNOT_COMMIT, REDIALS, drop_large_packets, random_text, roles, spec,
    wait_for_state, with_all_endpoints,
};
use crate::diagnosis::{finds_nothing, names};
use crate::metrics::metric;

/// A lost connection for heartbeats shows only after an election timeout or two.
const OBSERVED_TIME: Duration = Duration::from_secs(3);
/// By how much the longest pause may exceed etcd's. The timers of TCP would take 25 s more.
const PAUSE_ALLOWANCE: Duration = Duration::from_secs(2);

/// With the third member stopped, every write needs that connection.
pub async fn lost_connection_for_entries_is_replaced(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = spec(&ctx, ctx.subject, 3).start().await?;
    let [leader, follower, third] = roles(&cluster).await?;
    cluster.members[third].kill();
    let client = cluster.client(leader);
    client.put("large", &random_text(500_000)).await?;
    let connections = cluster.peer_connections(leader, follower)?;
    let carrier = connections.iter().max_by_key(|it| it.bytes).context("no connection")?;
    cluster.drop_packets(&Packets::of(carrier, Direction::Both))?;
    cluster.members[leader].retry_until_ok(async || client.put("key", "after").await).await?;
    ensure!(cluster.members[leader].log().contains(REDIALS), "another timer has ended the pause");
    Ok(Verdict::Passed)
}

/// The new leader has purged its first entries, and does not know yet which ones the follower has.
pub async fn new_leader_replaces_a_lost_connection(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let spec = spec(&ctx, ctx.subject, 3).flag("snapshot-count", 100);
    let cluster = spec.flag("snapshot-catchup-entries", 100).start().await?;
    let [leader, follower, third] = roles(&cluster).await?;
    let (client, member) = (cluster.client(leader), &cluster.members[leader]);
    until("the leader has purged its log", async || {
        try_join_all((0..100).map(|_| client.put("key", "before"))).await?;
        Ok(metric(&member.address, "instar_log_first_index").await? > 1.0)
    })
    .await?;
    client.put("large", &random_text(500_000)).await?;
    cluster.wait_equal().await?;
    let connections = cluster.peer_connections(leader, follower)?;
    let carrier = connections.iter().max_by_key(|it| it.bytes).context("no connection")?;

    client.move_leader(cluster.id(leader, third).await?).await?;
    cluster.drop_packets(&Packets::of(carrier, Direction::Both))?;
    cluster.client(third).move_leader(cluster.id(third, leader).await?).await?;
    let behind = cluster.client(follower);
    cluster.members[follower].retry_until_ok(async || behind.put("key", "after").await).await?;
    ensure!(member.log().contains(REDIALS), "another timer has ended the pause");
    Ok(Verdict::Passed)
}

pub async fn each_lost_connection_is_replaced(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    needs_etcd!();
    let (own, etcd) =
        tokio::try_join!(longest_pause(&ctx, Program::Instar), longest_pause(&ctx, Program::Etcd))?;
    ensure!(own <= etcd + PAUSE_ALLOWANCE, "requests paused for {own:?}, and on etcd for {etcd:?}");
    Ok(Verdict::Passed)
}

/// Loses each connection between the members in turn, in each direction.
async fn longest_pause(ctx: &TestContext, program: Program) -> Result<Duration> {
    let cluster = spec(ctx, program, 3).start().await?;
    let mut longest = Duration::ZERO;
    for direction in [Direction::FromDialer, Direction::ToDialer, Direction::Both] {
        let mut pauses = Vec::new();
        for (from, to) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
            for connection in cluster.peer_connections(from, to)? {
                cluster.drop_packets(&Packets::of(&connection, direction))?;
                pauses.push(pause(&cluster).await?);
                cluster.heal()?;
            }
        }
        ensure!(pauses.len() >= 8, "{program:?} has only {} connections", pauses.len());
        ctx.note(format!("{program:?}, {direction:?}: {pauses:.1?}"));
        longest = pauses.into_iter().fold(longest, Duration::max);
    }
    Ok(longest)
}

/// The longest time for which a member serves no write and read.
async fn pause(cluster: &Cluster) -> Result<Duration> {
    let began = Instant::now();
    let observe = async |at| {
        let client = cluster.client(at);
        let (mut served, mut longest) = (began, Duration::ZERO);
        while served < began + OBSERVED_TIME {
            let serve = async || {
                within(ATTEMPT_TIMEOUT, client.put("key", "value")).await?;
                Ok(within(ATTEMPT_TIMEOUT, client.get("key")).await?)
            };
            Wait::new(&format!("member {at} serves")).eventually(serve).await?;
            longest = longest.max(std::mem::replace(&mut served, Instant::now()).elapsed());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        anyhow::Ok(longest)
    };
    Ok(try_join_all((0..3).map(observe)).await?.into_iter().max().unwrap_or_default())
}

pub async fn leader_that_cannot_commit_lets_another_lead(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = spec(&ctx, ctx.subject, 3).start().await?;
    let [leader, follower, third] = roles(&cluster).await?;
    let (old, other) = (&cluster.members[leader], &cluster.members[follower]);
    let ctl = Ctl::instarctl()?.at(&other.address);
    drop_large_packets(&cluster, leader)?;
    let lost = format!("the network loses large packets between {} and ", old.name);
    names(&ctl, &[&lost, "512 bytes arrive, and 2048 do not"]).await?;

    let (client, large) = (other.client(), random_text(3_000));
    ensure!(within(ATTEMPT_TIMEOUT, old.client().put("large", &large)).await.is_err());
    other.retry_until_ok(async || client.put("large", &large).await).await?;
    let log = old.log();
    let line = log.lines().find(|line| line.contains(CANNOT_COMMIT)).context("it logs no cause")?;
    ensure!([follower, third].iter().all(|at| line.contains(&format!("m{at}"))), "{line}");
    wait_for_state(old, ServingState::NoEntries).await?;
    let term = client.status().await?.raft_term;

    cluster.heal()?;
    wait_for_state(old, ServingState::Serving).await?;
    cluster.wait_equal().await?;
    finds_nothing(&ctl).await?;
    ensure!(client.status().await?.raft_term == term, "the leadership has moved again");
    Ok(Verdict::Passed)
}

pub async fn doctor_names_a_closed_peer_port(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = spec(&ctx, ctx.subject, 3).start().await?;
    let hosts = cluster.hosts(&[0, 1, 2])?;
    cluster.drop_packets(&Packets::between(&hosts, &hosts).on_port(PEER_PORT))?;
    let ctl = Ctl::instarctl()?.flags("--command-timeout=2s");
    let (one, all) = (ctl.at(&cluster.members[0].address), with_all_endpoints(&ctl, &cluster));
    let expected = ["no quorum", "a majority of the members is running", "firewall"];
    tokio::try_join!(names(&one, &expected), names(&all, &expected))?;
    // After a restart, a member without a quorum serves no gRPC call, so none lists the members.
    cluster.kill_all();
    cluster.members.iter_mut().try_for_each(|member| member.spawn())?;
    names(&all, &expected).await?;
    Ok(Verdict::Passed)
}

/// An idle client and one that does not read keep theirs.
pub async fn dead_host_loses_its_watchers(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = spec(&ctx, ctx.subject, 1).start().await?;
    let (member, client) = (&cluster.members[0], cluster.client(0));
    let request =
        |key: &'static str| pb::WatchCreateRequest { key: key.into(), ..Default::default() };
    let watchers = async || metric(&member.address, "etcd_debugging_mvcc_watcher_total").await;
    let mut host = NetworkHost::new()?;
    let _lost = WatchStream::open(&host.client(&member.target())?, request("busy")).await?;
    let idle = WatchStream::open(&member.client(), request("idle")).await?;
    // Nobody reads this command's output, so it stops reading too.
    let _blocked = Ctl::instarctl()?.of(member).spawn("watch busy")?;
    until("there are three watchers", async || Ok(watchers().await? == 3.0)).await?;

    host.power_off()?;
    let value = random_text(50_000);
    let wait = Wait::new("the dead host's watcher is gone").every(Duration::from_millis(250));
    let is_gone = async || {
        client.put("busy", &value).await?;
        Ok(watchers().await? < 3.0)
    };
    wait.until(is_gone).await?;
    ensure!(member.log().contains(&format!("\"{}:", host.address)), "another client was closed");
    client.put("idle", "value").await?;
    idle.wait("the idle watcher gets its event", |log| log.events(0) == 1).await?;
    ensure!(watchers().await? == 2.0);
    Ok(Verdict::Passed)
}
