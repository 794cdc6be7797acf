//! Differential tests: Instar and etcd receive the same random requests and must return the same
//! responses.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use proto::etcdserverpb as pb;
use tests::case::{TestContext, Verdict};
use tests::client::{Client, everything};
use tests::cluster::Program;
use tests::differential::{Call, EtcdExited, Generator, Message, Pair, Reply, Users, shrink};
use tests::needs_etcd;

use crate::api_compat::start_both;
use crate::raw;

/// The number of requests, before `INSTAR_CAMPAIGN` multiplies it.
const REQUESTS: u64 = 6_000;
/// The servers are replaced after this many requests, because some bugs appear only with little
/// data.
const REQUESTS_PER_PAIR: u64 = 6_000;
/// How many times etcd may crash in one run.
const MAX_ETCD_CRASHES: u64 = 2;
/// Added to the seed after an etcd crash. Large enough not to collide with the seed of another
/// part.
const RETRY_SEED_OFFSET: u64 = 1_000_000;
/// The number of requests of the lease test, by default. Half of them are lease requests.
const LEASE_REQUESTS: u64 = 3_000;
/// The number of server pairs in the permission test, and the requests per pair.
const AUTH_PAIRS: u64 = 3;
const AUTH_REQUESTS: u64 = 2_000;
/// The time budget for shrinking a failing sequence.
const SHRINK_BUDGET: Duration = Duration::from_secs(90);

/// The minimal sequence is two puts of one key, but a busy host may run out of time before that.
const PLANTED_CALLS_MAX: usize = 4;

/// Both servers return the same responses to random requests and end up with the same keys.
pub async fn responses_match_etcd(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let directory = ctx.directory.clone();
    let pair = Pair { subject: ctx.subject, directory, injected_bug: None };
    let requests = REQUESTS * ctx.scale;
    let started = Instant::now();
    let (mut part, mut crashes) = (0, 0);
    while part < requests.div_ceil(REQUESTS_PER_PAIR) {
        let mut generator =
            Generator::new(ctx.seed.wrapping_add(part + crashes * RETRY_SEED_OFFSET));
        let next = || generator.call();
        match compare(&ctx, &pair, next, REQUESTS_PER_PAIR, &[]).await {
            Ok(()) => part += 1,
            // Some requests crash etcd 3.7.5, which leaves nothing to compare with.
            Err(error) if crashes < MAX_ETCD_CRASHES && error.is::<EtcdExited>() => {
                ctx.note(format!("retrying with another seed: {error}"));
                crashes += 1;
            }
            Err(error) => return Err(error),
        }
    }
    let rate = requests as f64 / started.elapsed().as_secs_f64();
    ctx.note(format!("{requests} requests, seed {}, {rate:.0} per second", ctx.seed));
    Ok(Verdict::Passed)
}

/// Both servers grant, attach, renew, query and revoke leases in the same way.
pub async fn leases_match_etcd(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let directory = ctx.directory.clone();
    let pair = Pair { subject: ctx.subject, directory, injected_bug: None };
    let requests = LEASE_REQUESTS * ctx.scale;
    for part in 0..requests.div_ceil(REQUESTS_PER_PAIR) {
        let mut generator = Generator::with_leases(ctx.seed.wrapping_add(part));
        let next = || generator.call();
        compare(&ctx, &pair, next, REQUESTS_PER_PAIR.min(requests), &[]).await?;
    }
    ctx.note(format!("{requests} requests, seed {}", ctx.seed));
    Ok(Verdict::Passed)
}

/// Both servers change users, roles and permissions in the same way, and then accept or reject the
/// same reads, writes, watches and maintenance requests.
pub async fn permissions_match_etcd(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let directory = ctx.directory.clone();
    let pair = Pair { subject: ctx.subject, directory, injected_bug: None };
    let pairs = AUTH_PAIRS * ctx.scale;
    for part in 0..pairs {
        let mut users = Users::new(ctx.seed.wrapping_add(part));
        let next = || users.call();
        compare(&ctx, &pair, next, AUTH_REQUESTS, &Users::end()).await?;
    }
    ctx.note(format!("{} requests, seed {}", pairs * AUTH_REQUESTS, ctx.seed));
    Ok(Verdict::Passed)
}

/// HashKV at the revision of a compaction is etcd's, and neither the compaction, a defragmentation
/// nor a restart changes it. The first round is etcd's `TestVerifyHashKVAfterCompactAndDefrag`.
pub async fn hash_at_a_compaction_matches_etcd(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let mut clusters = start_both(&ctx).await?;
    let hash = async |client: &Client, revision| {
        anyhow::Ok(pb::HashKvResponse { header: None, ..client.hash_kv(revision).await? })
    };
    let mut last = pb::HashKvResponse::default();
    for round in 0..3 {
        let mut hashes = Vec::new();
        for mut client in clusters.each_ref().map(|cluster| cluster.client(0)) {
            // Large enough that the last round takes several compaction steps to hash.
            let value = "v".repeat(round * 300_000);
            for _ in 0..9 {
                client.put("key", &value).await?;
            }
            let delete = pb::DeleteRangeRequest { key: "key".into(), ..Default::default() };
            let deleted = client.kv.delete_range(delete).await?.into_inner();
            let revision = deleted.header.unwrap_or_default().revision;
            client.put(&format!("kept/{round}"), "v").await?;
            hashes.push(hash(&client, revision).await?);
            client.kv.compact(pb::CompactionRequest { revision, physical: true }).await?;
            client.maintenance.defragment(pb::DefragmentRequest {}).await?;
            hashes.push(hash(&client, revision).await?);
        }
        last = hashes[0];
        ensure!(hashes == [last; 4], "before and after, on etcd and here: {hashes:?}");
    }
    if ctx.is_instar() {
        clusters[1].members[0].kill();
        clusters[1].members[0].start().await?;
        let restarted = hash(&clusters[1].client(0), last.hash_revision).await?;
        ensure!(restarted == last, "{last:?} became {restarted:?} after a restart");
    }
    Ok(Verdict::Passed)
}

