//! Restores etcd backups into new clusters, and checks that keys, revisions, leases and hashes are
//! preserved.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use proto::mvccpb::KeyValue;
use tests::case::{TestContext, Verdict};
use tests::client::{Client, everything};
use tests::cluster::{Cluster, ClusterSpec, Member, Program, etcd_programs};
use tests::ctl::{Ctl, EXACT_COPY, restore_arguments, text};
use tests::wait::Wait;
use tests::{needs_etcd, needs_instar};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::task::JoinHandle;

/// Long enough that no lease expires during a test.
const LEASE_TTL_S: i64 = 600;
const LEASES: [i64; 3] = [7, 8, i64::MAX];
/// The credentials for a cluster after `enable_auth`.
pub(super) const AS_ROOT: &str = "--user=root:secret";

/// An etcd database with authentication enabled, two users and one role.
const AUTHENTICATED: &[u8] = include_bytes!("../../../bolt/corpus/etcd-3.7.1-auth.db");

/// Writes a history with several revisions per key, deletions, a compaction, and leases with and
/// without keys.
async fn write_history(client: &Client) -> Result<()> {
    for id in LEASES {
        client.grant(id, LEASE_TTL_S).await?;
    }
    for number in 0..1_200 {
        client.put(&format!("key/{:03}", number % 400), &format!("value {number}")).await?;
        match number {
            300 => client.put_leased("leased/a", LEASES[0]).await.map(drop)?,
            600 => client.delete("key/", "key/05").await.map(drop)?,
            800 => client.put_leased("leased/b", LEASES[0]).await.map(drop)?,
            900 => client.compact(700).await?,
            1_000 => client.delete("key/2", "key/3").await.map(drop)?,
            _ => {}
        }
    }
    client.put_leased("key/000", LEASES[2]).await?;
    Ok(())
}

/// As in `ctl/src/commands/migrate/records.rs`.
fn is_record_of_migrate(lease: i64) -> bool {
    (0x70_726f_6d6b..=0x70_726f_6d6f).contains(&(lease >> 24))
}

/// The state that a backup must preserve.
#[derive(Debug, PartialEq)]
pub(super) struct Content {
    pub(super) revision: i64,
    pub(super) keys: Vec<KeyValue>,
    /// The keys at an earlier revision.
    past: Vec<KeyValue>,
    hash: u32,
    compact_revision: i64,
    pub(super) leases: Vec<(i64, i64, Vec<Vec<u8>>)>,
    compacted_error: String,
}

impl Content {
    /// The hash covers the keys at every revision.
    pub(super) fn summary(&self) -> serde_json::Value {
        let lease = |(id, ttl, keys): &(i64, i64, Vec<Vec<u8>>)| {
            let keys = Vec::from_iter(keys.iter().map(|key| String::from_utf8_lossy(key)));
            serde_json::json!({ "id": id, "ttl": ttl, "keys": keys })
        };
        serde_json::json!({
            "revision": self.revision,
            "compact_revision": self.compact_revision,
            "hash": self.hash,
            "count": self.keys.len(),
            "past_count": self.past.len(),
            "leases": Vec::from_iter(self.leases.iter().map(lease)),
        })
    }

    pub(super) fn must_equal(&self, expected: &Self) -> Result<()> {
        ensure!(self.keys == expected.keys, "the keys differ");
        ensure!(self.past == expected.past, "the keys at an earlier revision differ");
        let differs = self.leases.iter().zip(&expected.leases).find(|(found, kept)| found != kept);
        ensure!(differs.is_none(), "a lease differs (found, expected): {differs:?}");
        let rest = |of: &Self| {
            let hash = (of.revision, of.hash, of.compact_revision);
            (hash, of.leases.len(), of.compacted_error.clone())
        };
        ensure!(rest(self) == rest(expected), "{:?} instead of {:?}", rest(self), rest(expected));
        Ok(())
    }

