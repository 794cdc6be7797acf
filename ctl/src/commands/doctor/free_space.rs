//! Reads a server's free disk space from its metrics.

use crate::commands::support::plain_http;

/// Enough for a server's metrics.
const METRICS_BYTES_MAX: usize = 4 << 20;
const METRIC_PREFIX: &str = "instar_disk_free_bytes ";

/// Queries a plaintext server at `host:port`. `None` if it lacks the metric, as etcd does.
pub async fn free_bytes(authority: &str) -> std::io::Result<Option<u64>> {
    let response = plain_http::get(authority, "/metrics", METRICS_BYTES_MAX).await?;
    let metrics = String::from_utf8_lossy(&response);
    Ok(metrics.lines().find_map(|line| line.strip_prefix(METRIC_PREFIX)?.trim().parse().ok()))
}
