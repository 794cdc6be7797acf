//! Tests of migration: from etcd to Instar with `migrate` or a backup, and back to etcd with a
//! backup.

mod etcd_3_4;
mod live;
mod operation;
pub mod process;
mod promotion;
pub mod standby;
pub mod writes;

use std::net::TcpListener;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use tests::case::{TestContext, Verdict};
use tests::client::Client;
use tests::cluster::{Cluster, ClusterSpec, Program, free_port};
use tests::ctl::Ctl;
use tests::{needs_etcd, needs_instar};

use super::restore::{AS_ROOT, Content, enable_auth, etcdctl, restored, save, start_migration};

pub use etcd_3_4::{
    etcd_3_4_is_a_standby_of_instar, etcd_3_4_is_migrated, etcd_3_4_is_migrated_with_its_users,
    instar_is_a_standby_of_etcd_3_4,
};
pub use live::live_cluster_is_migrated;
pub use operation::{
    early_interrupt_is_a_failure, last_step_ends_while_leases_expire,
    modules_stay_behind_only_with_consent, standby_is_monitored_and_outlives_its_command,
};
pub use promotion::{
    late_transaction_has_no_effect_after_a_promotion, only_an_incomplete_standby_skips_revisions,
    promotion_is_final_and_not_inherited, used_copy_is_never_overwritten,
    used_copy_loses_its_dead_locks,
};
pub use standby::{etcd_is_a_standby_of_instar, instar_is_a_standby_of_etcd};

const KEYS: u64 = 100_000;
/// Puts per transaction. etcd allows 128 operations.
const BATCH: u64 = 100;
/// Every tenth key is attached to one of this many leases.
const LEASES: u64 = 50;
const LEASED_EVERY: u64 = 10;
/// Long enough that no lease expires during a test.
const LEASE_TTL_S: i64 = 6_000;
const REVOKED: [i64; 2] = [3, 4];
const VALUE_BYTES: usize = 100;

fn key(number: u64) -> String {
    format!("key/{number:06}")
}

/// Puts the keys whose number passes `is_selected`, in transactions.
async fn put_all(client: &Client, round: u64, is_selected: impl Fn(u64) -> bool) -> Result<()> {
    let numbers: Vec<u64> = (0..KEYS).filter(|number| is_selected(*number)).collect();
    for batch in numbers.chunks(BATCH as usize) {
        let put = |&number: &u64| {
            let (key, value) = (key(number).into(), format!("{round} {number:0VALUE_BYTES$}"));
            let is_leased = number % LEASED_EVERY == 0;
            let lease = if is_leased { (number / LEASED_EVERY % LEASES + 1) as i64 } else { 0 };
            let put = pb::PutRequest { key, value: value.into(), lease, ..Default::default() };
            pb::RequestOp { request: Some(Request::RequestPut(put)) }
        };
        let success = batch.iter().map(put).collect();
        client.txn_of(success).await?;
    }
    Ok(())
}

/// Writes a history with several revisions per key, deleted and recreated keys, leases with many
/// keys and with none, and a compaction. Returns a revision that is not compacted.
async fn write_history(client: &Client) -> Result<i64> {
    for id in 1..=LEASES as i64 + 1 {
        client.grant(id, LEASE_TTL_S).await?;
    }
    put_all(client, 1, |_| true).await?;
    put_all(client, 2, |number| number % 2 == 0).await?;
    client.delete("key/0003", "key/0005").await?;
    let revision = revision(client).await?;
    put_all(client, 3, |number| number % 3 == 0).await?;
    client.compact(revision - 3).await?;
    for id in REVOKED {
        client.revoke(id).await?;
    }
    // Separate puts, so that a key's version grows over many revisions.
    for number in 0..200 {
        client.put(&key(number % 20 + 1), &format!("{number}")).await?;
    }
    client.delete("key/0010", "key/0011").await?;
    Ok(revision)
}

async fn revision(client: &Client) -> Result<i64> {
    Ok(client.get("any").await?.header.context("a header")?.revision)
}

/// Reports the duration of each step.
struct Steps<'a> {
    ctx: &'a TestContext,
    started: Instant,
}

impl Steps<'_> {
    fn done(&mut self, what: &str) {
        self.ctx.note(format!("{what}: {:.1} s", self.started.elapsed().as_secs_f64()));
        self.started = Instant::now();
    }
}

