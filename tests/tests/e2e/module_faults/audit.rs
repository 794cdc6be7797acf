//! The standard module `audit` under faults. Its records are compared with the key history, which
//! also contains the changes of requests whose response was lost.

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use serde_json::{Value, json};
use tests::case::{TestContext, Verdict};
use tests::client::{Client, prefix, put_op, within};
use tests::needs_instar;
use tests::wait::eventually;
use tests::watching::{Log, WatchStream, WatchUpdate};
use tonic::Status;

use super::{Load, Module, REQUEST_TIMEOUT, cluster_after, finish};

const PREFIX: &str = "/prod/";
const KEYS: u64 = 11;
const LAST_KEY: &str = "/prod/last";

/// A revision, a key, and `create`, `update` or `delete`.
type Change = (i64, String, String);

/// Changes keys in one of the ways that a client can.
async fn change_keys(client: &Client, number: u64) -> Result<(), Status> {
    let key = |number: u64| format!("{PREFIX}keys/{}", number % KEYS);
    let put = |key: String| put_op(&key, "txn");
    match number % 10 {
        0 => client.delete(&key(number), "").await.map(drop),
        1 => client.delete_range(prefix(&format!("{PREFIX}keys/"))).await.map(drop),
        2 | 3 => {
            let success = vec![put(key(number)), put(key(number + 1)), put("/elsewhere".into())];
            client.txn_of(success).await.map(drop)
        }
        kind @ (4 | 5) => {
            let lease = client.grant(0, 1).await?.id;
            client.put_leased(&format!("{PREFIX}leased/{number}"), lease).await?;
            // The other lease expires.
            if kind == 4 { client.revoke(lease).await.map(drop) } else { Ok(()) }
        }
        _ => client.put(&key(number), "put").await.map(drop),
    }
}

fn changes_in(log: &Log) -> Vec<Change> {
    let change = |update: &WatchUpdate| {
        let WatchUpdate::Event { event, .. } = update else { return None };
        let kv = event.kv.as_ref()?;
        let action = match kv.version {
            0 => "delete",
            1 => "create",
            _ => "update",
        };
        Some((kv.mod_revision, String::from_utf8_lossy(&kv.key).into_owned(), action.to_owned()))
    };
    log.updates.values().flatten().filter_map(change).collect()
}

/// All changes under the prefix, up to `revision`, at which there must be one.
async fn history(client: &Client, revision: i64) -> Result<Vec<Change>> {
    let pb::RangeRequest { key, range_end, .. } = prefix(PREFIX);
    let watch = pb::WatchCreateRequest { key, range_end, start_revision: 1, ..Default::default() };
    let stream = WatchStream::open(client, watch).await?;
    let is_complete = |log: &Log| changes_in(log).last().is_some_and(|last| last.0 >= revision);
    stream.wait("the whole history", is_complete).await?;
    let mut changes = stream.log(|log| changes_in(log));
    changes.sort();
    Ok(changes)
}

/// The changes in the pages of `list`, whose IDs must be consecutive.
fn recorded(pages: &[Value]) -> Result<Vec<Change>> {
    let records = pages.iter().filter_map(|page| page["records"].as_array()).flatten();
    let mut changes = Vec::new();
    for (id, record) in (1..).zip(records.rev()) {
        ensure!(record["id"] == id, "expected the ID {id}: {record}");
        let text = |name| record[name].as_str().with_context(|| format!("{name}: {record}"));
        let revision = record["revision"].as_i64().with_context(|| format!("{record}"))?;
        changes.push((revision, text("key")?.to_owned(), text("action")?.to_owned()));
    }
    changes.sort();
    Ok(changes)
}

/// Every member has exactly one record for each change.
pub async fn audit_has_one_record_per_change(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = cluster_after(&ctx, &["install", "audit", "--grant", PREFIX]).await?;
    let (clients, load) = ([0, 1, 2].map(|at| cluster.client(at)), Load::default());
    let writers = load.run(async |at, number| {
        // The history shows what a failed request did.
        drop(load.count(within(REQUEST_TIMEOUT, change_keys(&clients[at], number)).await));
        Ok(())
    });
    tokio::try_join!(writers, load.inject_faults(&ctx, &mut cluster))?;

    let last = eventually("all leases have expired", async || {
        let leases = clients[0].leases().await?;
        ensure!(leases.is_empty(), "{} leases are left", leases.len());
        Ok(clients[0].put(LAST_KEY, "").await?.header.context("a header")?.revision)
    });
    let last = last.await?;
    let changes = history(&cluster.client(0), last).await?;
    for (at, audit) in Module::on_each_member("audit", &cluster).iter().enumerate() {
        let list = async || Ok(audit.query("list", json!({})).await?);
        let records = recorded(&eventually("the records are listed", list).await?)?;
        let difference = changes.iter().zip(&records).find(|(change, record)| change != record);
        let (changed, listed) = (changes.len(), records.len());
        ensure!(
            records == changes,
            "member {at} has {listed} records for {changed} changes; first difference: \
             {difference:?}"
        );
    }
    ctx.note(format!("{} changes", changes.len()));
    finish(&mut cluster).await
}
