//! Tests of the Maintenance service: alarms, the quota, defragmentation, backups and diverged
//! members. Where etcd behaves the same, responses are compared with a real etcd.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use tests::case::{TestContext, Verdict};
use tests::client::{Client, everything};
use tests::cluster::{Cluster, ClusterSpec, Program, READY_TIMEOUT};
use tests::ctl::Ctl;
use tests::load::Ledger;
use tests::wait::{Wait, eventually, until};
use tests::watching::WatchStream;
use tests::{needs_etcd, needs_instar};
use tonic::Status;

use crate::api_compat::{start_pair, wait_cluster_version};

/// Long enough that no lease expires during a test.
const LEASE_TTL_S: i64 = 600;

/// Formats a response as text, with the member ID masked.
fn describe<T: std::fmt::Debug>(id: u64, response: Result<T, Status>) -> String {
    match response {
        Ok(response) => format!("{response:?}").replace(&id.to_string(), "ID"),
        Err(status) => format!("{:?}: {}", status.code(), status.message()),
    }
}

/// Normalises whitespace: etcd formats alarms with random spacing.
fn normalize_spaces(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn without_header(mut response: pb::AlarmResponse) -> (i64, Vec<pb::AlarmMember>) {
    let revision = response.header.take().unwrap_or_default().revision;
    response.alarms.sort_by_key(|alarm| (alarm.alarm, alarm.member_id));
    (revision, response.alarms)
}

pub(super) async fn alarm(
    client: &Client,
    action: i32,
    member_id: u64,
    kind: i32,
) -> Result<pb::AlarmResponse, Status> {
    let request = pb::AlarmRequest { action, member_id, alarm: kind };
    Ok(client.maintenance.clone().alarm(request).await?.into_inner())
}

async fn defragment(client: &Client) -> Result<(), Status> {
    client.maintenance.clone().defragment(pb::DefragmentRequest {}).await.map(|_| ())
}

fn txn(success: Vec<Request>, failure: Vec<Request>) -> pb::TxnRequest {
    let ops = |requests: Vec<Request>| {
        requests.into_iter().map(|request| pb::RequestOp { request: Some(request) }).collect()
    };
    pb::TxnRequest { success: ops(success), failure: ops(failure), ..Default::default() }
}

fn put_op(key: &str) -> Request {
    Request::RequestPut(pb::PutRequest { key: key.to_owned().into(), ..Default::default() })
}

fn range_op(key: &str) -> Request {
    Request::RequestRange(pb::RangeRequest { key: key.to_owned().into(), ..Default::default() })
}

/// Sends every kind of request that an alarm affects, and returns the responses.
async fn responses_under_alarms(client: &Client) -> Result<Vec<String>> {
    let id = client.status().await?.header.unwrap_or_default().member_id;
    let mut responses = Vec::new();
    for (kind, other) in [(1, 0x77), (2, id)] {
        client.put("a", "1").await?;
        client.grant(1, LEASE_TTL_S).await?;
        let revision = client.put("a", "2").await?.header.unwrap_or_default().revision;
        for (action, member, kind) in [
            (0, 0, 0),
            (1, id, 0),
            (1, other, kind),
            (1, other, kind),
            (0, 0, kind),
            (0, 0, 3 - kind),
        ] {
            let response = alarm(client, action, member, kind).await.map(without_header);
            responses.push(describe(id, response));
        }
        responses.push(describe(id, client.put("a", "3").await.map(|_| ())));
        for request in [
            txn(vec![put_op("b")], vec![]),
            txn(vec![range_op("a")], vec![put_op("b")]),
            txn(vec![range_op("a")], vec![]),
            txn(vec![Request::RequestDeleteRange(Default::default())], vec![]),
            txn(vec![Request::RequestTxn(txn(vec![], vec![put_op("b")]))], vec![]),
        ] {
            responses
                .push(describe(id, client.txn(request).await.map(|response| response.succeeded)));
        }
        responses.push(describe(id, client.get("a").await.map(|response| response.kvs)));
        responses
            .push(describe(id, client.get_serializable("a").await.map(|response| response.kvs)));
        responses.push(describe(id, client.delete("a", "").await.map(|it| it.deleted)));
        responses.push(describe(id, client.compact(revision).await));
        responses.push(describe(id, client.grant(2, LEASE_TTL_S).await.map(|_| ())));
        responses.push(describe(id, client.revoke(1).await.map(|_| ())));
        responses.push(describe(id, client.hash_kv(0).await.map(|hash| hash.compact_revision)));
        let status = client.status().await;
        let errors = |status: &pb::StatusResponse| {
            let mut errors: Vec<String> =
                status.errors.iter().map(|it| normalize_spaces(it)).collect();
            errors.sort();
            errors
        };
        responses.push(describe(id, status.map(|status| (errors(&status), status.db_size_quota))));
        for (action, member, kind) in
            [(2, other + 1, kind), (2, other, 0), (2, other, kind), (2, other, kind), (0, 0, 0)]
        {
            let response = alarm(client, action, member, kind).await.map(without_header);
            responses.push(describe(id, response));
        }
        responses.push(describe(id, client.put("a", "4").await.map(|_| ())));
        responses.push(describe(id, client.grant(3, LEASE_TTL_S).await.map(|_| ())));
        for lease in [1, 2, 3] {
            responses.push(describe(id, client.revoke(lease).await.map(|_| ())));
        }
    }
    for (action, version) in
        [(0, ""), (0, "x"), (1, "3.x"), (0, "3.7"), (1, "4.0.0"), (2, ""), (9, "")]
    {
        let request = pb::DowngradeRequest { action, version: version.to_owned() };
        let response = client.maintenance.clone().downgrade(request).await;
        responses.push(describe(id, response.map(|response| response.into_inner().version)));
    }
    Ok(responses)
}

async fn start_both(ctx: &TestContext, flag: &str, value: &str) -> Result<[Cluster; 2]> {
    let clusters = start_pair(ctx, 1, &[format!("--{flag}={value}")]).await?;
    wait_cluster_version(&clusters).await?;
    Ok(clusters)
}

/// Alarm requests, requests rejected under an alarm, and downgrades get the same responses as from
/// etcd.
pub async fn alarms_match_etcd(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let [etcd, subject] = start_both(&ctx, "quota-backend-bytes", "0").await?;
    let expected = responses_under_alarms(&etcd.client(0)).await?;
    let actual = responses_under_alarms(&subject.client(0)).await?;
    for (number, (expected, actual)) in expected.iter().zip(&actual).enumerate() {
        ensure!(expected == actual, "response {number}\n  etcd: {expected}\n  here: {actual}");
    }
    ctx.note(format!("{} responses match", actual.len()));
    Ok(Verdict::Passed)
}

const QUOTA_BYTES: i64 = 4 << 20;
/// Just above a power of two, to which redb would round it up.
const VALUE_BYTES: usize = 16_500;

/// The result of filling a store to its quota.
struct Filled {
    /// The responses from the first rejection onwards.
    responses: Vec<String>,
    /// The number of acknowledged puts.
    fitted: usize,
    /// The number of keys that the store actually held.
    deleted: usize,
}

/// Fills a store until a put is rejected, then frees space again.
async fn fill_and_recover(client: &Client) -> Result<Filled> {
    let value = "v".repeat(VALUE_BYTES);
    let mut fitted = 0;
    let rejected = loop {
        match client.put(&format!("fill/{fitted}"), &value).await {
            Ok(_) => fitted += 1,
            Err(status) => break status,
        }
        ensure!(fitted * VALUE_BYTES < 4 * QUOTA_BYTES as usize, "the quota is not enforced");
    };
    let id = client.status().await?.header.unwrap_or_default().member_id;
    let mut responses = vec![describe::<()>(id, Err(rejected))];
    // The alarm rejects small writes too.
    responses.push(describe(id, client.put("small", "").await.map(|_| ())));
    responses.push(describe(id, client.txn(txn(vec![put_op("b")], vec![])).await.map(|_| ())));
    responses.push(describe(id, client.txn(txn(vec![range_op("b")], vec![])).await.map(|_| ())));
    responses.push(describe(id, client.grant(1, LEASE_TTL_S).await.map(|_| ())));
    responses.push(describe(id, alarm(client, 0, 0, 0).await.map(|response| response.alarms)));
    let status = client.status().await?;
    ensure!(status.db_size > QUOTA_BYTES / 2, "the size is {}", status.db_size);
    ensure!(status.db_size_in_use <= status.db_size, "{status:?}");
    ensure!(status.db_size_quota == QUOTA_BYTES, "{status:?}");
    let deleted = client.delete_range(everything()).await?;
    client.compact(deleted.header.unwrap_or_default().revision).await?;
    defragment(client).await?;
    let after = client.status().await?;
    ensure!(after.db_size < status.db_size / 4, "from {} to {}", status.db_size, after.db_size);
    responses.push(describe(id, client.put("small", "").await.map(|_| ())));
    responses.push(describe(id, alarm(client, 2, id, 1).await.map(|response| response.alarms)));
    responses.push(describe(id, client.put("small", "").await.map(|_| ())));
    responses.push(describe(id, alarm(client, 0, 0, 0).await.map(|response| response.alarms)));
    Ok(Filled { responses, fitted, deleted: deleted.deleted as usize })
}

/// Fills a store with Proclaim calls, and returns the first rejection.
async fn fill_with_proclaim(cluster: &Cluster) -> Result<String> {
    let client = cluster.client(0);
    client.grant(7, LEASE_TTL_S).await?;
    let leader = client.campaign("seat", 7, "").await?.leader;
    let value = "v".repeat(VALUE_BYTES);
    for _ in 0..4 * QUOTA_BYTES as usize / VALUE_BYTES {
        if let Err(status) = client.proclaim(leader.clone(), &value).await {
            return Ok(describe::<()>(0, Err(status)));
        }
    }
    bail!("the quota is not enforced for Proclaim")
}

/// A full database rejects writes as etcd does, and accepts them again once space is freed and the
/// alarm is disarmed.
pub async fn quota_matches_etcd(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let [etcd, subject] = start_both(&ctx, "quota-backend-bytes", &QUOTA_BYTES.to_string()).await?;
    let expected = fill_and_recover(&etcd.client(0)).await?;
    let Filled { responses, fitted, deleted } = fill_and_recover(&subject.client(0)).await?;
    ensure!(
        expected.responses == responses,
        "  etcd: {:#?}\n  here: {responses:#?}",
        expected.responses
    );
    ensure!(deleted == fitted, "{fitted} were acknowledged, and {deleted} deleted");
    // etcd checks the quota before proposing and again when applying. If its file grows in between,
    // it writes the value but still returns an error (`quotaApplierV3.Put`).
    let written = expected.fitted..=expected.fitted + 1;
    ensure!(written.contains(&expected.deleted), "etcd wrote {} of {written:?}", expected.deleted);
    ctx.note(format!("{fitted} values fitted, and {} in etcd", expected.fitted));
    let (expected, actual) =
        (fill_with_proclaim(&etcd).await?, fill_with_proclaim(&subject).await?);
    ensure!(expected == actual, "  etcd: {expected}\n  here: {actual}");
    // etcd checks the size of its file, which it commits ten times per second, so more may fit in
    // etcd.
    let room = QUOTA_BYTES as usize / VALUE_BYTES;
    ensure!(fitted * 100 > room * 98, "only {fitted} values fitted where there is room for {room}");
    Ok(Verdict::Passed)
}

/// A new member reports a database size of the same order as etcd's.
pub async fn new_database_is_small(ctx: TestContext) -> Result<Verdict> {
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let client = cluster.client(0);
    for number in 0..20 {
        client.put("key", &number.to_string()).await?;
    }
    let before = client.status().await?;
    ensure!(before.db_size < 53_248, "{} bytes", before.db_size);
    defragment(&client).await?;
    let after = client.status().await?;
    ensure!(after.db_size <= before.db_size, "from {} to {}", before.db_size, after.db_size);
    ensure!(after.storage_version == "3.7.0" && after.db_size_quota == 2 << 30, "{after:?}");
    Ok(Verdict::Passed)
}

/// Killing a member at various points of a defragmentation under load loses no data and does not
/// affect the other members.
pub async fn kills_during_defragment_lose_no_writes(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    let addresses = cluster.addresses();
    let client = cluster.client(0);
    let value = "v".repeat(20_000);
    for number in 0..400 {
        client.put(&format!("bulk/{}", number % 50), &value).await?;
    }
    let ledger = Ledger::start("defragment", &addresses, 16);
    for round in 0..8 * ctx.scale {
        let victim = (round % 3) as usize;
        let victims_client = cluster.client(victim);
        let work = tokio::spawn(async move { defragment(&victims_client).await });
        // The delays range from the start of the defragmentation to after its end.
        tokio::time::sleep(Duration::from_millis(round % 8 * 12)).await;
        cluster.members[victim].kill();
        drop(work.await.context("join the defragment task")?);
        cluster.members[victim].start().await?;
        ledger.wait_progress(100).await?;
    }
    for at in 0..3 {
        let before = cluster.client(at).status().await?;
        defragment(&cluster.client(at)).await?;
        let after = cluster.client(at).status().await?;
        ctx.note(format!("{} -> {} bytes", before.db_size, after.db_size));
    }
    ledger.wait_progress(100).await?;
    ledger.stop_and_audit(&cluster.client(0)).await?;
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}

/// A backup taken under load is a valid etcd database: etcd's tools accept it, and etcd serves its
/// content.
pub async fn backup_restores_into_etcd(ctx: TestContext) -> Result<Verdict> {
    let programs = needs_etcd!();
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory.join("here")).start().await?;
    let client = cluster.client(0);
    for number in 0..2_000 {
        client.put(&format!("key/{}", number % 700), &format!("value {number}")).await?;
    }
    for id in [1, i64::MAX] {
        client.grant(id, LEASE_TTL_S).await?;
    }
    client.put_leased("leased", 1).await?;
    client.delete("key/5", "").await?;
    client.compact(900).await?;
    let addresses = [cluster.members[0].address.clone()];
    let ledger = Ledger::start("backup", &addresses, 8);
    ledger.wait_progress(200).await?;
    let file = ctx.directory.join("backup.db");
    let path = file.to_str().context("a path in UTF-8")?;
    Ctl::new(&programs.etcdctl).at(&addresses[0]).save(&file).await?;
    ledger.wait_progress(200).await?;
    ledger.stop_and_audit(&client).await?;

    let etcdutl = Ctl::new(&programs.etcdutl);
    let status = etcdutl.json(&["snapshot", "status", path, "-w", "json"]).await?;
    ctx.note(format!("the backup: {status}"));
    let revision = status["revision"].as_i64().context("a revision")?;
    ensure!(revision > 2_200 && status["version"] == "3.7.0", "{status}");

    let mut plan = ClusterSpec::new(Program::Etcd, 1, &ctx.directory.join("there")).prepare()?;
    etcdutl.restore(&plan, &file, &[]).await?;
    plan.start_all().await?;
    let etcd_client = plan.client(0);
    let hash = etcd_client.hash_kv(revision).await?;
    let own = client.hash_kv(revision).await?;
    ensure!(
        (hash.hash, hash.compact_revision) == (own.hash, own.compact_revision),
        "HashKV at {revision}: {hash:?} on etcd, {own:?} on the source"
    );
    ensure!(
        etcd_client.leases().await? == [1, i64::MAX],
        "the leases are {:?}",
        etcd_client.leases().await?
    );
    let lease = etcd_client.time_to_live(1).await?;
    ensure!(lease.granted_ttl == LEASE_TTL_S && lease.keys == ["leased"], "{lease:?}");
    etcd_client.put("and", "it takes writes").await?;
    Ok(Verdict::Passed)
}

