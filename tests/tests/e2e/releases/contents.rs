//! What a member reports about its state, as JSON that `expected.json` can hold.

use anyhow::Result;
use instar_storage::host_table::digest_name;
use serde_json::{Value, json};
use tests::client::{Client, everything};

/// HashKV covers every key at every revision that is not compacted.
pub async fn keys(client: &Client) -> Result<Value> {
    // This read is linearizable, so the later ones are at least as recent.
    let count = client.range(everything()).await?.count;
    let hash = client.hash_kv(0).await?;
    let mut leases = Vec::new();
    for id in client.leases().await? {
        let lease = client.time_to_live(id).await?;
        leases.push(json!({ "id": id, "ttl": lease.granted_ttl, "keys": texts(&lease.keys) }));
    }
    Ok(json!({
        "count": count,
        "revision": hash.hash_revision,
        "compact_revision": hash.compact_revision,
        "hash": hash.hash,
        "leases": leases,
    }))
}

/// The active state machine and the modules.
pub async fn components(client: &Client) -> Result<Value> {
    let mut modules = Vec::new();
    for module in client.modules().await?.modules {
        modules.push(json!({
            "name": module.name,
            "digest": digest_name(module.digest.as_ref()),
            "grants": texts(&module.grants),
            "enabled": module.enabled,
        }));
    }
    let machines = client.machines().await?;
    let machine = digest_name(machines.active.as_ref());
    Ok(json!({ "machine": machine, "schema": machines.schema_version, "modules": modules }))
}

fn texts(keys: &[bytes::Bytes]) -> Vec<String> {
    keys.iter().map(|key| String::from_utf8_lossy(key).into_owned()).collect()
}