    /// `past` is a revision that is not compacted.
    pub(super) async fn of(client: &Client, past: i64) -> Result<Self> {
        let now = client.range(everything()).await?;
        let then = client.range(pb::RangeRequest { revision: past, ..everything() }).await?;
        let compacted = client.range(pb::RangeRequest { revision: 5, ..everything() }).await;
        let hash = client.hash_kv(0).await?;
        let mut leases = Vec::new();
        for id in client.leases().await?.into_iter().filter(|id| !is_record_of_migrate(*id)) {
            let lease = client.time_to_live(id).await?;
            let mut keys: Vec<_> = lease.keys.iter().map(|key| key.to_vec()).collect();
            // etcd returns the keys in no particular order.
            keys.sort();
            leases.push((id, lease.granted_ttl, keys));
        }
        Ok(Self {
            revision: now.header.unwrap_or_default().revision,
            keys: now.kvs,
            past: then.kvs,
            hash: hash.hash,
            compact_revision: hash.compact_revision,
            leases,
            compacted_error: compacted
                .err()
                .map(|status| status.message().to_owned())
                .unwrap_or_default(),
        })
    }
}

/// Runs etcd's etcdctl against a cluster, and returns its output.
pub(super) async fn etcdctl(cluster: &Cluster, words: &[&str]) -> Result<String> {
    Ctl::etcdctl()?.of(&cluster.members[0]).succeeds(words).await
}

pub(super) async fn save(cluster: &Cluster, path: &Path) -> Result<()> {
    etcdctl(cluster, &["snapshot", "save", &path.display().to_string()]).await.map(drop)
}

/// Enables authentication. Later requests need `AS_ROOT`.
pub(super) async fn enable_auth(cluster: &Cluster) -> Result<()> {
    etcdctl(cluster, &["user", "add", "root:secret"]).await?;
    etcdctl(cluster, &["auth", "enable"]).await.map(drop)
}

/// Starts a cluster restored from a backup.
pub(super) async fn restored(
    program: Program,
    members: usize,
    directory: &Path,
    backup: &Path,
    more: &[&str],
) -> Result<Cluster> {
    let mut cluster = ClusterSpec::new(program, members, directory).prepare()?;
    let ctl = if program == Program::Etcd { Ctl::etcdutl()? } else { Ctl::instarctl()? };
    // A later --bump-revision overrides this one.
    ctl.restore(&cluster, backup, &[&[EXACT_COPY], more].concat()).await?;
    for member in &mut cluster.members {
        // The restored data directory already records the membership.
        member.flags.retain(|flag| !flag.starts_with("--initial-cluster="));
    }
    cluster.start_all().await?;
    Ok(cluster)
}

/// Starts an etcd, writes a history, and takes a backup.
async fn etcd_with_backup(ctx: &TestContext) -> Result<(Cluster, PathBuf)> {
    let etcd = ClusterSpec::new(Program::Etcd, 1, &ctx.directory.join("etcd")).start().await?;
    write_history(&etcd.client(0)).await?;
    let backup = ctx.directory.join("backup.db");
    save(&etcd, &backup).await?;
    Ok((etcd, backup))
}

/// An etcd backup restores into a three-member cluster that serves the same data and can grow.
pub async fn etcd_backup_restores_into_cluster(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let (etcd, backup) = etcd_with_backup(&ctx).await?;
    let past = 1_100;
    let expected = Content::of(&etcd.client(0), past).await?;
    ensure!(expected.leases.len() == LEASES.len() && expected.keys.len() > 200, "no history");
    let directory = ctx.directory.join("there");
    let mut cluster = restored(ctx.subject, 3, &directory, &backup, &[]).await?;
    for at in 0..3 {
        let found = Content::of(&cluster.client(at), past).await?;
        found.must_equal(&expected).with_context(|| format!("member {at}"))?;
    }
    let client = cluster.client(0);
    let put = client.put("key/000", "after").await?;
    let revision = put.header.unwrap_or_default().revision;
    ensure!(revision == expected.revision + 1, "the next revision is {revision}");
    client.revoke(LEASES[0]).await?;
    ensure!(client.get("leased/a").await?.kvs.is_empty(), "the keys outlived their lease");
    // Members restart from their data directories alone.
    cluster.kill_all();
    cluster.start_all().await?;
    // The restored data is in no log entry, so a new member needs a snapshot.
    cluster.grow(0, false).await?;
    let revision = cluster.wait_equal().await?;
    ensure!(revision == expected.revision + 2, "the revision is {revision}");
    Ok(Verdict::Passed)
}

