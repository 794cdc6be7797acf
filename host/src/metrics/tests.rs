//! What is counted, and the page that lists it.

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
fn calls_of_all_threads_are_added_up() {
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

/// etcd has a series for whatever a client says of its version.
#[test]
fn versions_of_clients_take_no_more_room_than_they_may() {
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
fn a_figure_of_the_machine_is_a_gauge_unless_there_is_one_of_its_name() {
    let figure = |name: &str, value| MachineFigure { name: name.into(), help: "?".into(), value };
    let machine = vec![
        figure("aardvarks", 7),
        figure("etcd_server_id", 8),
        figure("zebras", -1),
        figure("aardvarks", 9),
    ];
    let text = metrics().render(&Gauges { machine, ..Gauges::default() }, &calls()).unwrap();
    let text = String::from_utf8(text).unwrap();
    let told: Vec<&str> =
        text.lines().filter(|it| it.contains("aard") || it.contains("zeb")).collect();
    let gauge = |name: &str, value: i64| {
        [format!("# HELP {name} ?"), format!("# TYPE {name} gauge"), format!("{name} {value}")]
    };
    assert_eq!(told, [gauge("aardvarks", 7), gauge("zebras", -1)].concat());
    assert!(!text.contains("etcd_server_id 8"), "{text}");
}

fn document() -> String {
    let mut text = String::from(
        "# Metrics\n\n\
         Made from the metrics that the server registers; a test compares this page with them.\n\n\
         They are served at `/metrics` on the client ports and on `--listen-metrics-urls`. Names, types, labels and \
         help of\n`etcd_`, `grpc_` and `os_` are etcd 3.7.1's. `grpc_server_handling_seconds` has values with \
         `--metrics=extensive` only.\n\n\
         The active machine adds gauges of its own (`figures` in `wit/machine.wit`); the built-in one has \
         `etcd_debugging_mvcc_keys_total`\nand `etcd_debugging_mvcc_compact_revision`.\n\n\
         A batch of writes takes `etcd_disk_wal_fsync_duration_seconds` to be in the log and on disk,\n\
         `instar_guest_apply_duration_seconds` to be applied, and `instar_state_commit_duration_seconds` to be \
         visible. The state comes\nto disk later, many batches at a time: \
         `etcd_disk_backend_commit_duration_seconds`. What waits:\n`etcd_server_proposals_pending` for an answer, \
         `instar_apply_queue_entries` to be applied, `instar_query_queue_requests` for a\nthread, \
         `etcd_debugging_mvcc_pending_events_total` for clients to read.\n\n| Metric | Type | Labels | Meaning |\n|---|---|---|---|\n",
    );
    for note in &metrics().notes {
        let labels = note.labels.join(", ");
        // Writing to a String cannot fail.
        let _ = writeln!(text, "| `{}` | {} | {labels} | {} |", note.name, note.kind, note.help);
    }
    text += "\n## What etcd has beside these\n\n| Metric | Why it is not here |\n|---|---|\n";
    for (name, reason) in MISSING {
        let more = if name.ends_with('_') { "…" } else { "" };
        let _ = writeln!(text, "| `{name}{more}` | {reason} |");
    }
    text
}

/// Run it with INSTAR_WRITE_DOCS=1 to write the page anew.
#[test]
fn the_page_of_metrics_is_up_to_date() {
    let page = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../docs/metrics.md");
    if std::env::var_os("INSTAR_WRITE_DOCS").is_some() {
        std::fs::write(&page, document()).expect("docs/metrics.md can be written");
    }
    let written = std::fs::read_to_string(&page).expect("docs/metrics.md is there");
    assert!(
        written == document(),
        "docs/metrics.md differs from the metrics; write it with INSTAR_WRITE_DOCS=1 cargo test -p host metrics"
    );
}
