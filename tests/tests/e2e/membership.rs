//! Tests of membership changes, mostly while clients write.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tests::case::{TestContext, Verdict};
use tests::client::Client;
use tests::cluster::{Cluster, ClusterSpec, Fault};
use tests::load::Ledger;
use tests::wait::Wait;
use tonic::{Code, Status};

use crate::raw;

const WRITERS: usize = 16;
const PUTS_BETWEEN: u64 = 200;
const SNAPSHOT_COUNT: u64 = 100;
/// The number of rounds in the cases that repeat.
const ROUNDS: u64 = 6;
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);
/// The log lines with which Instar and etcd report an installed snapshot.
const SNAPSHOT_APPLIED: [&str; 2] = ["applied a snapshot", "applied snapshot"];

/// Waits until all other members have purged the entries after `last_index`, so that member
/// `behind` needs a snapshot to catch up.
///
/// Under load, Instar's log may be thousands of entries over its target length. etcd compacts its
/// log at once and has no metric for it.
pub async fn wait_until_purged(cluster: &Cluster, behind: usize, last_index: u64) -> Result<()> {
    let wait = Wait::new(&format!("entry {} is purged", last_index + 1));
    for member in (0..cluster.members.len()).filter(|at| *at != behind) {
        loop {
            let page = raw::http(&cluster.members[member].address, "GET", "/metrics").await?.body;
            let first = page.lines().find_map(|line| line.strip_prefix("instar_log_first_index "));
            let Some(first) = first else { return Ok(()) };
            if first.parse::<u64>()? > last_index + 1 {
                break;
            }
            wait.pause(&format!("the log of member {member} starts at {first}")).await?;
        }
    }
    Ok(())
}

/// A cluster whose members keep few log entries, so that one that lags needs a snapshot.
pub fn with_short_log(ctx: &TestContext, members: usize) -> ClusterSpec {
    let spec = ClusterSpec::new(ctx.subject, members, &ctx.directory);
    let spec = spec.flag("snapshot-count", SNAPSHOT_COUNT);
    if ctx.is_instar() { spec } else { spec.flag("snapshot-catchup-entries", SNAPSHOT_COUNT) }
}

/// Whether the log of a member's current run reports an installed snapshot.
pub fn got_snapshot(log: &str) -> bool {
    SNAPSHOT_APPLIED.iter().any(|line| log.contains(line))
}

async fn members(cluster: &Cluster, at: usize) -> Result<Vec<pb::Member>> {
    let client = cluster.client(at);
    cluster.members[at].retry_until_ok(async || client.members().await).await
}

/// A cluster grows from one member to five and shrinks to three under load, without losing an
/// acknowledged write.
pub async fn grows_and_shrinks_under_load(ctx: TestContext) -> Result<Verdict> {
    let plan =
        ClusterSpec::new(ctx.subject, 1, &ctx.directory).flag("snapshot-count", SNAPSHOT_COUNT);
    let mut cluster = plan.start().await?;
    let ledger = Ledger::start("grow", &[cluster.members[0].address.clone()], WRITERS);
    for _ in 0..4 {
        ledger.wait_progress(PUTS_BETWEEN).await?;
        cluster.grow(0, false).await?;
    }
    ensure!(members(&cluster, 0).await?.len() == 5, "expected five members");
    ledger.wait_progress(PUTS_BETWEEN).await?;
    // Remove the leader, unless the clients are connected to it, and then a follower.
    let leader = cluster.leader().await?;
    for at in [if leader == 0 { 4 } else { leader }, 1] {
        cluster.shrink(0, at).await?;
        ledger.wait_progress(PUTS_BETWEEN).await?;
    }
    ensure!(members(&cluster, 0).await?.len() == 3, "expected three members");
    let tally = ledger.stop_and_audit(&cluster.client(0)).await?;
    let revision = cluster.wait_equal().await?;
    ctx.note(format!("{tally:?}, equal at revision {revision}"));
    // The new members are voters, so the cluster tolerates the loss of one member.
    cluster.members[2].kill();
    let client = cluster.client(0);
    cluster.members[0].retry_until_ok(async || client.put("k", "v").await).await?;
    Ok(Verdict::Passed)
}