/// Backups from the last releases of etcd 3.5 and 3.6, with the HashKV that those servers reported.
/// Each contains puts, deletions, a transaction, leases and a compaction.
const OLDER_BACKUPS: [(&str, &[u8], u32); 2] = [
    ("3.5.36", include_bytes!("../../../bolt/corpus/etcd-3.5.36.db"), 2_334_510_563),
    ("3.6.17", include_bytes!("../../../bolt/corpus/etcd-3.6.17.db"), 740_570_967),
];

/// A restored etcd 3.5 or 3.6 backup has the same content as on its original server.
pub async fn older_etcd_backups_restore(ctx: TestContext) -> Result<Verdict> {
    if let (false, Err(reason)) = (ctx.is_instar(), etcd_programs()) {
        return Ok(Verdict::Skipped(reason));
    }
    for (version, bytes, hash) in OLDER_BACKUPS {
        let backup = ctx.directory.join(format!("{version}.db"));
        fs::write(&backup, bytes)?;
        let directory = ctx.directory.join(version);
        let cluster = restored(ctx.subject, 1, &directory, &backup, &[]).await?;
        let client = cluster.client(0);
        let found = client.hash_kv(0).await?;
        let found = (found.hash_revision, found.compact_revision, found.hash);
        ensure!(found == (57, 30, hash), "{version}: {found:?} instead of {hash}");
        let (leases, keys) = (client.leases().await?, client.range(everything()).await?.count);
        ensure!((leases.len(), keys) == (2, 13), "{version}: {keys} keys, leases {leases:?}");
    }
    Ok(Verdict::Passed)
}

/// `--bump-revision` raises the revision and marks all earlier ones as compacted, as in etcd.
pub async fn bump_revision_matches_etcd(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let (_etcd, backup) = etcd_with_backup(&ctx).await?;
    let bump = ["--bump-revision=1000000", "--mark-compacted"];
    let (etcd, subject) = (ctx.directory.join("etcd2"), ctx.directory.join("subject"));
    let (etcd, subject) = tokio::try_join!(
        restored(Program::Etcd, 1, &etcd, &backup, &bump),
        restored(ctx.subject, 1, &subject, &backup, &bump)
    )?;
    let mut contents = Vec::new();
    for cluster in [&etcd, &subject] {
        let client = cluster.client(0);
        let put = client.put("next", "1").await?;
        let revision = put.header.unwrap_or_default().revision;
        ensure!(revision > 1_000_000, "the revision is {revision}");
        // A physical compaction returns only after the old revisions are removed.
        client.compact(revision).await?;
        // Advance the revision: at the compacted revision, etcd returns a hash from before the
        // compaction.
        client.put("next", "2").await?;
        contents.push(Content::of(&client, 0).await?);
    }
    contents[1].must_equal(&contents[0])?;
    Ok(Verdict::Passed)
}

