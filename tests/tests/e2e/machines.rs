//! The state machine is replaced while clients write and watch, with no visible effect on them.

mod catalogue;
mod commands;
mod deploys;
mod schemas;
mod versions;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use parking_lot::Mutex;
use proto::etcdserverpb as pb;
use proto::instar::v1 as machine_pb;
use tests::case::{TestContext, Verdict};
use tests::client::{Client, put_op};
use tests::cluster::{Cluster, ClusterSpec};
use tests::needs_instar;
use tonic::codegen::tokio_stream;

pub use commands::upgrade_with_instarctl;
pub use schemas::schema_migrates_under_load;
pub use versions::{
    init_with_twin, missing_machine_stalls_the_member, new_binary_keeps_the_active_machine,
};

use crate::raw;

pub const DEPLOY_CASES: &[tests::case::Case] = &tests::cases![
    deploys::deploy_plans_asks_and_can_be_repeated: slow,
    deploys::archive_shows_what_a_machine_would_have_done: slow,
    deploys::archive_has_the_entry_that_caused_a_rollback: slow,
    deploys::restored_cluster_replays_the_entries_that_it_has: slow,
    deploys::automatic_rollback_is_reported,
    deploys::invalid_row_is_reported_and_repaired: long,
    deploys::failing_compaction_is_reported_until_a_fix_is_deployed: slow,
    deploys::migration_needs_a_dry_run_that_has_passed: slow,
    deploys::failing_machine_is_reported_and_replaced_without_a_voter: long,
    deploys::machine_without_tenants_is_refused_without_authentication,
    deploys::archive_skips_an_earlier_migration: slow,
    catalogue::faults_during_and_after_a_migration_are_caught: slow,
    catalogue::wrong_rows_do_not_outlive_a_rollback: slow,
    catalogue::wrong_rows_and_events_are_caught: slow,
    catalogue::wrong_revisions_memory_and_late_failures_are_caught: slow,
    catalogue::loops_and_huge_outputs_are_caught: slow,
];

const WRITERS: usize = 12;
/// Activations and rollbacks, multiplied by `INSTAR_CAMPAIGN`.
const SWITCHES: u64 = 10;
/// The time under load between two switches.
const SWITCH_INTERVAL: Duration = Duration::from_millis(100);
const PREFIX: &[u8] = b"machines/";

/// Returns the built-in state machine with an ignored custom section: the same behaviour under a
/// different digest.
pub(super) fn twin() -> Bytes {
    let mut component = machines::KV_1_0.to_vec();
    component.extend_from_slice(&[0, 6, 4, b't', b'w', b'i', b'n', 1]);
    component.into()
}

/// The start and end time of every client request.
pub(super) type Timings = Arc<Mutex<Vec<(Instant, Instant)>>>;

/// Sends puts and transactions until `stop` is set. Any failure fails the test.
pub(super) async fn write(
    client: Client,
    writer: usize,
    stop: Arc<AtomicBool>,
    timings: Timings,
) -> Result<u64> {
    let mut writes = 0;
    while !stop.load(Ordering::Relaxed) {
        let key = format!("machines/{writer}/{}", writes % 50);
        let started = Instant::now();
        if writes % 3 == 2 {
            client.txn_of(vec![put_op(&key, "txn")]).await.context("a transaction failed")?;
        } else {
            client.put(&key, &writes.to_string()).await.context("a put failed")?;
        }
        timings.lock().push((started, Instant::now()));
        writes += 1;
    }
    Ok(writes)
}

/// Counts events until it has seen the total that arrives on `wanted`.
async fn watch(mut client: Client, wanted: tokio::sync::oneshot::Receiver<u64>) -> Result<()> {
    let create = pb::WatchCreateRequest {
        key: PREFIX.into(),
        range_end: b"machines0".to_vec().into(),
        start_revision: 1,
        ..Default::default()
    };
    let union = pb::watch_request::RequestUnion::CreateRequest(create);
    let first = tokio_stream::once(pb::WatchRequest { request_union: Some(union) });
    let requests = tokio_stream::StreamExt::chain(first, tokio_stream::pending());
    let mut responses = client.watch.watch(requests).await?.into_inner();
    let (mut seen, mut last, mut wanted, mut target) = (0, 0, wanted, None);
    while target != Some(seen) {
        tokio::select! {
            total = &mut wanted, if target.is_none() => target = Some(total?),
            response = responses.message() => {
                let response = response?.context("the watch ended")?;
                ensure!(!response.canceled, "the watch was cancelled: {}", response.cancel_reason);
                for event in response.events {
                    let revision = event.kv.context("an event has no key")?.mod_revision;
                    ensure!(revision > last, "revision {revision} came after {last}");
                    last = revision;
                    seen += 1;
                }
            }
        }
        ensure!(target.is_none_or(|target| seen <= target), "an event was duplicated");
    }
    Ok(())
}

/// Returns the highest latency, in milliseconds, of the requests in flight between `from` and `to`.
fn pause_ms(timings: &Timings, from: Instant, to: Instant) -> f64 {
    let timings = timings.lock();
    let in_flight = timings.iter().filter(|(start, end)| *start <= to && *end >= from);
    in_flight.map(|(start, end)| (*end - *start).as_secs_f64() * 1e3).fold(0.0, f64::max)
}

fn format_percentiles(mut pauses: Vec<f64>) -> String {
    pauses.sort_by(f64::total_cmp);
    let at = |share: f64| pauses[((pauses.len() - 1) as f64 * share).round() as usize];
    format!("p50 {:.1} ms, p99 {:.1} ms, maximum {:.1} ms", at(0.5), at(0.99), at(1.0))
}