/// A member that lost its data is rejected under its old ID, and rejoins under a new one.
pub async fn member_with_lost_data_is_replaced(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    let client = cluster.client(0);
    client.put("k", "v").await?;
    cluster.wait_equal().await?;
    let old = cluster.id(0, 2).await?;
    cluster.members[2].kill();
    fs::remove_dir_all(&cluster.members[2].data_directory)?;
    let described = members(&cluster, 0).await?;
    if ctx.is_instar() {
        // etcd readmits the member with state "existing", although it has lost its vote.
        let fresh = cluster.members[2].flags.clone();
        for is_existing in [false, true] {
            if is_existing {
                cluster.members[2].set_initial_cluster(&described);
            }
            cluster.members[2].spawn()?;
            let exit = cluster.members[2].wait_exit(EXIT_TIMEOUT).await?;
            ensure!(!exit.status.success(), "the member started without its data");
            let log = cluster.members[2].log();
            let expected = ["has already been bootstrapped", "it has lost its data"];
            ensure!(expected.iter().any(|line| log.contains(line)), "{log}");
            if cluster.members[2].data_directory.exists() {
                fs::remove_dir_all(&cluster.members[2].data_directory)?;
            }
        }
        cluster.members[2].flags = fresh;
    }
    cluster.remove(0, old).await?;
    let url = cluster.members[2].peer_url();
    let added = cluster.members[0].retry_until_ok(async || client.member_add(&url, false).await);
    let added = added.await?;
    let new = added.member.context("the member")?.id;
    ensure!(new != old, "member ID {old:x} was reused");
    cluster.members[2].set_initial_cluster(&added.members);
    cluster.members[2].start().await?;
    cluster.wait_equal().await?;
    ensure!(cluster.id(0, 2).await? == new, "the member does not use the new ID");
    Ok(Verdict::Passed)
}

/// A member that joins after the log was purged receives a snapshot.
pub async fn new_member_receives_snapshot(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = with_short_log(&ctx, 1).start().await?;
    let ledger = Ledger::start("before", &[cluster.members[0].address.clone()], WRITERS);
    ledger.wait_progress(3_000).await?;
    let new_member = cluster.grow(0, false).await?;
    ensure!(
        got_snapshot(&cluster.members[new_member].log()),
        "the new member received no snapshot"
    );
    ledger.stop_and_audit(&cluster.client(new_member)).await?;
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}

/// A restarted or newly added member serves no requests until it has caught up with earlier writes.
pub async fn member_catches_up_before_serving(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    let client = cluster.client(0);
    for round in 0..ROUNDS {
        let key = format!("k{round}");
        cluster.members[2].kill();
        cluster.members[0].retry_until_ok(async || client.put(&key, "v").await).await?;
        cluster.members[2].spawn()?;
        expect_caught_up(&cluster, 2, &key).await?;
        cluster.members[2].wait_ready().await?;
    }
    let new_member = cluster.add(0, false).await?;
    cluster.members[new_member].spawn()?;
    expect_caught_up(&cluster, new_member, "k0").await?;
    Ok(Verdict::Passed)
}

/// Checks that the first response of a starting member contains `key`.
async fn expect_caught_up(cluster: &Cluster, at: usize, key: &str) -> Result<()> {
    let client = cluster.client(at);
    let first = cluster.members[at].retry_until_ok(async || client.get_serializable(key).await);
    let first = first.await?;
    let revision = first.header.as_ref().map(|header| header.revision);
    ensure!(first.kvs.len() == 1, "member {at} served stale revision {revision:?}");
    Ok(())
}

/// A removed member exits and logs the reason, even if it was down during the removal. It cannot
/// rejoin.
pub async fn removed_members_stop(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(ctx.subject, 5, &ctx.directory).start().await?;
    let expected = "the member has been permanently removed from the cluster";
    let leader = cluster.leader().await?;
    let others: Vec<usize> = (0..5).filter(|&at| at != leader).collect();

    // Remove a member that is down.
    let down = others[0];
    let id = cluster.id(leader, down).await?;
    cluster.members[down].kill();
    cluster.remove(leader, id).await?;
    for _ in 0..2 {
        cluster.members[down].spawn()?;
        cluster.members[down].wait_exit(EXIT_TIMEOUT).await?;
        let log = cluster.members[down].log();
        ensure!(log.contains(expected), "{log}");
    }
    // The leader removes itself: the request succeeds, and another member takes over.
    let id = cluster.id(leader, leader).await?;
    let client = cluster.client(leader);
    let left = cluster.members[leader].retry_until_ok(async || client.member_remove(id).await);
    ensure!(left.await?.len() == 3, "expected three members");
    cluster.members[leader].wait_exit(EXIT_TIMEOUT).await?;
    ensure!(cluster.members[leader].log().contains(expected), "the leader did not log its removal");
    cluster.members[leader].spawn()?;
    let exit = cluster.members[leader].wait_exit(EXIT_TIMEOUT).await?;
    ensure!(cluster.members[leader].log().contains(expected), "{exit:?}");
    let next = cluster.client(others[1]);
    cluster.members[others[1]].retry_until_ok(async || next.put("k", "v").await).await?;
    Ok(Verdict::Passed)
}

