//! Leases expire on time, never early and not much late, whatever happens to the members.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::mvccpb::Event;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tests::case::{TestContext, Verdict};
use tests::check::leases::{Health, LeaseObservation, LeaseRecording, LeaseState, check_lease};
use tests::client::{Client, prefix, within};
use tests::cluster::{Cluster, ClusterSpec, Fault, Program};
use tests::condition::Condition;
use tests::needs_etcd;
use tests::wait::Wait;
use tests::watching::{WatchStream, WatchUpdate};
use tokio::task::JoinSet;
use tonic::{Code, Status};

use crate::membership::wait_until_purged;

const LEASES: i64 = 24;
const KEYS_PER_LEASE: usize = 3;
const REQUEST_TIMEOUT: Duration = Duration::from_millis(700);
/// The interval between reads of a lease's keys.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The members' election timeout in these tests. A new leader extends every lease by this much.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(1_000);

/// The client of one lease. It renews the lease for a while, then watches it expire.
struct Holder {
    timeout: Duration,
    id: i64,
    ttl_s: u64,
    renew_for: Duration,
    members: Vec<Client>,
    random: StdRng,
    epoch: Instant,
    seen: Vec<LeaseObservation>,
}

impl Holder {
    fn member(&mut self) -> Client {
        let at = self.random.random_range(0..self.members.len());
        self.members[at].clone()
    }

    /// Sends a request and records what it observed, if it got a response.
    async fn observe(
        &mut self,
        request: impl Future<Output = Result<Option<LeaseState>, Status>>,
    ) -> Option<LeaseState> {
        let sent = self.epoch.elapsed();
        let what = within(self.timeout, request).await.ok().flatten()?;
        self.seen.push(LeaseObservation { sent, received: self.epoch.elapsed(), what });
        Some(what)
    }

    async fn keep_alive(&mut self) -> Option<LeaseState> {
        let (client, id) = (self.member(), self.id);
        let request = async move {
            let response = client.keep_alive(id).await?;
            Ok(Some(if response.ttl > 0 { LeaseState::Renewed } else { LeaseState::Gone }))
        };
        self.observe(request).await
    }

    async fn read_keys(&mut self) -> Option<LeaseState> {
        let (client, id) = (self.member(), self.id);
        let request = async move {
            let found = client.range(prefix(&directory(id))).await?;
            Ok(Some(if found.count == KEYS_PER_LEASE as i64 {
                LeaseState::Present
            } else {
                LeaseState::Gone
            }))
        };
        self.observe(request).await
    }

