//! etcd's metrics that are not here: docs/metrics.md lists them, and a test looks for others in a live etcd.

/// Names, or what names begin with, each with the reason.
pub const MISSING: [(&str, &str); 25] = [
    ("etcd_debugging_disk_backend_commit_", "phases of a commit of bbolt's"),
    ("etcd_debugging_mvcc_db_compaction_", "a compaction is many entries of the log, not one work"),
    (
        "etcd_debugging_mvcc_index_compaction_",
        "a compaction is many entries of the log, not one work",
    ),
    ("etcd_debugging_mvcc_total_put_size_in_bytes", "the host reads no keys and values"),
    ("etcd_debugging_server_watch_send_loop_", "there are no such loops"),
    ("etcd_debugging_snap_save_", "snapshots are views; nothing is marshalled"),
    ("etcd_debugging_store_", "of the API of version 2"),
    ("etcd_grpc_proxy_", "there is no proxy in a member"),
    ("etcd_mvcc_db_open_read_transactions", "views are no transactions, and cost nothing"),
    ("etcd_network_active_peers", "connections to peers are raft's own"),
    ("etcd_network_disconnected_peers_total", "connections to peers are raft's own"),
    ("etcd_network_peer_received_failures_total", "what is refused is not counted"),
    ("etcd_network_server_stream_failures_total", "`grpc_server_handled_total` has it"),
    (
        "etcd_server_apply_duration_seconds",
        "entries are applied in batches: `instar_guest_apply_duration_seconds`",
    ),
    ("etcd_server_feature_enabled", "there are no feature gates"),
    ("etcd_server_go_version", "nothing here is Go's"),
    ("etcd_server_heartbeat_send_failures_total", "openraft does not tell of late heartbeats"),
    ("etcd_server_learner_promote_failures", "`grpc_server_handled_total` has it"),
    (
        "etcd_server_range_duration_seconds",
        "`grpc_server_handling_seconds` has it, with `--metrics=extensive`",
    ),
    (
        "etcd_server_request_duration_seconds",
        "`grpc_server_handling_seconds` has it, with `--metrics=extensive`",
    ),
    ("etcd_snap_", "snapshots are views, written only for members that need one"),
    ("go_", "nothing here is Go's"),
    ("process_network_", "of Go's collector"),
    ("process_virtual_memory_max_bytes", "of Go's collector"),
    ("promhttp_", "of Go's handler"),
];
