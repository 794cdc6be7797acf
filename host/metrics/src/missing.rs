//! The etcd metrics that Instar does not export. docs/metrics.md lists them, and a test checks the
//! list against a live etcd.

/// Metric names or name prefixes, each with the reason.
pub const MISSING: [(&str, &str); 25] = [
    ("etcd_debugging_disk_backend_commit_", "specific to bbolt's commit phases"),
    ("etcd_debugging_mvcc_db_compaction_", "a compaction is many log entries, not one operation"),
    (
        "etcd_debugging_mvcc_index_compaction_",
        "a compaction is many log entries, not one operation",
    ),
    ("etcd_debugging_mvcc_total_put_size_in_bytes", "the host does not parse keys and values"),
    ("etcd_debugging_server_watch_send_loop_", "there is no watch send loop"),
    ("etcd_debugging_snap_save_", "snapshots are views; nothing is marshalled"),
    ("etcd_debugging_store_", "belongs to the v2 API"),
    ("etcd_grpc_proxy_", "there is no built-in gRPC proxy"),
    ("etcd_mvcc_db_open_read_transactions", "reads use views, not transactions"),
    ("etcd_network_active_peers", "peer connections are not tracked"),
    ("etcd_network_disconnected_peers_total", "peer connections are not tracked"),
    ("etcd_network_peer_received_failures_total", "rejected peer messages are not counted"),
    ("etcd_network_server_stream_failures_total", "see `grpc_server_handled_total`"),
    (
        "etcd_server_apply_duration_seconds",
        "entries are applied in batches; see `instar_guest_apply_duration_seconds`",
    ),
    ("etcd_server_feature_enabled", "there are no feature gates"),
    ("etcd_server_go_version", "specific to Go"),
    (
        "etcd_server_heartbeat_send_failures_total",
        "late heartbeats are not counted; failed ones are in `etcd_network_peer_sent_failures_total`",
    ),
    ("etcd_server_learner_promote_failures", "see `grpc_server_handled_total`"),
    (
        "etcd_server_range_duration_seconds",
        "see `grpc_server_handling_seconds`, with `--metrics=extensive`",
    ),
    (
        "etcd_server_request_duration_seconds",
        "see `grpc_server_handling_seconds`, with `--metrics=extensive`",
    ),
    ("etcd_snap_", "snapshots are views, written only for members that need one"),
    ("go_", "specific to Go"),
    ("process_network_", "specific to Go's process collector"),
    ("process_virtual_memory_max_bytes", "specific to Go's process collector"),
    ("promhttp_", "specific to Go's Prometheus handler"),
];
