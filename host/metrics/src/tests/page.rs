//! Generates docs/metrics.md from the registered metrics, and checks that the page matches them.

use std::path::Path;

use crate::{MISSING, metrics};

const INTRODUCTION: &str = "\
# Metrics

This page is generated from the metrics that the server registers, and a test keeps it up to date.

Metrics are served at `/metrics` on the client ports and on `--listen-metrics-urls`. The active
state machine adds its own gauges (`figures` in `wit/3/machine.wit`). The built-in one exports
`etcd_debugging_mvcc_keys_total` and `etcd_debugging_mvcc_compact_revision`.

## Finding a bottleneck

| Stage or queue | Metric |
|---|---|
| Syncing a batch of writes to the log | `etcd_disk_wal_fsync_duration_seconds` |
| Applying the batch | `instar_guest_apply_duration_seconds` |
| Making it visible to readers | `instar_state_commit_duration_seconds` |
| Persisting the state, later and for many batches at once | `etcd_disk_backend_commit_duration_seconds` |
| Proposals waiting for a result | `etcd_server_proposals_pending` |
| Entries waiting to be applied | `instar_apply_queue_entries` |
| Requests waiting for their turn: see [Overload](overload.md) | `instar_scheduler_queue_seconds` |
| Range reads waiting for their turn or for a thread | `instar_query_queue_requests` |
| Watch events waiting for clients | `etcd_debugging_mvcc_pending_events_total` |

## Instar's own metrics

| Metric | Type | Labels | Meaning |
|---|---|---|---|
";

const AS_IN_ETCD: &str = "
## Standard metrics

The `etcd_`, `grpc_` and `os_` metrics match etcd 3.7.5, and `/metrics` has all help texts.
`grpc_server_handling_seconds` has values only with `--metrics=extensive`.

| Metric | Type | Labels |
|---|---|---|
";

const NOT_EXPORTED: &str = "
## etcd metrics that Instar does not export

| Metric | Reason |
|---|---|
";

fn document() -> String {
    let (mut own, mut as_in_etcd) = (INTRODUCTION.to_owned(), AS_IN_ETCD.to_owned());
    for note in &metrics().notes {
        let cells = format!("| `{}` | {} | {} |", note.name, note.kind, note.labels.join(", "));
        if note.name.starts_with("instar_") {
            own += &format!("{cells} {} |\n", note.help);
        } else {
            as_in_etcd += &format!("{cells}\n");
        }
    }
    let mut text = own + &as_in_etcd + NOT_EXPORTED;
    for (name, reason) in MISSING {
        let more = if name.ends_with('_') { "…" } else { "" };
        text += &format!("| `{name}{more}` | {reason} |\n");
    }
    text
}

/// Run with `INSTAR_WRITE_DOCS=1` to regenerate the page.
#[test]
fn metrics_page_is_up_to_date() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/metrics.md");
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