/// A `range_end` that is present but empty selects one key. Generated clients omit an empty field,
/// so these messages are encoded by hand.
pub async fn empty_range_end_selects_one_key(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    for (cluster, name) in start_both(&ctx).await?.iter().zip(["etcd", "the subject"]) {
        let (client, address) = (cluster.client(0), &cluster.members[0].address);
        for key in ["a", "b", "c", "d"] {
            client.put(key, "v").await?;
        }
        // Key "a", and field 2 with length 0. Then the same for "b", as a transaction's operation.
        let deletes: [(&str, &[u8]); 2] =
            [("DeleteRange", b"\x0a\x01a\x12\x00"), ("Txn", b"\x12\x07\x1a\x05\x0a\x01b\x12\x00")];
        for (method, message) in deletes {
            let request = raw::grpc_request(address, &format!("/etcdserverpb.KV/{method}"))?;
            let status = raw::grpc_status_of(address, request, raw::framed(message)).await?;
            ensure!(status.starts_with("0 "), "{method} on {name}: {status}");
        }
        let left: Vec<_> =
            client.range(everything()).await?.kvs.into_iter().map(|kv| kv.key).collect();
        ensure!(left == ["c", "d"], "{name} has the keys {left:?}");
    }
    Ok(Verdict::Passed)
}

/// Sends `requests` generated calls and then `last` to both servers, and compares their final
/// state.
async fn compare(
    ctx: &TestContext,
    pair: &Pair,
    next: impl FnMut() -> Call,
    requests: u64,
    last: &[Call],
) -> Result<()> {
    let seed = ctx.seed;
    let mut running = pair.start().await?;
    let mut sent = Vec::new();
    let generated = std::iter::repeat_with(next).take(requests as usize);
    for call in generated.chain(last.iter().cloned()) {
        sent.push(call.clone());
        if let Some(difference) = running.send(&call).await? {
            ctx.note(format!("seed {seed}: {difference}end of the subject's log:"));
            ctx.note(running.subject_log_tail());
            drop(running);
            match shrink(pair, &sent, SHRINK_BUDGET).await? {
                None => ctx.note("not reproducible on fresh servers"),
                Some(shrunk) => {
                    ctx.note(
                        "shrunk; revisions from 2^40 on are relative to the latest, from 2^41 on",
                    );
                    ctx.note("to the compacted one:");
                    shrunk.calls.iter().for_each(|call| ctx.note(format!("  {call:?}")));
                    ctx.note(shrunk.difference.to_string());
                }
            }
            bail!("seed {seed}: {difference}");
        }
    }
    let [etcd, subject] = running.clients();
    let last = [Call::HashKv(pb::HashKvRequest::default()), Call::Range(everything())];
    for call in last {
        let (etcd, subject) = (call.send(etcd).await, call.send(subject).await);
        ensure!(
            etcd == subject && etcd.error.is_none(),
            "{call:?} differs at the end (seed {seed})"
        );
    }
    Ok(())
}

/// Self-test: compares etcd with an etcd whose responses have an injected bug. The harness must
/// find and shrink the difference.
pub async fn injected_difference_is_found(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let pair = Pair {
        subject: Program::Etcd,
        directory: ctx.directory.clone(),
        injected_bug: Some(drop_prev_kv),
    };
    let mut generator = Generator::new(ctx.seed);
    let calls: Vec<Call> = (0..3000).map(|_| generator.call()).collect();
    let Some(difference) = pair.first_difference(&calls).await? else {
        bail!("the injected bug was not found in 3,000 requests")
    };
    let shrunk = shrink(&pair, &calls[..=difference.at], SHRINK_BUDGET).await?;
    let Some(shrunk) = shrunk else { bail!("not reproducible on fresh servers") };
    ctx.note(format!("found at request {}, shrunk to {}", difference.at, shrunk.calls.len()));
    ensure!(
        shrunk.calls.len() <= PLANTED_CALLS_MAX,
        "too many calls after shrinking: {:#?}",
        shrunk.calls
    );
    Ok(Verdict::Passed)
}

/// The injected bug: drops `prev_kv` from put responses.
fn drop_prev_kv(_: &Call, reply: &mut Reply) {
    for message in &mut reply.messages {
        if let Message::Put(put) = message {
            put.prev_kv = None;
        }
    }
}