/// etcdctl's `alarm`, `defrag` and `endpoint` commands work.
pub async fn etcdctl_commands_work(ctx: TestContext) -> Result<Verdict> {
    let etcdctl = &needs_etcd!().etcdctl;
    let cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    let etcdctl = Ctl::new(etcdctl).at(&cluster.addresses().join(","));
    let ctl = async |line: &str| etcdctl.succeeds(line).await;
    ensure!(ctl("alarm list").await?.is_empty(), "unexpected alarm");
    let client = cluster.client(1);
    let id = client.status().await?.header.unwrap_or_default().member_id;
    alarm(&client, 1, id, 1).await?;
    let listed = format!("memberID:{id} alarm:NOSPACE");
    ensure!(normalize_spaces(&ctl("alarm list").await?) == listed, "{}", ctl("alarm list").await?);
    ensure!(client.put("a", "1").await.is_err(), "a put succeeded under NOSPACE");
    let table = ctl("endpoint status -w json").await?;
    ensure!(table.matches("alarm:NOSPACE").count() == 3, "{table}");
    ensure!(normalize_spaces(&ctl("alarm disarm").await?) == listed, "the alarm was not disarmed");
    client.put("a", "1").await?;
    let defragmented = ctl("defrag").await?;
    ensure!(defragmented.matches("Finished defragmenting").count() == 3, "{defragmented}");
    let cluster_wide = ctl("defrag --cluster").await?;
    ensure!(cluster_wide.matches("Finished defragmenting").count() == 3, "{cluster_wide}");
    cluster.wait_equal().await?;
    let hashes: serde_json::Value = serde_json::from_str(&ctl("endpoint hashkv -w json").await?)?;
    let hashes: Vec<_> = hashes.as_array().context("a list")?.iter().collect();
    ensure!(hashes.len() == 3, "{hashes:?}");
    ensure!(
        hashes.windows(2).all(|it| it[0]["HashKV"]["hash"] == it[1]["HashKV"]["hash"]),
        "{hashes:?}"
    );
    Ok(Verdict::Passed)
}