/// A damaged backup is rejected, and leaves no data directory that a server would accept.
pub async fn damaged_backup_is_rejected(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    needs_instar!(ctx, "etcd detects fewer kinds of damage");
    let (_etcd, backup) = etcd_with_backup(&ctx).await?;
    let intact = fs::read(&backup)?;
    let member = &mut ClusterSpec::new(ctx.subject, 1, &ctx.directory).prepare()?.members[0];
    let file = ctx.directory.join("damaged.db");
    let with_byte = |at: usize| {
        let mut bytes = intact.clone();
        bytes[at] ^= 0x40;
        bytes
    };
    let pages = intact.len() - 32;
    // The root bucket's page, from the first meta page. It is certain to be in use.
    let root = usize::from(intact[32]);
    let (no_root, type_error) = (with_byte(root * 4096 + 8), format!("page {root}: its type is"));
    let cases: [(&str, Vec<u8>, &[&str], &str); 8] = [
        ("flipped bit", with_byte(pages / 2), &[], "expected sha256"),
        ("wrong page type", no_root.clone(), &[], &type_error),
        ("wrong page type, hash check skipped", no_root, &["--skip-hash-check"], &type_error),
        ("no hash", intact[..pages].to_vec(), &[], "snapshot missing hash"),
        (
            "truncated",
            intact[..pages / 2].to_vec(),
            &["--skip-hash-check"],
            "not a usable etcd database",
        ),
        ("empty", Vec::new(), &["--skip-hash-check"], "not a usable etcd database"),
        ("no bump", intact.clone(), &["--mark-compacted"], "--mark-compacted required"),
        (
            "bump overflows",
            intact.clone(),
            &["--mark-compacted", "--bump-revision=9223372036854775807"],
            "--bump-revision is too high",
        ),
    ];
    let ctl = Ctl::instarctl()?;
    for (name, bytes, flags, reason) in cases {
        fs::write(&file, bytes)?;
        ctl.fails(&restore_arguments(member, &file, flags), reason).await.context(name)?;
        ensure!(!member.data_directory.join("member").exists(), "{name} left a member");
    }
    fs::write(&file, AUTHENTICATED)?;
    let open =
        ctl.flags(&["snapshot", "restore", &text(&file), "--skip-hash-check", "--drop-auth"]);
    let open = open.flags("--name=open --initial-cluster=open=http://localhost:2380");
    let output = open.run(&["--data-dir", &text(&ctx.directory.join("open"))]).await?;
    ensure!(output.succeeded() && output.stderr.contains("users and roles dropped"), "{output:?}");
    // What a restore leaves if it is killed.
    let unfinished = member.data_directory.join("member.new");
    fs::create_dir_all(&unfinished)?;
    fs::write(unfinished.join("state.restored"), "half")?;
    member.spawn()?;
    ensure!(!member.wait_exit(Duration::from_secs(60)).await?.status.success());
    ensure!(member.log().contains("a restore that did not finish"), "{}", member.log());
    // After the failed attempts, the directory still accepts one restore, but not a second.
    let arguments = restore_arguments(member, &backup, &[]);
    ctl.succeeds(&arguments).await?;
    ctl.fails(&arguments, "not empty or could not be read").await?;
    Ok(Verdict::Passed)
}

/// The arguments of `instarctl migrate`. With `creates`, the command also creates the new cluster's
/// data directories.
pub(super) fn migrate_arguments(old: &Cluster, new: &Cluster, creates: bool) -> Vec<String> {
    let endpoints = format!("--endpoints={}", old.members[0].address);
    let words = ["migrate".to_owned(), new.members[0].address.clone(), endpoints];
    let words = words.into_iter().chain(["--until-level".to_owned()]);
    let directory = new.members[0].data_directory.with_file_name("{name}");
    // A member may have a volume of its own.
    let directory = directory.to_string_lossy().replace("/m0.volume/", "/{name}.volume/");
    let described = new.members[0].flags.iter().filter(|it| it.starts_with("--initial-cluster="));
    let more = described.cloned().chain([format!("--data-dir={directory}")]);
    words.chain(more.filter(|_| creates)).collect()
}

/// Starts `instarctl migrate`, and waits until it has created the new cluster's data directories.
/// The task returns the command's output.
pub(super) async fn start_migration(
    old: &Cluster,
    new: &Cluster,
    flags: &[&str],
) -> Result<JoinHandle<Result<String>>> {
    let ctl = Ctl::instarctl()?.flags(&migrate_arguments(old, new, true)).flags(flags);
    let migration = tokio::spawn(async move { ctl.succeeds(&[""; 0]).await });
    let wait = Wait::new("the data directories exist");
    while !new.members.iter().all(|member| member.data_directory.join("member").exists()) {
        ensure!(!migration.is_finished(), "{:?}", migration.await??);
        wait.pause("migrate is running").await?;
    }
    Ok(migration)
}

