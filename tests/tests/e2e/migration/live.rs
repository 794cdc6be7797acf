//! Migrates a cluster whose clients keep writing.
//!
//! The case guards against two failures:
//! - Leases must not expire on the new cluster during the migration. That would create revisions of
//!   its own, and the clusters could never be brought in sync again.
//! - Deleting a prefix or revoking a lease must be replayed even if it affects more keys than the
//!   128 operations that a transaction allows.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::client::Client;
use tests::cluster::{ClusterSpec, Program};
use tests::ctl::Ctl;
use tests::wait::until;
use tests::{needs_etcd, needs_instar};
use tokio::task::JoinHandle;

use super::process::Migration;
use crate::restore::{Content, migrate_arguments};

const LEASE_TTL_S: i64 = 5;
const KEYS: u64 = 1_000;
/// A lease that is kept alive throughout.
const HELD: i64 = 7;
/// A lease that is revoked during the migration.
const REVOKED: i64 = 8;
/// A lease that is left to expire once both clusters have it.
const ABANDONED: i64 = 9;
const RENEW_EVERY: Duration = Duration::from_millis(500);
const WRITE_EVERY: Duration = Duration::from_millis(20);

/// Writes in the background until it is stopped.
struct Writer {
    running: Arc<AtomicBool>,
    task: JoinHandle<Result<(), tonic::Status>>,
}

impl Writer {
    fn start(client: Client) -> Self {
        let running = Arc::new(AtomicBool::new(true));
        let keep_running = running.clone();
        let task = tokio::spawn(async move {
            let mut count = 0u64;
            while keep_running.load(Ordering::Relaxed) {
                count += 1;
                client.put(&format!("steady/{}", count % 10), &count.to_string()).await?;
                tokio::time::sleep(WRITE_EVERY).await;
            }
            Ok(())
        });
        Self { running, task }
    }

    async fn stop(self) -> Result<()> {
        self.running.store(false, Ordering::Relaxed);
        Ok(self.task.await??)
    }
}

/// Keeps a lease alive for as long as it exists.
fn keep_alive_in_background(client: Client, id: i64) -> JoinHandle<()> {
    tokio::spawn(async move {
        while client.keep_alive(id).await.is_ok_and(|renewed| renewed.ttl > 0) {
            tokio::time::sleep(RENEW_EVERY).await;
        }
    })
}

/// Writes leased keys interleaved with other keys, and one contiguous prefix.
async fn write_keys(client: &Client) -> Result<()> {
    for number in 0..KEYS {
        client.put_leased(&format!("mixed/{number:04}/a"), REVOKED).await?;
        client.put_leased(&format!("mixed/{number:04}/b"), ABANDONED).await?;
        client.put(&format!("mixed/{number:04}/c"), "stays").await?;
        client.put(&format!("whole/{number:04}"), "goes").await?;
    }
    client.put_leased("held", HELD).await?;
    Ok(())
}

pub async fn live_cluster_is_migrated(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    needs_instar!(ctx, "creates Instar data directories");
    let etcd = ClusterSpec::new(Program::Etcd, 1, &ctx.directory.join("etcd")).start().await?;
    let old = etcd.client(0);
    for id in [HELD, REVOKED, ABANDONED] {
        old.grant(id, LEASE_TTL_S).await?;
    }
    let [_, _, abandoned] =
        [HELD, REVOKED, ABANDONED].map(|id| keep_alive_in_background(old.clone(), id));
    write_keys(&old).await?;
    let writer = Writer::start(old.clone());
    let mut cluster = ClusterSpec::new(Program::Instar, 3, &ctx.directory.join("new")).prepare()?;
    let mut words = migrate_arguments(&etcd, &cluster, true);
    words.retain(|word| word != "--until-level");
    let mut migration = Migration::start(&Ctl::instarctl()?.flags(&words))?;
    for _ in &cluster.members {
        migration.expect_line("with it now").await?;
    }
    cluster.start_all().await?;
    migration.expect_line("in sync at revision").await?;
    let synced_at = Instant::now();
    abandoned.abort();
    old.revoke(REVOKED).await?;
    old.delete("whole/", "whole0").await?;
    // Wait for longer than the lease TTL, and until the abandoned lease has expired on the old
    // cluster.
    tokio::time::sleep_until((synced_at + Duration::from_secs(LEASE_TTL_S as u64 + 1)).into())
        .await;
    until("the lease expires", async || Ok(old.time_to_live(ABANDONED).await?.ttl < 0)).await?;
    migration.interrupt()?;
    migration.expect_line("The old cluster is still receiving writes").await?;
    writer.stop().await?;
    let stopped = Instant::now();
    migration.finish().await?;
    ctx.note(format!("write pause: {:?}", stopped.elapsed()));
    // Keep the lease alive on both clusters while they are compared.
    keep_alive_in_background(cluster.client(0), HELD);
    let past = old.get("any").await?.header.context("a header")?.revision;
    let expected = Content::of(&old, past).await?;
    Content::of(&cluster.client(1), past).await?.must_equal(&expected)?;
    ensure!(expected.keys.len() as u64 == KEYS + 11, "{} keys", expected.keys.len());
    let again = migrate_arguments(&etcd, &cluster, false);
    Ctl::instarctl()?.fails(&again, "the new cluster is promoted").await?;
    Ok(Verdict::Passed)
}
