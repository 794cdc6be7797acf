//! Compares metric names, types, help texts and labels with etcd's, and checks the values.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use instar_metrics::MISSING;
use proto::etcdserverpb as pb;
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, ClusterSpec, Program};
use tests::needs_etcd;
use tests::wait::{Wait, eventually, until};
use tests::watching::WatchStream;

use crate::raw;

/// The metrics that etcd's dashboard and alert rules (contrib/mixin) use.
const DASHBOARD: [&str; 25] = [
    "etcd_disk_backend_commit_duration_seconds",
    "etcd_disk_wal_fsync_duration_seconds",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_network_peer_received_bytes_total",
    "etcd_network_peer_round_trip_time_seconds",
    "etcd_network_peer_sent_bytes_total",
    "etcd_server_has_leader",
    "etcd_server_is_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_proposals_failed_total",
    "etcd_server_proposals_pending",
    "etcd_server_quota_backend_bytes",
    "grpc_server_handled_total",
    "grpc_server_handling_seconds",
    "grpc_server_msg_received_total",
    "grpc_server_msg_sent_total",
    "grpc_server_started_total",
    "process_cpu_seconds_total",
    "process_open_fds",
    "process_resident_memory_bytes",
];

const ROUND_TRIPS: &str = "etcd_network_peer_round_trip_time_seconds_count";
const SENT_FAILURES: &str = "etcd_network_peer_sent_failures_total";
const FAILED_PROPOSALS: &str = "etcd_server_proposals_failed_total";

/// A client timeout far below the server's request timeout.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(2);

/// Metrics that old dashboards use, but that the etcd release does not export with these flags.
const ONLY_HERE: [&str; 1] = ["etcd_debugging_mvcc_db_total_size_in_bytes"];

/// A parsed `/metrics` response.
#[derive(Default, Debug)]
struct Scrape {
    types: BTreeMap<String, String>,
    helps: BTreeMap<String, String>,
    /// Values by series (name and labels), as written in the response.
    values: BTreeMap<String, f64>,
}

impl Scrape {
    async fn of(address: &str) -> Result<Scrape> {
        let text = raw::http(address, "GET", "/metrics").await?.body;
        let mut scrape = Scrape::default();
        for line in text.lines() {
            let part =
                |prefix| line.strip_prefix(prefix).and_then(|rest: &str| rest.split_once(' '));
            if let Some((name, kind)) = part("# TYPE ") {
                scrape.types.insert(name.to_owned(), kind.to_owned());
            } else if let Some((name, help)) = part("# HELP ") {
                scrape.helps.insert(name.to_owned(), help.to_owned());
            } else if let Some((series, value)) = line.rsplit_once(' ') {
                scrape.values.insert(series.to_owned(), value.parse().context(line.to_owned())?);
            }
        }
        ensure!(!scrape.types.is_empty(), "no metrics: {text}");
        Ok(scrape)
    }

    /// The sets of label names that a metric's series use.
    fn labels(&self, name: &str) -> BTreeSet<BTreeSet<String>> {
        let ours = self.values.keys().filter(|series| {
            let end = series.find('{').unwrap_or(series.len());
            let plain = series[..end].trim_end_matches("_bucket");
            plain == name || series[..end] == *name
        });
        ours.map(|series| {
            let labels = series.split_once('{').map_or("", |(_, labels)| labels);
            let parts = labels.split("\",");
            parts.filter_map(|part| Some(part.split_once("=\"")?.0.to_owned())).collect()
        })
        .collect()
    }

    /// The sum of all series that start with the given text.
    fn sum(&self, start: &str) -> f64 {
        let found = self.values.iter().filter(|(series, _)| series.starts_with(start));
        found.map(|(_, value)| value).sum()
    }
}

/// The sum of a member's series that start with the given text.
pub async fn metric(address: &str, start: &str) -> Result<f64> {
    Ok(Scrape::of(address).await?.sum(start))
}

