//! Checks of the standard modules with leases and locks.

use anyhow::{Result, ensure};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{PutRequest, RequestOp};
use serde_json::json;
use tests::client::Client;
use tonic::Code;

use super::Users;

async fn attach(
    root: &Client,
    prefix: &str,
    (keys, bytes): (usize, usize),
    lease: i64,
) -> Result<()> {
    let put = |at| {
        let (key, value) = (format!("{prefix}{at}").into(), vec![b'v'; bytes].into());
        let put = PutRequest { key, value, lease, ..PutRequest::default() };
        RequestOp { request: Some(Request::RequestPut(put)) }
    };
    let puts: Vec<_> = (0..keys).map(put).collect();
    for some in puts.chunks(if bytes > 0 { 1 } else { 500 }) {
        root.txn_of(some.to_vec()).await?;
    }
    Ok(())
}

/// The lease exceeds both the keys and the bytes that `react` receives at once.
pub async fn large_lease_reaches_audit_and_quota(users: &Users<'_>, root: &Client) -> Result<()> {
    users.configure("quota", "quotas: [{prefix: /teams/l/, max_keys: 5000}]").await?;
    let lease = root.grant(0, 600).await?.id;
    for prefix in ["/prod/l/", "/teams/l/"] {
        attach(root, &format!("{prefix}small/"), (1_200, 0), lease).await?;
        attach(root, &format!("{prefix}large/"), (3, 800_000), lease).await?;
    }
    let usage = async || users.app.module("query quota usage", json!({})).await;
    ensure!(usage().await?["usage"][0]["keys"] == 1_203, "{}", usage().await?);
    let before = root.get("/prod/l/").await?.header.unwrap_or_default().revision;
    root.revoke(lease).await?;
    ensure!(usage().await?["usage"] == json!([]), "{}", usage().await?);
    let filter = json!({"prefix": "/prod/l/", "after_revision": before});
    let pages = users.app.pages("query audit list", filter).await?;
    let records = pages.iter().filter_map(|page| page["records"].as_array()).flatten();
    let deletes = records.filter(|record| record["action"] == "delete").count();
    ensure!(deletes == 1_203, "{deletes} deletes were recorded");
    Ok(())
}

pub async fn lease_does_not_avoid_max_delete(users: &Users<'_>, root: &Client) -> Result<()> {
    users.configure("policy", "rules: [{name: few, prefix: /config/l/, max_delete: 5}]").await?;
    let lease = root.grant(0, 600).await?.id;
    root.put("/config/l/kept", "").await?;
    attach(root, "/config/l/", (6, 0), lease).await?;
    let attached = root.put_leased("/config/l/kept", lease).await.map(drop);
    for result in [attached, root.revoke(lease).await.map(drop)] {
        ensure!(matches!(&result, Err(it) if it.code() == Code::FailedPrecondition), "{result:?}");
    }
    root.delete("/config/l/0", "").await?;
    root.revoke(lease).await?;
    Ok(())
}

pub async fn locks_report_a_rejection_and_can_be_released(
    users: &Users<'_>,
    root: &Client,
) -> Result<()> {
    users.configure("rate-limit", "writes: [{prefix: /events/l/, rate: 3, per: 100d}]").await?;
    let lease = root.grant(0, 600).await?.id;
    let held = root.lock("/events/l/a", lease).await?.key;
    let leader = root.campaign("/events/l/b", lease, "").await?.leader;
    root.lock("/events/l/c", lease).await?;
    for result in [
        root.lock("/events/l/d", lease).await.map(drop),
        root.campaign("/events/l/e", lease, "").await.map(drop),
        root.proclaim(leader.clone(), "new").await.map(drop),
    ] {
        ensure!(matches!(&result, Err(it) if it.code() == Code::ResourceExhausted), "{result:?}");
    }
    root.unlock(&held).await?;
    root.resign(leader).await?;
    root.revoke(lease).await?;
    Ok(())
}