/// Simulates silent disk corruption by changing the version of every key of a stopped member.
pub fn corrupt(directory: &Path) -> Result<()> {
    use instar_storage::{State, TableKind, TableSpec, Tables, files};
    use prost::Message;
    // Only this table has to be declared; the others keep their content.
    const KEY: u32 = 1;
    let key = TableSpec { id: KEY, name: "key".to_owned(), kind: TableKind::Durable };
    let mut state = State::open(&directory.join("member"), &files(), &[key])?;
    let view = state.view();
    let mut rows = Vec::new();
    view.scan(KEY, b"", b"", false, &mut |key, row| {
        rows.push((key.to_vec(), row.to_vec()));
        std::ops::ControlFlow::Continue(())
    })?;
    let mut overlay = state.overlay();
    for (key, row) in rows {
        let mut kv = proto::mvccpb::KeyValue::decode(&row[..])?;
        kv.version += 1;
        overlay.put(KEY, &key, &kv.encode_to_vec())?;
    }
    state.commit(overlay.into_writes(), view.applied_state().clone())?;
    state.persist()?;
    Ok(())
}

/// A diverged member detects it, stops serving, and adopts the leader's state once the alarm is
/// disarmed.
pub async fn diverged_member_is_detected_and_repaired(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx, "etcd detects corruption differently");
    let mut cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    let leader = cluster.leader().await?;
    let (diverged, healthy) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.client(leader).put("a", "1").await?;
    cluster.wait_equal().await?;
    cluster.members[diverged].terminate().await?;
    corrupt(&cluster.members[diverged].data_directory)?;
    cluster.members[diverged].start().await?;
    let client = cluster.client(healthy);
    let watch = async || {
        let request = pb::WatchCreateRequest { key: "a".into(), ..Default::default() };
        WatchStream::open(&cluster.client(diverged), request).await
    };
    let watching = watch().await?;
    // From here on the members differ.
    client.put("a", "2").await?;
    let diverged_client = cluster.client(diverged);
    let id = diverged_client.status().await?.header.unwrap_or_default().member_id;
    eventually("the alarm is raised", async || {
        let alarms = alarm(&client, 0, 0, 0).await?.alarms;
        ensure!(alarms == [pb::AlarmMember { member_id: id, alarm: 2 }], "{alarms:?}");
        Ok(())
    })
    .await?;
    let rejected = diverged_client
        .get_serializable("a")
        .await
        .err()
        .context("the diverged member served a read")?;
    ensure!(rejected.message() == "etcdserver: corrupt cluster", "{rejected}");
    // The watch must end with `Unavailable` so that its client fails over, rather than stay silent
    // forever.
    let end = watching.ended().await?;
    ensure!(end.code() == tonic::Code::Unavailable, "the watch ended with {end}");
    let rejected = watch().await.err().context("the diverged member accepted a watch")?;
    ensure!(rejected.code() == tonic::Code::Unavailable, "{rejected}");
    let errors = diverged_client.status().await?.errors;
    ensure!(errors.iter().any(|error| error.contains("CORRUPT")), "{errors:?}");
    let rejected = client.put("a", "3").await.err().context("a put succeeded under CORRUPT")?;
    ensure!(rejected.code() == tonic::Code::DataLoss, "{rejected}");
    ensure!(client.get("a").await?.kvs[0].value == "2", "a healthy member returned a wrong value");

    until("the member logs the alarm", async || {
        Ok(cluster.members[diverged].log().contains("raised the CORRUPT alarm for this member"))
    })
    .await?;
    alarm(&client, 2, id, 2).await?;
    client.put("a", "4").await?;
    let serves = async || Ok(diverged_client.get("a").await.is_ok_and(|it| it.kvs[0].value == "4"));
    until("the member serves again", serves).await?;
    let watching = watch().await?;
    client.put("a", "5").await?;
    watching.wait("the event of the new put", |log| log.events(0) == 1).await?;
    cluster.wait_equal().await?;
    // The repair survives a restart.
    cluster.members[diverged].terminate().await?;
    cluster.members[diverged].start().await?;
    cluster.client(diverged).put("a", "6").await?;
    cluster.wait_equal().await?;
    ensure!(alarm(&client, 0, 0, 0).await?.alarms.is_empty(), "the alarm was raised again");
    Ok(Verdict::Passed)
}