    async fn run(mut self) -> Result<LeaseRecording> {
        let client = self.member();
        let sent = self.epoch.elapsed();
        client.grant(self.id, self.ttl_s as i64).await.context("grant")?;
        self.seen.push(LeaseObservation {
            sent,
            received: self.epoch.elapsed(),
            what: LeaseState::Renewed,
        });
        for key in 0..KEYS_PER_LEASE {
            let key = format!("{}{key}", directory(self.id));
            client.put_leased(&key, self.id).await.context("put")?;
        }
        let until = self.epoch.elapsed() + self.renew_for;
        while self.epoch.elapsed() < until && self.keep_alive().await != Some(LeaseState::Gone) {
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
        while self.read_keys().await != Some(LeaseState::Gone) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        // The lease must stay expired on all members.
        for _ in 0..self.members.len() {
            self.keep_alive().await;
            self.read_keys().await;
        }
        let ttl = Duration::from_secs(self.ttl_s);
        Ok(LeaseRecording { id: self.id, ttl, seen: self.seen, ..LeaseRecording::default() })
    }
}

fn directory(id: i64) -> String {
    format!("lease/{id:02}/")
}

fn holders(
    ctx: &TestContext,
    cluster: &Cluster,
    epoch: Instant,
    max_renew_s: u64,
) -> JoinSet<Result<LeaseRecording>> {
    let mut holders = JoinSet::new();
    for id in 1..=LEASES {
        let mut random = StdRng::seed_from_u64(ctx.seed.wrapping_add(id as u64));
        let renew_for = Duration::from_millis(random.random_range(0..max_renew_s * 1_000));
        let ttl_s = random.random_range(2..5);
        let members = (0..cluster.members.len()).map(|at| cluster.client(at)).collect();
        // A renewal that times out may still take effect, which the check does not expect.
        let timeout = REQUEST_TIMEOUT + Condition::round_trip() * 20;
        let holder =
            Holder { timeout, id, ttl_s, renew_for, members, random, epoch, seen: Vec::new() };
        holders.spawn(holder.run());
    }
    holders
}

/// Returns the lease's key count after each revision that changed it.
async fn keys_by_revision(client: &Client, id: i64, latest: i64) -> Result<Vec<(i64, usize)>> {
    let mut keys = Vec::new();
    let mut last = 0;
    for revision in 2..=latest {
        let range = pb::RangeRequest {
            revision,
            count_only: true,
            serializable: true,
            ..prefix(&directory(id))
        };
        let count = client.range(range).await?.count as usize;
        if count != last {
            keys.push((revision, count));
            last = count;
        }
    }
    Ok(keys)
}

async fn check_recordings(
    ctx: &TestContext,
    cluster: &Cluster,
    mut holders: JoinSet<Result<LeaseRecording>>,
    health: Health,
) -> Result<()> {
    let mut recordings = Vec::new();
    while let Some(recording) = holders.join_next().await {
        recordings.push(recording??);
    }
    let latest = cluster.wait_equal().await?;
    let client = cluster.client(0);
    for recording in &mut recordings {
        recording.keys = keys_by_revision(&client, recording.id, latest).await?;
        check_lease(recording, health).map_err(anyhow::Error::msg)?;
    }
    for at in 0..cluster.members.len() {
        ensure!(cluster.client(at).leases().await?.is_empty(), "member {at} still has leases");
    }
    let seen: usize = recordings.iter().map(|recording| recording.seen.len()).sum();
    ctx.note(format!("seed {}, {} leases, {seen} responses", ctx.seed, recordings.len()));
    Ok(())
}

fn plan(ctx: &TestContext, members: usize) -> ClusterSpec {
    ClusterSpec::new(ctx.subject, members, &ctx.directory)
        .flag("heartbeat-interval", 100)
        .flag("election-timeout", ELECTION_TIMEOUT.as_millis())
}

/// Without faults, every lease expires on time.
pub async fn expire_on_time(ctx: TestContext) -> Result<Verdict> {
    let cluster = plan(&ctx, 3).start().await?;
    cluster.leader().await?;
    let holders = holders(&ctx, &cluster, Instant::now(), 4);
    check_recordings(&ctx, &cluster, holders, Health::default()).await?;
    Ok(Verdict::Passed)
}

/// The number of leases whose expiry is compared with etcd, and their keys, deliberately unsorted.
const EXPIRING_LEASES: i64 = 8;
const EXPIRING_KEYS: [&str; 3] = ["c", "a", "b"];
const EXPIRING_TTL_S: i64 = 2;

/// What clients observe about an expired lease.
#[derive(PartialEq, Debug)]
struct Expiry {
    /// The events that a watcher of its keys receives.
    events: Vec<Event>,
    time_to_live: pb::LeaseTimeToLiveResponse,
    keep_alive: pb::LeaseKeepAliveResponse,
    /// The header revisions of the two responses.
    revisions: [i64; 2],
}

/// Watchers and clients observe lease expiry as in etcd: all keys of a lease are deleted in one
/// revision, in key order.
pub async fn expiry_events_match_etcd(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let (etcd, subject) = (ctx.directory.join("etcd"), ctx.directory.join("subject"));
    let (etcd, ours) =
        tokio::try_join!(expiries(Program::Etcd, &etcd), expiries(ctx.subject, &subject))?;
    for (etcd, ours) in etcd.iter().zip(&ours) {
        ensure!(etcd == ours, "\n  etcd: {etcd:#?}\n  here: {ours:#?}");
    }
    Ok(Verdict::Passed)
}

/// Lets leases expire and returns what clients observe about each.
async fn expiries(program: Program, scratch: &Path) -> Result<Vec<Expiry>> {
    let cluster = ClusterSpec::new(program, 1, scratch).start().await?;
    let client = cluster.client(0);
    let range = prefix("lease/");
    let watch = pb::WatchCreateRequest {
        key: range.key,
        range_end: range.range_end,
        start_revision: 1,
        prev_kv: true,
        ..Default::default()
    };
    let watching = WatchStream::open(&cluster.client(0), watch).await?;
    for id in 1..=EXPIRING_LEASES {
        grant_with_keys(&client, id).await?;
    }
    let events_count = 2 * EXPIRING_KEYS.len() * EXPIRING_LEASES as usize;
    watching.wait("the expiry of all leases", |log| log.events(0) >= events_count).await?;
    let updates = watching.log(|log| log.updates.remove(&0)).unwrap_or_default();
    let mut expiries = Vec::new();
    for id in 1..=EXPIRING_LEASES {
        let time_to_live = client.time_to_live(id).await?;
        let keep_alive = client.keep_alive(id).await?;
        let headers = [time_to_live.header, keep_alive.header];
        expiries.push(Expiry {
            events: events_of(id, &updates),
            time_to_live: pb::LeaseTimeToLiveResponse { header: None, ..time_to_live },
            keep_alive: pb::LeaseKeepAliveResponse { header: None, ..keep_alive },
            revisions: headers.map(|header| header.unwrap_or_default().revision),
        });
    }
    Ok(expiries)
}

/// Grants a lease and puts its keys in one revision. Retries if the host is so busy that the lease
/// expires in between.
async fn grant_with_keys(client: &Client, id: i64) -> Result<(), Status> {
    let put = |name: &str| {
        let key = format!("{}{name}", directory(id)).into();
        let put = pb::PutRequest { key, value: "v".into(), lease: id, ..Default::default() };
        pb::RequestOp { request: Some(Request::RequestPut(put)) }
    };
    let txn = pb::TxnRequest { success: EXPIRING_KEYS.map(put).into(), ..Default::default() };
    loop {
        client.grant(id, EXPIRING_TTL_S).await?;
        match client.txn(txn.clone()).await {
            Err(status) if status.code() == Code::NotFound => {}
            response => return response.map(|_| ()),
        }
    }
}

/// Returns the events of a lease's keys. Leases that expire together are revoked in any order, so
/// each revision is replaced by its rank among this lease's revisions.
fn events_of(id: i64, updates: &[WatchUpdate]) -> Vec<Event> {
    let own = updates.iter().filter_map(|update| match update {
        WatchUpdate::Event { event, .. } => Some(event.clone()),
        _ => None,
    });
    let is_own = |event: &Event| {
        event.kv.as_ref().is_some_and(|kv| kv.key.starts_with(directory(id).as_bytes()))
    };
    let mut events: Vec<Event> = own.filter(is_own).collect();
    let revisions: BTreeSet<i64> =
        events.iter().flat_map(|event| &event.kv).map(|kv| kv.mod_revision).collect();
    let rank = |revision: i64| revisions.range(..=revision).count() as i64;
    for event in &mut events {
        for kv in event.kv.iter_mut().chain(&mut event.prev_kv) {
            kv.mod_revision = rank(kv.mod_revision);
            kv.create_revision = rank(kv.create_revision);
        }
    }
    events
}

/// These faults hit the leader, except the last (inbound partition), which hits a random member.
const FAULTS: [Fault; 4] = [Fault::Pause, Fault::Isolate, Fault::Kill, Fault::BlockInbound];

/// Members, mostly the leader, are killed, paused and partitioned. A deposed leader must not revoke
/// leases (etcd-io/etcd#15247), and a new leader must neither shorten nor forget their TTLs.
pub async fn expire_on_time_under_faults(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = plan(&ctx, 3).with_links().start().await?;
    cluster.leader().await?;
    let mut random = StdRng::seed_from_u64(ctx.seed);
    let epoch = Instant::now();
    let holders = holders(&ctx, &cluster, epoch, 20);
    tokio::time::sleep(Duration::from_secs(1)).await;
    for round in 0..FAULTS.len() * usize::try_from(ctx.scale)? {
        let fault = FAULTS[round % FAULTS.len()];
        let leader = cluster.leader().await?;
        let at = if fault == Fault::BlockInbound { random.random_range(0..3) } else { leader };
        cluster.inject_fault(at, fault)?;
        tokio::time::sleep(Duration::from_millis(random.random_range(1_500..4_000))).await;
        cluster.recover(at, fault).await?;
    }
    cluster.leader().await?;
    cluster.client(0).get("any").await.context("read after recovery")?;
    let health = Health { since: epoch.elapsed(), extension: ELECTION_TIMEOUT };
    check_recordings(&ctx, &cluster, holders, health).await?;
    Ok(Verdict::Passed)
}

/// A lease and its keys survive a restart of all members, and reach a member through a snapshot. In
/// etcd-io/etcd#6098, keys were attached to stale leases and outlived their own.
pub async fn survive_restarts_and_snapshots(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = plan(&ctx, 3).flag("snapshot-count", 100).start().await?;
    let lagging = (cluster.leader().await? + 1) % 3;
    let last_index = cluster.client(lagging).status().await?.raft_index;
    cluster.members[lagging].kill();
    let client = cluster.client((lagging + 1) % 3);
    client.grant(1, 1_000).await?;
    client.grant(2, 3).await?;
    client.put_leased("one", 1).await?;
    client.put_leased("two", 2).await?;
    // Write enough entries that the stopped member needs a snapshot.
    for _ in 0..32 {
        client.put_concurrently("filler/", 50, 5).await?;
        client.keep_alive(2).await?;
    }
    wait_until_purged(&cluster, lagging, last_index).await?;
    cluster.members[lagging].start().await?;
    let late = cluster.client(lagging);
    let one = cluster.members[lagging].retry_until_ok(async || late.time_to_live(1).await).await?;
    ensure!(one.granted_ttl == 1_000 && one.keys == ["one"], "from a snapshot: {one:?}");
    ensure!((900..=1_001).contains(&one.ttl), "wrong TTL from a follower: {one:?}");

    cluster.kill_all();
    cluster.start_all().await?;
    let one = cluster.members[lagging].retry_until_ok(async || late.time_to_live(1).await).await?;
    ensure!(one.keys == ["one"], "after a restart: {one:?}");
    let wait = Wait::new("lease 2 expires").at_most(Duration::from_secs(10));
    wait.until(async || Ok(late.get("two").await?.kvs.is_empty())).await?;
    late.revoke(1).await?;
    cluster.wait_equal().await?;
    for at in 0..3 {
        let client = cluster.client(at);
        ensure!(client.get("one").await?.kvs.is_empty(), "member {at} still has the key");
        ensure!(client.leases().await?.is_empty(), "member {at} still has a lease");
    }
    Ok(Verdict::Passed)
}

const MANY: i64 = 100_000;
/// One in this many leases has a key.
const LEASES_PER_KEY: i64 = 10;
const GRANTERS: i64 = 500;
/// Longer than it takes to grant all leases.
const MANY_TTL_S: u64 = 60;
/// The latency limit for a put during the mass expiry: many times the latency on a busy host, but
/// far below a stall.
const MAX_PUT_LATENCY: Duration = Duration::from_millis(1_000);

/// Puts keep being served while 100,000 leases expire at once. The restart makes the new leader
/// give them all the same deadline.
pub async fn mass_expiry_does_not_stall_puts(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = plan(&ctx, 1).start().await?;
    let granting = Instant::now();
    let mut granters = JoinSet::new();
    for granter in 0..GRANTERS {
        granters.spawn(grant_many(cluster.client(0), granter));
    }
    while let Some(granter) = granters.join_next().await {
        granter??;
    }
    let granted_in = granting.elapsed();
    cluster.members[0].kill();
    cluster.members[0].start().await?;
    let client = cluster.client(0);
    ensure!(
        client.leases().await?.len() as i64 == MANY,
        "some leases expired before all were granted"
    );
    let started = Instant::now();
    let stop = Arc::new(AtomicBool::new(false));
    let puts = tokio::spawn(put_until(client.clone(), stop.clone()));
    let mut first = None;
    let wait = Wait::new("all leases expire").at_most(Duration::from_secs(150));
    let wait = wait.every(Duration::from_millis(500));
    loop {
        let left = client.leases().await?.len() as i64;
        if left < MANY {
            first.get_or_insert(started.elapsed());
        }
        if left == 0 {
            break;
        }
        wait.pause(&format!("{left} are left")).await?;
    }
    let (last, first) = (started.elapsed(), first.unwrap_or_default());
    stop.store(true, Ordering::Relaxed);
    let (count, longest) = puts.await??;
    ctx.note(format!(
        "granted in {granted_in:.1?}; expired from {first:.1?} to {last:.1?} after the restart; \
         {count} puts meanwhile, the longest took {longest:?}"
    ));
    ensure!(client.range(prefix("many/")).await?.count == 0, "a key outlived its lease");
    ensure!(first >= Duration::from_secs(MANY_TTL_S - 5), "the leases expired early");
    ensure!(longest < MAX_PUT_LATENCY, "a put took {longest:?}");
    Ok(Verdict::Passed)
}

async fn grant_many(client: Client, granter: i64) -> Result<(), Status> {
    for number in 0..MANY / GRANTERS {
        let id = 1 + granter * (MANY / GRANTERS) + number;
        client.grant(id, MANY_TTL_S as i64).await?;
        if id % LEASES_PER_KEY == 0 {
            client.put_leased(&format!("many/{id}"), id).await?;
        }
    }
    Ok(())
}

async fn put_until(client: Client, stop: Arc<AtomicBool>) -> Result<(u64, Duration), Status> {
    let (mut count, mut longest) = (0, Duration::ZERO);
    while !stop.load(Ordering::Relaxed) {
        let started = Instant::now();
        client.put("during", "x").await?;
        longest = longest.max(started.elapsed());
        count += 1;
    }
    Ok((count, longest))
}