/// After two of three members are lost, `--force-new-cluster` lets the third continue with all
/// data, and the cluster can grow again.
pub async fn force_new_cluster_recovers_from_quorum_loss(ctx: TestContext) -> Result<Verdict> {
    let plan =
        ClusterSpec::new(ctx.subject, 3, &ctx.directory).flag("snapshot-count", SNAPSHOT_COUNT);
    let mut cluster = plan.start().await?;
    let addresses = cluster.addresses();
    let ledger = Ledger::start("forced", &addresses, WRITERS);
    ledger.wait_progress(1_000).await?;
    ledger.stop_and_audit(&cluster.client(0)).await?;
    let before = cluster.wait_equal().await?;
    let id = cluster.id(0, 0).await?;
    // A follower can apply entries before they are on its own disk. Without the third member, a
    // write needs this member's disk, and so do all earlier ones.
    cluster.members[2].kill();
    let client = cluster.client(0);
    cluster.members[0].retry_until_ok(async || client.delete("absent", "").await).await?;
    cluster.kill_all();
    let mut lost = cluster.members.split_off(1);

    cluster.members[0].flags.push("--force-new-cluster".into());
    cluster.members[0].start().await?;
    let client = cluster.client(0);
    let kept =
        client.range(pb::RangeRequest { revision: before, ..tests::client::everything() }).await?;
    ensure!(kept.kvs.iter().any(|it| it.mod_revision == before), "revision {before} is lost");
    let alone = members(&cluster, 0).await?;
    ensure!(alone.len() == 1 && alone[0].id == id, "{alone:?}");
    client.put("k", "alone").await?;
    cluster.members[0].kill();
    cluster.members[0].flags.retain(|flag| flag != "--force-new-cluster");
    cluster.members[0].start().await?;
    if ctx.is_instar() {
        // A lost member that returns finds that it has been removed.
        lost[0].spawn()?;
        lost[0].wait_exit(EXIT_TIMEOUT).await?;
        ensure!(lost[0].log().contains("permanently removed"), "{}", lost[0].log());
    }
    cluster.grow(0, false).await?;
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}

fn rejection<T: std::fmt::Debug>(response: Result<T, Status>) -> Option<(Code, String)> {
    response.err().map(|status| (status.code(), status.message().to_owned()))
}

/// A learner serves only the requests that etcd allows, and can be promoted once it has caught up.
pub async fn learner_is_restricted_until_promoted(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let client = cluster.client(0);
    for at in 0..200 {
        client.put(&format!("k{at}"), "v").await?;
    }
    let at = cluster.add(0, true).await?;
    let id = cluster.id(0, at).await?;
    let early = rejection(client.member_promote(id).await);
    let text = "etcdserver: can only promote a learner member which is in sync with leader";
    ensure!(early == Some((Code::FailedPrecondition, text.into())), "{early:?}");
    client.put("k0", "an absent learner does not affect the quorum").await?;

    cluster.members[at].start().await?;
    let learner = cluster.client(at);
    let status = cluster.members[at].retry_until_ok(async || learner.status().await).await?;
    ensure!(status.is_learner, "{status:?}");
    let has_key = async || match learner.get_serializable("k0").await {
        Ok(response) if response.kvs.is_empty() => Err(Status::unavailable("nothing yet")),
        other => other,
    };
    cluster.members[at].retry_until_ok(has_key).await?;
    let not_for_learners =
        Some((Code::FailedPrecondition, "etcdserver: rpc not supported for learner".to_owned()));
    for (what, response) in [
        ("get", rejection(learner.get("k0").await)),
        ("put", rejection(learner.put("k0", "w").await)),
        ("member list", rejection(learner.members().await)),
        ("member add", rejection(learner.member_add("http://127.0.0.1:1", true).await)),
        ("hash", rejection(learner.hash_kv(0).await)),
        ("move leader", rejection(learner.move_leader(id).await)),
        ("grant", rejection(learner.grant(1, 60).await)),
        ("time to live", rejection(learner.time_to_live(1).await)),
        ("keep alive", rejection(learner.keep_alive(1).await)),
    ] {
        ensure!(response == not_for_learners, "{what}: {response:?}");
    }
    let snapshot = learner.maintenance.clone().snapshot(pb::SnapshotRequest {}).await?;
    let first = snapshot.into_inner().message().await?.context("a snapshot")?;
    ensure!(first.remaining_bytes > 0, "{} bytes are left", first.remaining_bytes);
    let bad = rejection(client.move_leader(id).await);
    let text = "etcdserver: bad leader transferee";
    ensure!(bad == Some((Code::FailedPrecondition, text.into())), "{bad:?}");

    let promoted =
        cluster.members[0].retry_until_ok(async || client.member_promote(id).await).await?;
    ensure!(promoted.iter().all(|member| !member.is_learner), "{promoted:?}");
    cluster.members[at].retry_until_ok(async || learner.put("k0", "x").await).await?;
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}

