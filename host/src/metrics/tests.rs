//! Tests of the metrics, and the generator of docs/metrics.md.

use std::fmt::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use instar_config::limits::{CLIENT_VERSION_BYTES, CLIENT_VERSIONS};

use super::*;

fn calls() -> Calls {
    let method = |name: &str, kind| Method { service: "s.S".into(), name: name.into(), kind };
    let table = vec![method("Get", MethodKind::Unary), method("Watch", MethodKind::BidiStream)];
    Calls::new(Arc::new(MethodTable::new(table)), 2, true)
}

fn requests(shape: &str, version: &str, count: usize) -> String {
    let labels = format!(r#"client_api_version="{version}",type="{shape}""#);
    format!("etcd_server_client_requests_total{{{labels}}} {count}")
}

#[test]
fn calls_are_summed_across_threads() {
    let calls = calls();
    for thread in [0, 1] {
        let call = calls.begin(thread, "/s.S/Get");
        call.received(10);
        call.sent(20);
        call.handled(thread as u32, Duration::from_millis(3));
    }
    calls.begin(0, "/s.S/None").received(5);
    for thread in [0, 1] {
        calls.checked(thread, Shape::Unary, "3.7");
        calls.checked(thread, Shape::Stream, "3.6");
    }
    let text = metrics().render(&Gauges { member_id: 0xab, ..Gauges::default() }, &calls);
    let text = String::from_utf8(text.unwrap()).unwrap();
    let labels = r#"grpc_method="Get",grpc_service="s.S",grpc_type="unary""#;
    for line in [
        format!("grpc_server_started_total{{{labels}}} 2"),
        format!("grpc_server_msg_received_total{{{labels}}} 2"),
        format!("grpc_server_handled_total{{grpc_code=\"OK\",{labels}}} 1"),
        format!("grpc_server_handled_total{{grpc_code=\"Canceled\",{labels}}} 1"),
        format!("grpc_server_handled_total{{grpc_code=\"DataLoss\",{labels}}} 0"),
        format!("grpc_server_handling_seconds_bucket{{{labels},le=\"0.005\"}} 2"),
        requests("unary", "3.7", 2),
        requests("stream", "3.6", 2),
        "etcd_network_client_grpc_received_bytes_total 25".to_owned(),
        "etcd_network_client_grpc_sent_bytes_total 40".to_owned(),
        "etcd_server_id{server_id=\"ab\"} 1".to_owned(),
        "# TYPE etcd_server_proposals_committed_total gauge".to_owned(),
    ] {
        assert!(text.lines().any(|found| found == line), "{line} is not in\n{text}");
    }
}

/// The durations are huge, to tell them from the requests of other tests in this process.
#[test]
fn reads_and_writes_are_timed_without_extensive_metrics() {
    let names = ["Range", "Put", "Txn", "DeleteRange"];
    let service = || "etcdserverpb.KV".to_owned();
    let method =
        |name: &str| Method { service: service(), name: name.into(), kind: MethodKind::Unary };
    let calls = Calls::new(Arc::new(MethodTable::new(names.map(method).into())), 2, false);
    for (number, name) in names.iter().enumerate() {
        let call = calls.begin(number % 2, &format!("/{}/{name}", service()));
        call.handled(0, Duration::from_secs(1_000_000));
    }
    let text = String::from_utf8(metrics().render(&Gauges::default(), &calls).unwrap()).unwrap();
    for (kind, requests) in [("read", 1), ("write", 3)] {
        let series = format!("instar_request_duration_seconds_sum{{kind=\"{kind}\"}} ");
        let sum = text.lines().find_map(|line| line.strip_prefix(&series)).unwrap();
        assert_eq!(sum.parse::<f64>().unwrap() as u64 / 1_000_000, requests, "{kind}");
    }
}

/// etcd creates a series for every version that a client reports.
#[test]
fn client_version_series_are_bounded() {
    let calls = calls();
    for number in 0..CLIENT_VERSIONS {
        calls.checked(0, Shape::Unary, &format!("{number}"));
    }
    calls.checked(0, Shape::Unary, "0");
    calls.checked(0, Shape::Unary, "one too many");
    calls.checked(0, Shape::Unary, &"9".repeat(CLIENT_VERSION_BYTES + 1));
    let text = metrics().render(&Gauges::default(), &calls).unwrap();
    let text = String::from_utf8(text).unwrap();
    let series = text.lines().filter(|line| line.starts_with("etcd_server_client_requests_total"));
    assert_eq!(series.count(), CLIENT_VERSIONS + 1, "{text}");
    for line in [requests("unary", "0", 2), requests("unary", "other", 2)] {
        assert!(text.lines().any(|found| found == line), "{line} is not in\n{text}");
    }
}

#[test]
fn machine_gauge_is_exported_unless_its_name_is_taken() {
    let figure = |name: &str, value| MachineGauge { name: name.into(), help: "?".into(), value };
    let machine = vec![
        figure("aardvarks", 7),
        figure("etcd_server_id", 8),
        figure("zebras", -1),
        figure("aardvarks", 9),
    ];
    let text = metrics().render(&Gauges { machine, ..Gauges::default() }, &calls()).unwrap();
    let text = String::from_utf8(text).unwrap();
    let lines: Vec<&str> =
        text.lines().filter(|it| it.contains("aard") || it.contains("zeb")).collect();
    let gauge = |name: &str, value: i64| {
        [format!("# HELP {name} ?"), format!("# TYPE {name} gauge"), format!("{name} {value}")]
    };
    assert_eq!(lines, [gauge("aardvarks", 7), gauge("zebras", -1)].concat());
    assert!(!text.contains("etcd_server_id 8"), "{text}");
}

fn document() -> String {
    let mut text = String::from(
        "# Metrics\n\nThis page is generated from the metrics that the server registers, and a \
         test keeps it up to date.\n\nMetrics are served at `/metrics` on the client ports and \
         on `--listen-metrics-urls`. The names, types, labels and\nhelp texts of `etcd_`, \
         `grpc_` and `os_` metrics match etcd 3.7.5. `grpc_server_handling_seconds` has values \
         only with\n`--metrics=extensive`.\n\nThe active state machine adds its own gauges \
         (`figures` in `wit/machine.wit`). The built-in one \
         exports\n`etcd_debugging_mvcc_keys_total` and \
         `etcd_debugging_mvcc_compact_revision`.\n\n## Finding a bottleneck\n\n| Stage or queue \
         | Metric |\n|---|---|\n| Syncing a batch of writes to the log | \
         `etcd_disk_wal_fsync_duration_seconds` |\n| Applying the batch | \
         `instar_guest_apply_duration_seconds` |\n| Making it visible to readers | \
         `instar_state_commit_duration_seconds` |\n| Persisting the state, later and for many \
         batches at once | `etcd_disk_backend_commit_duration_seconds` |\n| Proposals waiting \
         for a result | `etcd_server_proposals_pending` |\n| Entries waiting to be applied | \
         `instar_apply_queue_entries` |\n| Requests waiting for their turn: see \
         [Overload](overload.md) | `instar_scheduler_queue_seconds` |\n| Range reads waiting for \
         their turn or for a thread | \
         `instar_query_queue_requests` |\n| Watch events waiting for clients | \
         `etcd_debugging_mvcc_pending_events_total` |\n\n## All metrics\n\n| Metric | Type | \
         Labels | Meaning |\n|---|---|---|---|\n",
    );
    for note in &metrics().notes {
        let labels = note.labels.join(", ");
        // Writing to a String cannot fail.
        let _ = writeln!(text, "| `{}` | {} | {labels} | {} |", note.name, note.kind, note.help);
    }
    text += "\n## etcd metrics that Instar does not export\n\n| Metric | Reason |\n|---|---|\n";
    for (name, reason) in MISSING {
        let more = if name.ends_with('_') { "…" } else { "" };
        let _ = writeln!(text, "| `{name}{more}` | {reason} |");
    }
    text
}

/// Run with `INSTAR_WRITE_DOCS=1` to regenerate the page.
#[test]
fn metrics_page_is_up_to_date() {
    let page = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../docs/metrics.md");
    if std::env::var_os("INSTAR_WRITE_DOCS").is_some() {
        std::fs::write(&page, document()).expect("docs/metrics.md can be written");
    }
    let written = std::fs::read_to_string(&page).expect("docs/metrics.md is there");
    assert!(
        written == document(),
        "docs/metrics.md is out of date; regenerate it with INSTAR_WRITE_DOCS=1 cargo test -p \
         host metrics"
    );
}
