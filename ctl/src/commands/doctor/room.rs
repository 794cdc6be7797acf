//! How much room there is on a server's disk, by its metrics.

use crate::commands::support::plain_http;

/// More than a server's metrics take.
const METRICS_BYTES_MAX: usize = 4 << 20;
const FREE: &str = "instar_disk_free_bytes ";

/// Asks a server without TLS at `host:port`; `None` if it does not say, as etcd does not.
pub async fn free_bytes(place: &str) -> std::io::Result<Option<u64>> {
    let answer = plain_http::get(place, "/metrics", METRICS_BYTES_MAX).await?;
    let metrics = String::from_utf8_lossy(&answer);
    Ok(metrics.lines().find_map(|line| line.strip_prefix(FREE)?.trim().parse().ok()))
}
