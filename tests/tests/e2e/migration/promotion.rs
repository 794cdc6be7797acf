//! Once clients use the copy, `migrate` neither writes to it nor renews its leases: with a promotion, or without.

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use proto::etcdserverpb as pb;
use tests::case::{TestContext, Verdict};
use tests::client::Client;
use tests::cluster::{Cluster, ClusterSpec, Program, Proxy, Shape};
use tests::ctl::Ctl;
use tests::wait::until;
use tests::watching::{WatchStream, WatchUpdate};
use tests::{needs_etcd, needs_instar};

use super::process::Migration;
use super::revision;
use crate::restore::restored;

pub const PROMOTED: i32 = 121;

/// Two clusters of one member each.
pub struct Pair {
    pub old: Cluster,
    pub new: Cluster,
}

impl Pair {
    /// Restores a snapshot of `old` as a cluster of `program`.
    pub async fn copy(ctx: &TestContext, old: Cluster, program: Program) -> Result<Self> {
        let directory = ctx.directory.join(format!("copy-{program:?}"));
        let backup = directory.with_extension("db");
        Ctl::instarctl()?.with_long_timeouts().of(&old.members[0]).save(&backup).await?;
        Ok(Self { old, new: restored(program, 1, &directory, &backup, &[]).await? })
    }

    /// An empty Instar cluster, and etcd as its copy.
    pub async fn start(ctx: &TestContext) -> Result<Self> {
        let old = ClusterSpec::new(Program::Instar, 1, &ctx.directory.join("old")).start().await?;
        Self::copy(ctx, old, Program::Etcd).await
    }

    pub fn migrate(&self) -> Result<Ctl> {
        let ctl = Ctl::instarctl()?.with_long_timeouts().of(&self.old.members[0]);
        Ok(ctl.flags(&["migrate", &self.new.members[0].address]))
    }

    pub async fn follow(&self, flags: &[&str]) -> Result<Migration> {
        let mut migration = Migration::start(&self.migrate()?.flags(flags))?;
        migration.expect_line("To switch over").await?;
        Ok(migration)
    }

    pub async fn wait_level(&self) -> Result<()> {
        let goal = revision(&self.old.client(0)).await?;
        until("the copy is level", async || Ok(revision(&self.new.client(0)).await? >= goal)).await
    }

    pub async fn promote(&self) -> Result<()> {
        let ctl = Ctl::instarctl()?.with_long_timeouts();
        ctl.succeeds(&["promote", &self.new.members[0].address]).await.map(drop)
    }
}

async fn revision_and_hash(client: &Client) -> Result<(i64, i64, u32)> {
    let hash = client.hash_kv(0).await?;
    Ok((revision(client).await?, hash.compact_revision, hash.hash))
}

pub async fn promotion_is_final_and_not_inherited(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    needs_instar!(ctx);
    let mut pair = Pair::start(&ctx).await?;
    pair.old.client(0).put("key", "copied").await?;
    // A supervisor sends this for a restart.
    let mut migration = pair.follow(&[]).await?;
    migration.signal(Signal::SIGTERM)?;
    migration.expect_line("Switch the clients over").await?;
    let migration = pair.follow(&[]).await?;
    pair.promote().await?;
    let before = revision_and_hash(&pair.new.client(0)).await?;
    pair.old.client(0).put("key", "forgotten client").await?;
    migration.must_fail(PROMOTED, "is promoted").await?;

    pair.new.members[0].kill();
    pair.new.members[0].start().await?;
    for flags in ["--until-level", "--renew-only"] {
        Migration::start(&pair.migrate()?.flags(flags))?.must_fail(PROMOTED, "is promoted").await?;
    }
    pair.old.kill_all();
    Migration::start(&pair.migrate()?)?.must_fail(PROMOTED, "is promoted").await?;
    ensure!(revision_and_hash(&pair.new.client(0)).await? == before, "the copy has changed");

    // The snapshot of a promoted cluster has its records. etcd cannot skip revisions, and so keeps two.
    let inherited = pair.new.client(0).leases().await?;
    let next = Pair::copy(&ctx, pair.new, Program::Instar).await?;
    next.follow(&[]).await?.finish().await?;
    let own = next.new.client(0).leases().await?;
    // The lease of the blocking key is copied like a client's.
    let own = Vec::from_iter(own.into_iter().filter(|id| !inherited.contains(id)));
    let kept = next.new.client(0).leases().await?.len() - own.len();
    ensure!(inherited.len() == 3 && own.len() == 1 && kept == 1, "{own:x?}, {inherited:x?}");
    Migration::start(&next.migrate()?)?.must_fail(PROMOTED, "is promoted").await?;
    Ok(Verdict::Passed)
}