/// Names, types, help texts and labels match etcd, and all metrics of etcd's dashboard exist.
pub async fn names_match_etcd(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let start = async |program, name| {
        let plan =
            ClusterSpec::new(program, 3, &ctx.directory.join(name)).flag("metrics", "extensive");
        let cluster = plan.start().await?;
        for at in 0..3 {
            cluster.client(at).put("k", "v").await?;
            raw::http(&cluster.members[at].address, "GET", "/readyz").await?;
        }
        anyhow::Ok(cluster)
    };
    let (etcd, subject) =
        tokio::try_join!(start(Program::Etcd, "etcd"), start(ctx.subject, "subject"))?;
    for at in 0..3 {
        let wanted = Scrape::of(&etcd.members[at].address).await?;
        compare(&wanted, &Scrape::of(&subject.members[at].address).await?)?;
    }
    let mut wanted = peer_metrics(&etcd).await?;
    wanted.extend(DASHBOARD.into_iter().filter(|name| is_peer_metric(name)).map(str::to_owned));
    wanted.retain(|name| !is_excepted(name));
    // Round-trip times are only sampled periodically.
    eventually("all peer metrics are exported", async || {
        let missing = &wanted - &peer_metrics(&subject).await?;
        ensure!(missing.is_empty(), "{missing:?} are missing");
        Ok(Verdict::Passed)
    })
    .await
}

fn is_excepted(name: &str) -> bool {
    MISSING.iter().any(|(start, _)| name.starts_with(start))
}

fn is_peer_metric(name: &str) -> bool {
    name.starts_with("etcd_network_peer_")
}

/// The names of the peer traffic metrics across all members. Only the leader measures round-trip
/// times.
async fn peer_metrics(cluster: &Cluster) -> Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for member in &cluster.members {
        let scrape = Scrape::of(&member.address).await?;
        names.extend(scrape.types.into_keys().filter(|name| is_peer_metric(name)));
    }
    Ok(names)
}

/// Compares a member's metrics with those of an etcd member.
fn compare(wanted: &Scrape, scrape: &Scrape) -> Result<()> {
    for name in DASHBOARD.into_iter().filter(|name| !is_peer_metric(name)) {
        ensure!(scrape.types.contains_key(name), "{name} is missing");
    }
    for name in wanted.types.keys().filter(|name| !is_peer_metric(name) && !is_excepted(name)) {
        ensure!(
            scrape.types.contains_key(name),
            "etcd has {name}, but it is neither exported nor listed in `MISSING`"
        );
    }
    let theirs = |name: &&String| !name.starts_with("instar_") && *name != "process_threads";
    for name in scrape.types.keys().filter(theirs) {
        if ONLY_HERE.contains(&name.as_str()) {
            continue;
        }
        ensure!(wanted.types.contains_key(name) || is_peer_metric(name), "etcd has no {name}");
        let Some(kind) = wanted.types.get(name) else { continue };
        ensure!(scrape.types[name] == *kind, "{name} is a {}, not a {kind}", scrape.types[name]);
        if name.starts_with("process_") {
            continue;
        }
        ensure!(scrape.helps[name] == wanted.helps[name], "help of {name}: {}", scrape.helps[name]);
        let (here, there) = (scrape.labels(name), wanted.labels(name));
        ensure!(here.is_subset(&there), "labels of {name}: {here:?}, etcd: {there:?}");
    }
    Ok(())
}