/// A large store has the same content after moving from etcd to Instar, by either method, and back
/// to etcd.
pub async fn round_trip_preserves_content(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    needs_instar!(ctx, "creates Instar data directories");
    let mut steps = Steps { ctx: &ctx, started: Instant::now() };
    let etcd = ClusterSpec::new(Program::Etcd, 1, &ctx.directory.join("etcd")).start().await?;
    let old = etcd.client(0);
    let past = write_history(&old).await?;
    steps.done(&format!("write {KEYS} keys"));

    let write = async || {
        for number in 0..100 {
            old.put(&format!("later/{number}"), "value").await?;
        }
        Ok::<(), anyhow::Error>(())
    };
    let (migrated, _) = migrate(&etcd, &ctx.directory.join("migrated"), &[], write).await?;
    steps.done("migrate etcd to Instar");
    let expected = Content::of(&old, past).await?;
    let is_leased = |lease: &&(i64, i64, Vec<Vec<u8>>)| !lease.2.is_empty();
    let leased = expected.leases.iter().filter(is_leased).count();
    ensure!(expected.leases.len() == LEASES as usize - 1, "{} leases", expected.leases.len());
    ensure!(leased >= LEASES as usize - REVOKED.len(), "only {leased} leases have keys");
    ensure!(expected.keys.len() as u64 > KEYS / 2, "{} keys", expected.keys.len());
    Content::of(&migrated.client(0), past).await?.must_equal(&expected).context("migrated")?;
    steps.done("compare the clusters");

    let backup = ctx.directory.join("etcd.db");
    save(&etcd, &backup).await?;
    let from_backup =
        restored(Program::Instar, 1, &ctx.directory.join("there"), &backup, &[]).await?;
    Content::of(&from_backup.client(0), past).await?.must_equal(&expected).context("restored")?;
    steps.done("restore an etcd backup into Instar");

    let backup = ctx.directory.join("instar.db");
    Ctl::instarctl()?.at(&migrated.members[0].address).save(&backup).await?;
    let back = restored(Program::Etcd, 1, &ctx.directory.join("back"), &backup, &[]).await?;
    Content::of(&back.client(0), past).await?.must_equal(&expected).context("back in etcd")?;
    steps.done("restore an Instar backup into etcd");
    check_further_writes(
        [&old, &migrated.client(0), &from_backup.client(0), &back.client(0)],
        past,
    )
    .await?;
    Ok(Verdict::Passed)
}

/// Migrates to a single-member cluster, and calls `write` before the new server starts. Returns the
/// new cluster and the command's output.
pub(super) async fn migrate(
    old: &Cluster,
    directory: &Path,
    flags: &[&str],
    write: impl AsyncFnOnce() -> Result<()>,
) -> Result<(Cluster, String)> {
    let mut new = ClusterSpec::new(Program::Instar, 1, directory).prepare()?;
    let migration = start_migration(old, &new, flags).await?;
    write().await?;
    new.start_all().await?;
    Ok((new, migration.await??))
}

/// `migrate --drop-auth` works on a cluster with authentication enabled. It must not try to log in
/// to the new cluster, which has no users.
pub async fn drop_auth_omits_users(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    needs_instar!(ctx, "creates Instar data directories");
    let etcd = ClusterSpec::new(Program::Etcd, 1, &ctx.directory.join("etcd")).start().await?;
    etcd.client(0).put("k", "saved").await?;
    enable_auth(&etcd).await?;
    let write = async || etcdctl(&etcd, &["put", "k", "replayed", AS_ROOT]).await.map(drop);
    let flags = [AS_ROOT, "--drop-auth"];
    let (migrated, _) = migrate(&etcd, &ctx.directory.join("migrated"), &flags, write).await?;
    let found = migrated.client(0).get("k").await?.kvs;
    ensure!(found.len() == 1 && found[0].value == "replayed", "{found:?}");

    // The last step must not send the clients to a cluster that refuses their writes.
    let alarm = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate.into(),
        alarm: pb::AlarmType::Nospace.into(),
        member_id: 1,
    };
    migrated.client(0).maintenance.clone().alarm(alarm).await?;
    let ctl = Ctl::instarctl()?.with_long_timeouts().at(&etcd.members[0].address);
    let resume = ctl.flags(&["migrate", &migrated.members[0].address]).flags(&flags);
    resume.fails("--until-level", "has the alarm NOSPACE").await?;
    Ok(Verdict::Passed)
}

/// `migrate` fails with an error, rather than hanging, if the old cluster does not respond.
pub async fn unresponsive_source_is_reported(ctx: TestContext) -> Result<Verdict> {
    let silent = TcpListener::bind("127.0.0.1:0")?;
    for address in [format!("127.0.0.1:{}", free_port()), silent.local_addr()?.to_string()] {
        let data = ctx.directory.join("new");
        let words = [
            "migrate".to_owned(),
            "127.0.0.1:1".to_owned(),
            format!("--endpoints={address}"),
            format!("--data-dir={}", data.display()),
            "--command-timeout=300ms".to_owned(),
        ];
        let expected = format!("the old cluster at {address}: context deadline exceeded");
        let stderr = Ctl::instarctl()?.fails(&words, &expected).await?.stderr;
        ensure!(stderr.contains("Hint: ") && !data.exists(), "{stderr}");
    }
    Ok(Verdict::Passed)
}

/// Checks that the same requests have the same effect on all clusters. This exposes differences in
/// state that `Content` does not cover.
async fn check_further_writes(clients: [&Client; 4], past: i64) -> Result<()> {
    let mut contents = Vec::new();
    for client in clients {
        client.revoke(1).await?;
        client.put_leased(&key(1), 2).await?;
        client.put("new", "value").await?;
        client.compact(revision(client).await? - 2).await?;
        client.put("new", "value").await?;
        contents.push(Content::of(client, 0).await?);
    }
    ensure!(contents[0].revision > past, "nothing was written");
    for (at, content) in contents.iter().enumerate() {
        content
            .must_equal(&contents[0])
            .with_context(|| format!("cluster {at} after more writes"))?;
    }
    Ok(())
}
