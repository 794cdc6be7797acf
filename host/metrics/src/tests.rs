//! Tests of the metrics.

mod page;

use std::sync::Arc;
use std::time::Duration;

use super::*;
use crate::limits::{CLIENT_VERSION_BYTES, CLIENT_VERSIONS};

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