/// Metric values reflect the requests that were sent.
pub async fn values_reflect_requests(ctx: TestContext) -> Result<Verdict> {
    const PUTS: u32 = 25;
    const WATCHED_BYTES: usize = 100_000;
    let cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    let client = cluster.client(0);
    let before = Scrape::of(&cluster.members[0].address).await?;
    for number in 0..PUTS {
        client.put(&format!("k{number}"), "v").await?;
    }
    let rejected = client.put("", "v").await;
    ensure!(rejected.is_err(), "an empty key was accepted");
    let watched = pb::WatchCreateRequest { key: "watched".into(), ..Default::default() };
    let watching = WatchStream::open(&cluster.client(0), watched).await?;
    cluster.client(1).put("watched", &"v".repeat(WATCHED_BYTES)).await?;
    watching.wait("its event", |log| log.events(0) == 1).await?;
    wait_for_heartbeat(&cluster).await?;
    let mut leaders = 0.0;
    for member in &cluster.members {
        let scrape = Scrape::of(&member.address).await?;
        leaders += scrape.sum("etcd_server_is_leader");
        for direction in ["sent", "received"] {
            let bytes = scrape.sum(&format!("etcd_network_peer_{direction}_bytes_total"));
            ensure!(bytes > 0.0, "{} has {direction} nothing", member.address);
        }
        let value = |name: &str| scrape.values.get(name).copied().unwrap_or(f64::NAN);
        ensure!(value("etcd_server_has_leader") == 1.0, "no leader is known");
        ensure!(value("etcd_disk_wal_fsync_duration_seconds_count") > 0.0, "no fsync");
        ensure!(value("etcd_server_leader_changes_seen_total") >= 1.0, "no leader was seen");
        ensure!(value("process_resident_memory_bytes") > 1e6, "no memory");
        ensure!(value("etcd_server_proposals_applied_total") >= f64::from(PUTS), "nothing applied");
    }
    ensure!(leaders == 1.0, "{leaders} leaders");
    let after = Scrape::of(&cluster.members[0].address).await?;
    let put = |code: &str| {
        let labels = r#"grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary""#;
        let series = format!("grpc_server_handled_total{{grpc_code=\"{code}\",{labels}}}");
        after.sum(&series) - before.sum(&series)
    };
    ensure!(put("OK") == f64::from(PUTS), "{} puts were handled", put("OK"));
    ensure!(put("InvalidArgument") == 1.0, "{} puts were rejected", put("InvalidArgument"));
    let increase = |name: &str| after.sum(name) - before.sum(name);
    ensure!(
        increase("etcd_network_client_grpc_received_bytes_total") > f64::from(PUTS),
        "no bytes"
    );
    let sent = increase("etcd_network_client_grpc_sent_bytes_total");
    ensure!(sent > WATCHED_BYTES as f64, "only {sent} bytes were sent");
    let labels = r#"grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream""#;
    let sent_messages = increase(&format!("grpc_server_msg_sent_total{{{labels}"));
    ensure!(sent_messages == 2.0, "{sent_messages} watch responses were counted, expected 2");
    ensure!(
        increase("etcd_debugging_mvcc_current_revision") == f64::from(PUTS + 1),
        "the revision"
    );
    ensure!(increase("etcd_server_proposals_failed_total") == 0.0, "proposals failed");
    let labels = r#"client_api_version="unknown",type="unary""#;
    let requests = increase(&format!("etcd_server_client_requests_total{{{labels}}}"));
    ensure!(requests > f64::from(PUTS), "only {requests} client requests");
    if ctx.is_instar() {
        ensure!(increase("instar_guest_fuel_total") > 0.0, "no fuel");
        ensure!(increase("instar_guest_apply_duration_seconds_count") > 0.0, "no batch");
        ensure!(increase("instar_apply_batch_entries_sum") >= f64::from(PUTS), "no entries");
    }
    check_failure_metrics(cluster).await?;
    Ok(Verdict::Passed)
}

/// Waits until the leader has measured the round-trip time of a heartbeat.
async fn wait_for_heartbeat(cluster: &Cluster) -> Result<()> {
    until("a heartbeat is measured", async || {
        let mut measured = 0.0;
        for member in &cluster.members {
            measured += metric(&member.address, ROUND_TRIPS).await?;
        }
        Ok(measured > 0.0)
    })
    .await
}

/// Checks the metrics behind two alerts: `etcdMembersDown` uses the leader's send failures, and
/// `etcdHighNumberOfFailedProposals` uses failed proposals. A proposal must count as failed even if
/// the client times out before the server, as etcdctl does.
async fn check_failure_metrics(mut cluster: Cluster) -> Result<()> {
    let leader = cluster.leader().await?;
    cluster.members[(leader + 1) % 3].kill();
    let address = cluster.members[leader].address.clone();
    let is_counted = async |name: &str| Ok(metric(&address, name).await? > 0.0);
    until("a send failure is counted", async || is_counted(SENT_FAILURES).await).await?;
    cluster.members[(leader + 2) % 3].kill();
    let client = cluster.client(leader);
    let put = tokio::time::timeout(CLIENT_TIMEOUT, client.put("k", "v")).await;
    ensure!(!matches!(put, Ok(Ok(_))), "a minority accepted a put: {put:?}");
    let wait = Wait::new("the abandoned proposal is counted as failed").at_most(CLIENT_TIMEOUT);
    wait.until(async || is_counted(FAILED_PROPOSALS).await).await
}