/// A promotion is stored atomically with the state, so it survives killing all members. etcd 3.5
/// wrote it to only one of its two stores, and promoted members were learners again after the
/// upgrade to 3.6.
pub async fn promotion_survives_restarts(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let client = cluster.client(0);
    let at = cluster.grow(0, true).await?;
    let id = cluster.id(0, at).await?;
    cluster.members[0].retry_until_ok(async || client.member_promote(id).await).await?;
    for round in 0..3 {
        cluster.kill_all();
        cluster.start_all().await?;
        let listed = members(&cluster, at).await?;
        ensure!(listed.iter().all(|member| !member.is_learner), "round {round}: {listed:?}");
        let promoted = cluster.client(at);
        cluster.members[at].retry_until_ok(async || promoted.put("k", "v").await).await?;
    }
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}

/// MoveLeader transfers leadership to the given member, and is rejected by followers.
pub async fn move_leader_transfers_leadership(ctx: TestContext) -> Result<Verdict> {
    let cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    for _ in 0..3 {
        let leader = cluster.leader().await?;
        let to = (leader + 1) % 3;
        let id = cluster.id(leader, to).await?;
        let not_leader = rejection(cluster.client(to).move_leader(id).await);
        let text = "etcdserver: not leader";
        ensure!(not_leader == Some((Code::FailedPrecondition, text.into())), "{not_leader:?}");
        cluster.client(leader).move_leader(id).await?;
        ensure!(cluster.leader().await? == to, "leadership was not transferred");
        let client = cluster.client(leader);
        cluster.members[leader].retry_until_ok(async || client.put("k", "v").await).await?;
    }
    Ok(Verdict::Passed)
}

/// After MemberUpdate, the other members reach a member at its new peer URL. As in etcd, a stale
/// `--initial-cluster` does not prevent a restart.
pub async fn peer_url_can_be_updated(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    let client = cluster.client(0);
    let id = cluster.id(0, 2).await?;
    cluster.members[2].kill();
    let (from, to) = (
        cluster.members[2].peer_url(),
        format!("http://127.0.0.1:{}", tests::cluster::free_port()),
    );
    let update = cluster.members[0]
        .retry_until_ok(async || client.member_update(id, vec![to.clone()]).await)
        .await?;
    ensure!(update.iter().any(|member| member.peer_ur_ls == [to.clone()]), "{update:?}");
    for flag in &mut cluster.members[2].flags {
        // Keep the original `--initial-cluster`.
        if !flag.starts_with("--initial-cluster=") {
            *flag = flag.replace(&from, &to);
        }
    }
    client.put("k", "v").await?;
    cluster.members[2].start().await.context("restart with the original --initial-cluster")?;
    cluster.wait_equal().await?;
    cluster.members[2].terminate().await?;
    cluster.members[2].flags.retain(|flag| !flag.starts_with("--initial-cluster="));
    cluster.members[2].flags.push(format!("--initial-cluster=m2={to}"));
    cluster.members[2].flags.push("--initial-cluster-state=existing".into());
    cluster.members[2].start().await.context("restart with only itself in --initial-cluster")?;
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}