/// After a page of its database is overwritten, a member either serves or exits with a clear error.
/// It never panics.
pub async fn damaged_pages_cause_no_panic(ctx: TestContext) -> Result<Verdict> {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    needs_instar!(ctx, "specific to Instar's database file");
    let mut cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let client = cluster.client(0);
    for number in 0..300 {
        client.put(&format!("key/{number}"), &"v".repeat(300)).await?;
    }
    cluster.members[0].terminate().await?;
    let file = cluster.members[0].data_directory.join("member/state.redb");
    let intact = std::fs::read(&file)?;
    let mut random = StdRng::seed_from_u64(ctx.seed);
    let (mut served, mut stopped) = (0, 0);
    for _ in 0..12 * ctx.scale {
        let mut damaged = intact.clone();
        let page = random.random_range(1..intact.len() / 4096) * 4096;
        random.fill(&mut damaged[page..page + 4096]);
        std::fs::write(&file, &damaged)?;
        let member = &mut cluster.members[0];
        member.spawn()?;
        let serves = member.wait_ready().await.is_ok();
        let client = member.client();
        let responded = serves
            && client.put("key/1", "another").await.is_ok()
            && client.range(everything()).await.is_ok()
            && member.terminate().await.is_ok_and(|exit| exit.status.success());
        if responded {
            served += 1;
        } else {
            let exit = member.wait_exit(READY_TIMEOUT).await?;
            ensure!(exit.status.code() == Some(1), "the member exited with {}", exit.status);
            let log = member.log();
            ensure!(log.contains("is damaged"), "the log does not report the damage: {log}");
            stopped += 1;
        }
        let log = cluster.members[0].log();
        ensure!(!log.contains("panicked"), "a panic: {log}");
    }
    ctx.note(format!("served {served} times, exited with an error {stopped} times"));
    Ok(Verdict::Passed)
}