/// A running etcd is migrated to a three-member cluster while clients write, and both end up with
/// the same content.
pub async fn migration_replays_later_writes(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    needs_instar!(ctx, "creates Instar data directories");
    let etcd = ClusterSpec::new(Program::Etcd, 1, &ctx.directory.join("etcd")).start().await?;
    let old = etcd.client(0);
    write_history(&old).await?;
    let mut cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory.join("there")).prepare()?;
    let (ctl, again) = (Ctl::instarctl()?, migrate_arguments(&etcd, &cluster, false));
    let migration = start_migration(&etcd, &cluster, &[]).await?;
    // These writes come after the snapshot, so they must be replayed.
    old.grant(9, LEASE_TTL_S).await?;
    old.put_leased("later/a", 9).await?;
    old.revoke(LEASES[0]).await?;
    old.revoke(LEASES[1]).await?;
    old.delete("key/1", "key/11").await?;
    old.compact(1_150).await?;
    cluster.start_all().await?;
    migration.await??;
    for round in 0..20 {
        old.put(&format!("key/{round:03}"), "last").await?;
    }
    ctl.succeeds(&again).await?;
    cluster.wait_equal().await?;
    let expected = Content::of(&old, 1_180).await?;
    Content::of(&cluster.client(2), 1_180).await?.must_equal(&expected)?;
    old.grant(77, LEASE_TTL_S).await?;
    ctl.succeeds(&migrate_arguments(&cluster, &etcd, false)).await?;
    ensure!(old.leases().await?.contains(&77), "swapped endpoints have revoked a lease");
    check_offline_commands(&mut cluster).await?;
    // Divergent writes to the two clusters are detected.
    cluster.client(0).put("own", "1").await?;
    old.put("other", "1").await?;
    ctl.fails(&again, "the clusters have diverged").await?;
    Ok(Verdict::Passed)
}

/// The offline `hashkv` and `defrag` commands work on a stopped member, and give the hash that it
/// served.
async fn check_offline_commands(cluster: &mut Cluster) -> Result<()> {
    let ctl = Ctl::instarctl()?;
    let client = cluster.client(2);
    let served = client.hash_kv(0).await?;
    let data = cluster.members[2].data_directory.display().to_string();
    ctl.fails(&["hashkv", &data], "in use by another").await?;
    let doctor = ctl.at(&cluster.members[2].address).run("doctor --data-dir=/nowhere").await?;
    let printed = &doctor.stdout;
    ensure!(
        printed.contains("is serving: version 3.7.5") && printed.contains("MEND  disk"),
        "{doctor:?}"
    );
    check_defrag_waits_for_stop(&mut cluster.members[2]).await?;
    let expected = format!("{}, {}", served.hash, served.hash_revision);
    for command in [&["hashkv", &data][..], &["defrag", "--data-dir", &data], &["hashkv", &data]] {
        let out = ctl.succeeds(command).await?;
        let is_right =
            if command[0] == "defrag" { out.is_empty() } else { out.starts_with(&expected) };
        ensure!(is_right, "{command:?}: {out} where {expected} was served");
    }
    cluster.members[2].start().await?;
    cluster.wait_equal().await?;
    Ok(())
}

/// `etcdutl defrag` waits for a running member to release its data directory, as `--timeout`
/// specifies.
async fn check_defrag_waits_for_stop(member: &mut Member) -> Result<()> {
    // No timeout: stopping a member can be slow on a busy host.
    let defrag = ["defrag", "--timeout=0", "--data-dir", &text(&member.data_directory)];
    let mut waiting = Ctl::instarctl()?.command(&defrag).arg0("etcdutl").spawn()?;
    let mut log = BufReader::new(waiting.stderr.take().context("standard error")?).lines();
    let printed = log.next_line().await?.context("etcdutl exited early")?;
    ensure!(printed.contains("waiting for a data directory in use"), "{printed}");
    member.terminate().await?;
    let output = waiting.wait_with_output().await?;
    ensure!(output.status.success() && output.stdout.is_empty(), "{output:?}");
    Ok(())
}
