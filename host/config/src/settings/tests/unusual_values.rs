//! Tests of unusual settings with which etcd starts.

use super::*;

#[test]
fn generous_request_limit_is_lowered_with_a_warning() {
    let config = config(&["--max-request-bytes=4294967296"]);
    let taken = 63 << 20;
    assert_eq!(config.max_request_bytes, taken);
    assert!(config.notices.contains(&Notice::Lowered {
        flag: "max-request-bytes",
        given: 1 << 32,
        taken
    }));
}

#[test]
fn negative_duration_counts_as_zero() {
    let negative = config(&["--grpc-keepalive-interval=-1s"]);
    assert_eq!(negative, config(&["--grpc-keepalive-interval=0"]));
}

#[test]
fn key_that_etcd_ignores_is_obeyed_with_a_warning() {
    let read = |text| {
        let config = served(from_file(text));
        (config.reuse_port, config.notices.iter().any(|it| matches!(it, Notice::StrayKey { .. })))
    };
    assert_eq!(read("socket-reuse-port: true"), (true, true));
    assert_eq!(read("socket-options: {reuse-port: true}"), (true, false));
}
