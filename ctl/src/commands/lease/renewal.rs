//! Lease renewal, shared by `lease keep-alive`, `lock`, `elect` and `migrate`.

use std::time::{Duration, Instant};

use futures_util::future::select_all;
use proto::etcdserverpb as pb;

use crate::client::Client;
use crate::failure::Failure;

/// The number of renewals per TTL.
const RENEWALS_PER_TTL: u32 = 3;
const RENEW_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// The attempts of one renewal, which are spread evenly over the rest of the TTL.
const ATTEMPTS: u32 = 8;

/// Converts a TTL to a duration.
pub fn duration(ttl: i64) -> Duration {
    Duration::from_secs(ttl.max(0).unsigned_abs())
}

pub fn between_renewals(ttl: i64) -> Duration {
    (duration(ttl) / RENEWALS_PER_TTL).max(RENEW_INTERVAL_MIN)
}

/// Renews a lease once. A TTL of 0 in the response means that the lease does not exist.
pub async fn renew(client: &Client, id: i64) -> Result<pb::LeaseKeepAliveResponse, Failure> {
    let response = renew_all(client, &[id]).await?.pop();
    response.ok_or_else(|| Failure::error("the server closed the keep-alive stream"))
}

/// Renews a lease that expires at `expiry`. Returns `None` if no response arrives by then: a
/// partitioned client must learn that it has lost what the lease protects.
///
/// A member that is frozen, or whose host is down, fails no request before a short lease expires.
/// So the renewal is repeated on new connections, while the earlier attempts keep waiting.
pub async fn renew_before(
    client: &Client,
    id: i64,
    expiry: Instant,
) -> Result<Option<pb::LeaseKeepAliveResponse>, Failure> {
    let delay = expiry.saturating_duration_since(Instant::now()) / ATTEMPTS;
    let attempts = (0..ATTEMPTS).map(|turn| {
        Box::pin(async move {
            if turn > 0 {
                tokio::time::sleep(delay * turn).await;
                client.reconnect().await?;
            }
            renew(client, id).await
        })
    });
    match tokio::time::timeout_at(expiry.into(), select_all(attempts)).await {
        Ok((response, ..)) => response.map(Some),
        Err(_) => Ok(None),
    }
}

/// Renews each lease once, on one stream. The responses are in the order of `ids`.
pub async fn renew_all(
    client: &Client,
    ids: &[i64],
) -> Result<Vec<pb::LeaseKeepAliveResponse>, Failure> {
    client
        .call(crate::client::Retry::Read, |connection| {
            let mut service = client.lease(connection);
            let requests: Vec<_> = ids.iter().map(|&id| pb::LeaseKeepAliveRequest { id }).collect();
            async move {
                let mut renewed = Vec::with_capacity(requests.len());
                let count = requests.len();
                // Keep the stream open until the last response arrives.
                let requests = tokio_stream::StreamExt::chain(
                    tokio_stream::iter(requests),
                    tokio_stream::pending(),
                );
                let mut responses = service.lease_keep_alive(requests).await?.into_inner();
                while renewed.len() < count
                    && let Some(response) = responses.message().await?
                {
                    renewed.push(response);
                }
                Ok(tonic::Response::new(renewed))
            }
        })
        .await
}