/// Checks that, under load, the members' dry runs replayed the same entries with the same result. A
/// member that was too slow or has purged its log reports no result.
fn check_dry_runs_match(prepared: &machine_pb::Machines, digest: &Bytes) -> Result<()> {
    let component = prepared.components.iter().find(|it| it.digest == *digest);
    let voters = &component.context("the component is not listed")?.voters;
    let result_of = |voter: &machine_pb::Readiness| {
        voter.rehearsal.map(|it| (it.index, it.entries, it.written)).filter(|result| result.1 > 0)
    };
    let results: Vec<_> = voters.iter().filter_map(result_of).collect();
    ensure!(results.len() > 1 && results.iter().all(|it| *it == results[0]), "{voters:?}");
    Ok(())
}

/// Alternates activations and rollbacks under load. No request fails, no event is missed, and all
/// members stay consistent.
pub async fn switch_under_load_fails_no_request(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    let stop = Arc::new(AtomicBool::new(false));
    let timings = Timings::default();
    let writers: Vec<_> = (0..WRITERS)
        .map(|writer| {
            let client = cluster.client(writer % 3);
            tokio::spawn(write(client, writer, stop.clone(), timings.clone()))
        })
        .collect();
    let (total, wanted) = tokio::sync::oneshot::channel();
    let watcher = tokio::spawn(watch(cluster.client(1), wanted));

    let client = cluster.client(0);
    let twin = client.put_machine(&twin()).await?.digest;
    let before = client.prepare_machine(&twin).await?;
    check_dry_runs_match(&before, &twin)?;
    let (mut quiet, mut pauses) = (Vec::new(), Vec::new());
    for switch in 0..SWITCHES * ctx.scale {
        let started = Instant::now();
        tokio::time::sleep(SWITCH_INTERVAL / 2).await;
        quiet.push(pause_ms(&timings, started, Instant::now()));
        let started = Instant::now();
        let client = cluster.client(switch as usize % 3);
        let after = if switch % 2 == 0 {
            client.activate_machine(&twin, Some(&before.active)).await?
        } else {
            client.roll_back_machine(Some(&twin)).await?
        };
        let expected = if switch % 2 == 0 { &twin } else { &before.active };
        ensure!(after.active == *expected, "switch {switch} succeeded but had no effect");
        tokio::time::sleep(SWITCH_INTERVAL / 2).await;
        pauses.push(pause_ms(&timings, started, Instant::now()));
    }
    stop.store(true, Ordering::Relaxed);
    let mut writes = 0;
    for writer in writers {
        writes += writer.await??;
    }
    let sent = total.send(writes);
    tokio::time::timeout(Duration::from_secs(20), watcher)
        .await
        .context("the watch missed events")???;
    ensure!(sent.is_ok(), "the watch ended before the writes did");
    let revision = cluster.wait_equal().await?;
    ctx.note(format!("{writes} writes, {} switches, equal at {revision}", pauses.len()));
    ctx.note(format!(
        "longest wait in {SWITCH_INTERVAL:?} with a switch: {}",
        format_percentiles(pauses)
    ));
    ctx.note(format!(
        "longest wait in {:?} without: {}",
        SWITCH_INTERVAL / 2,
        format_percentiles(quiet)
    ));
    check_restart(&mut cluster, &twin).await?;
    Ok(Verdict::Passed)
}

/// After a restart, members run the state machine that the replicated state names.
async fn check_restart(cluster: &mut Cluster, twin: &Bytes) -> Result<()> {
    cluster.client(0).activate_machine(twin, None).await?;
    cluster.kill_all();
    cluster.start_all().await?;
    cluster.client(2).put("machines/after", "restart").await?;
    for at in 0..3 {
        let listed = cluster.client(at).machines().await?;
        ensure!(listed.active == *twin, "member {at} runs the wrong machine");
    }
    cluster.wait_equal().await?;
    Ok(())
}

/// A state machine built for the previous WIT version replaces a current one, serves requests, and
/// is rolled back.
pub async fn previous_wit_version_still_runs(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    cluster.client(0).put("contracts/2", "before").await?;
    let client = cluster.client(0);
    let response = client.put_machine(machines::KV_WIT_V1).await?;
    let (digest, before) = (response.digest, response.machines.context("machines")?.active);
    client.prepare_machine(&digest).await?;
    let listed = client.activate_machine(&digest, Some(&before)).await?;
    ensure!(listed.active == digest, "the old machine is not active: {listed:?}");
    cluster.client(1).put("contracts/1", "written").await?;
    let keys_total = "etcd_debugging_mvcc_keys_total 2";
    let metrics =
        async || anyhow::Ok(raw::http(&cluster.members[0].address, "GET", "/metrics").await?.body);
    ensure!(!metrics().await?.contains(keys_total), "the old machine reported a metric");
    let listed = client.roll_back_machine(Some(&digest)).await?;
    ensure!(listed.active == before, "the old machine is still active: {listed:?}");
    for (key, value) in [("contracts/1", "written"), ("contracts/2", "before")] {
        let found = cluster.client(2).get(key).await?.kvs.into_iter().next().map(|kv| kv.value);
        ensure!(found.as_deref() == Some(value.as_bytes()), "{key}: {found:?}");
    }
    ensure!(metrics().await?.contains(keys_total), "the current machine reported no metric");
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}
