//! Checks of the module search.

use anyhow::{Result, ensure};
use proto::etcdserverpb as pb;
use serde_json::{Value, json};
use tests::client::{Client, put_op};

use super::Users;

pub const KEYS_PER_TXN: usize = 2_000;
const KEYS: usize = 100_000;
/// One in this many services is unhealthy.
const UNHEALTHY: usize = 1_000;

/// The keys of one transaction share a prefix.
fn key(at: usize) -> String {
    format!("/services/{:02}/{at:06}", at / KEYS_PER_TXN)
}

fn put(at: usize) -> pb::RequestOp {
    let status = if at.is_multiple_of(UNHEALTHY) { "unhealthy" } else { "healthy" };
    let value = json!({"port": at, "status": status}).to_string();
    put_op(&key(at), &value)
}

fn keys(pages: &[Value]) -> Vec<&str> {
    let items = pages.iter().filter_map(|page| page["items"].as_array()).flatten();
    items.filter_map(|item| item["key"].as_str()).collect()
}

pub async fn many_values_come_in_pages(users: &Users<'_>, root: &Client) -> Result<()> {
    for first in (0..KEYS).step_by(KEYS_PER_TXN) {
        let success = (first..first + KEYS_PER_TXN).map(put).collect();
        root.txn_of(success).await?;
    }
    let app = &users.app;
    let find = |prefix: &str| json!({"prefix": prefix, "where": "status == \"unhealthy\""});
    let pages = app.pages("query search find", find("/services/")).await?;
    let expected: Vec<String> = (0..KEYS).step_by(UNHEALTHY).map(key).collect();
    let scanned: u64 = pages.iter().filter_map(|page| page["scanned"].as_u64()).sum();
    ensure!(keys(&pages) == expected && scanned == KEYS as u64, "{scanned}: {:?}", keys(&pages));

    let level = app.module("query search list", json!({"prefix": "/services/"})).await?;
    let prefixes: Vec<_> =
        (0..KEYS / KEYS_PER_TXN).map(|at| format!("/services/{at:02}/")).collect();
    ensure!(level == json!({"keys": [], "prefixes": prefixes}), "{level}");

    let secret = find("/secret/").to_string();
    app.fails(&["module", "query", "search", "find", &secret], "permission denied").await?;

    // With little fuel, pages end early instead of failing.
    users.root.succeeds(&["module", "configure", "search", "--query-fuel=20000000"]).await?;
    let pages = app.pages("query search find", find("/services/00/")).await?;
    ensure!(pages.len() > 2 && keys(&pages) == expected[..2], "{pages:?}");
    Ok(())
}