/// Adds and removes members at random, and kills or partitions a member, often the leader, during
/// each change.
pub async fn changes_survive_faults(ctx: TestContext) -> Result<Verdict> {
    let plan =
        ClusterSpec::new(ctx.subject, 3, &ctx.directory).flag("snapshot-count", SNAPSHOT_COUNT);
    let mut cluster = plan.with_links().start().await?;
    let mut random = StdRng::seed_from_u64(ctx.seed);
    let ledger = Ledger::start("churn", &[cluster.members[0].address.clone()], WRITERS);
    let started = Instant::now();
    let mut changes = Vec::new();
    for _ in 0..ROUNDS * ctx.scale {
        ledger.wait_progress(PUTS_BETWEEN).await?;
        let grows = cluster.members.len() <= 3 || random.random_bool(0.4);
        let id = if grows {
            None
        } else {
            let others: Vec<usize> = (1..cluster.members.len()).collect();
            let at = *others.choose(&mut random).context("a member")?;
            Some((at, cluster.id(0, at).await?))
        };
        let client = cluster.client(0);
        let victim = if random.random_bool(0.5) {
            cluster.leader().await?
        } else {
            random.random_range(0..cluster.members.len())
        };
        let new_member = cluster.new_member(&format!("n{}", changes.len()))?;
        let url = new_member.peer_url();
        let change = tokio::spawn(async move {
            // The result is ignored: the member list shows later whether the change was applied.
            match id {
                None => drop(client.member_add(&url, false).await),
                Some((_, id)) => drop(client.member_remove(id).await),
            }
        });
        let fault = inject_fault(&mut cluster, victim, &mut random).await?;
        change.await?;
        let leaves = id.is_some_and(|(at, _)| at == victim);
        if !leaves && fault == Fault::Kill {
            cluster.members[victim].start().await?;
        }
        let kind = match id {
            None => {
                let url = new_member.peer_url();
                join(&mut cluster, new_member, &url).await?;
                "added"
            }
            Some((at, id)) => {
                cluster.remove(0, id).await?;
                let mut gone = cluster.members.remove(at);
                if gone.is_started() {
                    gone.wait_exit(EXIT_TIMEOUT).await?;
                }
                "removed"
            }
        };
        changes.push(kind);
    }
    ledger.wait_progress(PUTS_BETWEEN).await?;
    let listed = members(&cluster, 0).await?;
    ensure!(listed.len() == cluster.members.len(), "{listed:?}");
    let tally = ledger.stop_and_audit(&cluster.client(0)).await?;
    let revision = cluster.wait_equal().await?;
    let took = started.elapsed();
    ctx.note(format!(
        "seed {}, {changes:?}, {tally:?}, equal at revision {revision} after {took:?}",
        ctx.seed
    ));
    Ok(Verdict::Passed)
}

/// Kills a member or partitions it for a while, at a random point of a membership change.
async fn inject_fault(cluster: &mut Cluster, victim: usize, random: &mut StdRng) -> Result<Fault> {
    tokio::time::sleep(Duration::from_millis(random.random_range(0..60))).await;
    let fault = *[Fault::Kill, Fault::Isolate].choose(random).context("a fault")?;
    cluster.inject_fault(victim, fault)?;
    tokio::time::sleep(Duration::from_millis(random.random_range(0..700))).await;
    // Heal the partition, because the change may be waiting for the partitioned member.
    if fault == Fault::Isolate {
        cluster.heal()?;
    }
    Ok(fault)
}

/// Adds a member if it has not been added yet, and starts it.
async fn join(
    cluster: &mut Cluster,
    mut new_member: tests::cluster::Member,
    url: &str,
) -> Result<()> {
    let client: Client = cluster.client(0);
    let listed = async || {
        let is_listed = |members: &Vec<pb::Member>| {
            members.iter().any(|member| member.peer_ur_ls.iter().any(|each| each == url))
        };
        match client.members().await {
            Ok(members) if is_listed(&members) => Ok(members),
            Ok(_) => match client.member_add(url, false).await {
                Ok(added) => Ok(added.members),
                Err(status) => Err(status),
            },
            Err(status) => Err(status),
        }
    };
    let members = cluster.members[0].retry_until_ok(listed).await?;
    new_member.set_initial_cluster(&members);
    new_member.start().await?;
    cluster.members.push(new_member);
    Ok(())
}