/// Periodic auto-compaction removes revisions older than the retention period.
pub async fn periodic_auto_compaction_works(ctx: TestContext) -> Result<Verdict> {
    let plan = ClusterSpec::new(ctx.subject, 3, &ctx.directory)
        .flag("auto-compaction-mode", "periodic")
        .flag("auto-compaction-retention", "1s");
    let cluster = plan.start().await?;
    let client = cluster.client(0);
    let revision = client.put("a", "1").await?.header.unwrap_or_default().revision;
    let started = Instant::now();
    eventually("the revision is compacted", async || {
        client.put("a", "2").await?;
        let request = pb::RangeRequest { key: "a".into(), revision, ..Default::default() };
        match client.range(request).await {
            Err(status) if status.message().contains("has been compacted") => Ok(()),
            other => bail!("{other:?}"),
        }
    })
    .await?;
    ensure!(started.elapsed() >= Duration::from_millis(900), "after {:?}", started.elapsed());
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}

/// Regression test: a member that restarted more often than its retention never compacted.
pub async fn periodic_auto_compaction_survives_restarts(ctx: TestContext) -> Result<Verdict> {
    const RETENTION: Duration = Duration::from_secs(3);
    needs_instar!(ctx);
    let plan = ClusterSpec::new(ctx.subject, 1, &ctx.directory)
        .flag("auto-compaction-retention", format!("{RETENTION:?}"));
    let mut cluster = plan.start().await?;
    let revision = cluster.client(0).put("a", "1").await?.header.unwrap_or_default().revision;
    let replaced = Instant::now();
    cluster.client(0).put("a", "2").await?;
    let wait = Wait::new("the revision is compacted");
    loop {
        let (client, started) = (cluster.client(0), Instant::now());
        // Each process ends well before it could compact without the earlier ones.
        while started.elapsed() < RETENTION / 3 {
            let request = pb::RangeRequest { key: "a".into(), revision, ..Default::default() };
            match client.range(request).await {
                Err(status) if status.message().contains("has been compacted") => {
                    ensure!(replaced.elapsed() >= RETENTION, "after {:?}", replaced.elapsed());
                    return Ok(Verdict::Passed);
                }
                other => wait.pause(&format!("{other:?}")).await?,
            }
        }
        cluster.members[0].kill();
        cluster.members[0].start().await?;
    }
}