pub async fn only_an_incomplete_standby_skips_revisions(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    needs_instar!(ctx);
    let mut old = ClusterSpec::new(Program::Instar, 1, &ctx.directory.join("old")).start().await?;
    for (program, is_complete) in
        [(Program::Instar, true), (Program::Instar, false), (Program::Etcd, false)]
    {
        let directory = ctx.directory.join(format!("{program:?}-{is_complete}"));
        std::fs::create_dir(&directory)?;
        let pair = Pair::copy(&TestContext { directory, ..ctx.clone() }, old, program).await?;
        let (client, new) = (pair.old.client(0), pair.new.client(0));
        let wrong = ["promote", &pair.old.members[0].address];
        Ctl::instarctl()?.fails(&wrong, "no record of being a copy").await?;
        let mut migration = Migration::start(&pair.migrate()?)?;
        migration.expect_line("To switch over").await?;
        drop(migration);
        let mut last = 0;
        for _ in 0..3 {
            last = client.put("key", "").await?.header.unwrap_or_default().revision;
        }
        if is_complete {
            pair.migrate()?.succeeds("--until-level").await?;
        }
        // A client that has moved early.
        let early = pb::WatchCreateRequest {
            key: "key".into(),
            start_revision: last + 1,
            ..Default::default()
        };
        let early = WatchStream::open(&new, early).await?;
        let mut revisions = Vec::new();
        for _ in 0..2 {
            let output = Ctl::instarctl()?.run(&["promote", &pair.new.members[0].address]).await?;
            let has_restore = output.stderr.contains("--bump-revision");
            ensure!(output.succeeded() && has_restore == (program == Program::Etcd), "{output:?}");
            revisions.push(revision_and_hash(&new).await?.0);
        }
        ensure!(revisions[0] == revisions[1], "a second `promote` has skipped again");
        ensure!(
            (revisions[0] > last) == (program == Program::Instar && !is_complete),
            "{revisions:?}"
        );
        if revisions[0] > last {
            let is_compacted = |it: &WatchUpdate| matches!(it, WatchUpdate::Compacted { .. });
            early.wait("the end", |log| log.updates.values().flatten().any(is_compacted)).await?;
        }
        old = pair.old;
    }
    Ok(Verdict::Passed)
}

/// The link to the standby delays a transaction of the replay until after the promotion.
pub async fn late_transaction_has_no_effect_after_a_promotion(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    needs_instar!(ctx);
    let pair = Pair::start(&ctx).await?;
    let (old, new) = (pair.old.client(0), pair.new.client(0));
    let link = Proxy::start(&pair.new.members[0].address, Shape::default())?;
    let migrate = Ctl::instarctl()?.of(&pair.old.members[0]).flags(&["migrate", &link.address]);
    let mut migration = Migration::start(&migrate)?;
    migration.expect_line("To switch over").await?;
    // This ends the rest, so that the next transaction is sent at once.
    old.put("first", "").await?;
    pair.wait_level().await?;
    link.set_shape(Shape { delay: std::time::Duration::from_secs(4), ..Shape::default() });
    old.put("late", "").await?;
    pair.promote().await?;
    let before = revision_and_hash(&new).await?;
    link.set_shape(Shape::default());
    let ended = migration.child.wait().await?;
    ensure!(!ended.success() && revision_and_hash(&new).await? == before, "the copy has changed");
    Ok(Verdict::Passed)
}

/// The clusters differ only in one value, after the keys that a quick check compares.
pub async fn used_copy_is_never_overwritten(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    needs_instar!(ctx);
    let old = ClusterSpec::new(Program::Instar, 1, &ctx.directory.join("old")).start().await?;
    super::put_all(&old.client(0), 1, |it| it < 1_200 && it % super::LEASED_EVERY != 0).await?;
    old.client(0).put("leader", "first").await?;
    let pair = Pair::copy(&ctx, old, Program::Etcd).await?;
    let (old, new) = (pair.old.client(0), pair.new.client(0));
    for _ in 0..2 {
        old.put("leader", "first").await?;
    }
    new.put("leader", "second").await?;
    let before = revision_and_hash(&new).await?;
    pair.migrate()?.fails(&[""; 0], "HashKV differs").await?;
    old.compact(5).await?;
    pair.migrate()?.fails(&[""; 0], "the keys differ").await?;
    new.put("own", "").await?;
    new.put("own", "").await?;
    pair.migrate()?.fails(&[""; 0], "the new cluster is at revision").await?;
    ensure!(new.get("leader").await?.kvs[0].value == "second", "the write is undone");
    ensure!(new.hash_kv(before.0).await?.hash == before.2, "the history has changed");
    Ok(Verdict::Passed)
}

/// The old cluster is down throughout. Each client of the copy takes one lock, and dies.
pub async fn used_copy_loses_its_dead_locks(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    needs_instar!(ctx);
    let mut pair = Pair::start(&ctx).await?;
    let new = pair.new.client(0);
    let lock = async |lease| {
        new.grant(lease, 5).await?;
        anyhow::Ok(new.put_leased("lock", lease).await.map(drop)?)
    };
    let migration = pair.follow(&[]).await?;
    let mut renewer = Migration::start(&pair.migrate()?.flags("--renew-only"))?;
    pair.old.kill_all();
    lock(1).await?;
    migration.must_fail(1, "another client wrote to the new cluster").await?;
    renewer.expect_log("no lease is renewed").await?;
    let is_free = async || Ok(new.get("lock").await?.count == 0);
    let mut restarted = Migration::start(&pair.migrate()?.flags("--keep-waiting"))?;
    restarted.expect_log("no lease is renewed").await?;
    until("the lock expires", is_free).await?;
    drop((renewer, restarted));

    // As if the command had been killed while it replayed.
    for record in new.leases().await? {
        new.revoke(record).await?;
    }
    let first = Migration::start(&pair.migrate()?.flags("--keep-waiting"))?;
    until("it records the revision", async || Ok(!new.leases().await?.is_empty())).await?;
    drop(first);
    lock(2).await?;
    let _second = Migration::start(&pair.migrate()?.flags("--keep-waiting"))?;
    until("the second lock expires", is_free).await?;
    Ok(Verdict::Passed)
}
