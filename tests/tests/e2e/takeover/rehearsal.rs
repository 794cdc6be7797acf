//! Trying Instar beside a running etcd: with `instarctl rehearse`, or by mistake on a copy.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::etcdserverpb as pb;
use tests::case::{TestContext, Verdict};
use tests::cluster::{Member, Program, READY_TIMEOUT};
use tests::ctl::{Ctl, text};
use tests::etcd::Release;
use tests::wait::until;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Child;

use super::access::{Certificates, Sessions};
use super::{Files, TOOK_OVER, etcd, must_be_refused, replace, without, without_etcd};
use crate::migration::writes;

pub fn rehearse(ctx: &TestContext, member: &Member, options: &str) -> Result<Ctl> {
    Ok(without_arguments(ctx, options)?.flags("--").flags(&member.flags))
}

pub fn without_arguments(ctx: &TestContext, options: &str) -> Result<Ctl> {
    fs::create_dir_all(ctx.directory.join("scratch"))?;
    let ctl = Ctl::instarctl()?.in_directory(&ctx.directory).with_long_timeouts();
    let ctl = ctl.flags("rehearse --scratch-dir=scratch").flags(options);
    Ok(ctl.flags(&["--server", &text(&Program::Instar.binary()?)]))
}

/// Returns once the rehearsal has converted the snapshot.
async fn replaying(command: &Ctl) -> Result<Child> {
    let mut child = command.spawn(&[""; 0])?;
    let mut lines = BufReader::new(child.stderr.as_mut().context("standard error")?).lines();
    while lines.next_line().await?.is_some_and(|line| !line.starts_with("replaying")) {}
    Ok(child)
}

async fn must_end(ctx: &TestContext, child: Child, code: i32, parts: &[&str]) -> Result<()> {
    let output = child.wait_with_output().await?;
    let printed = String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.code() == Some(code), "{output:?}");
    ensure!(parts.iter().all(|part| printed.contains(part)), "not all of {parts:?} in {printed}");
    ensure!(fs::read_dir(ctx.directory.join("scratch"))?.count() == 0, "scratch files are left");
    Ok(())
}

/// What an idle etcd has on disk. A rehearsal's AuthStatus request is an entry in etcd's log, so etcd itself
/// fills some of the WAL's zeros, and writes a new index to its database.
struct Stored {
    /// Covers all buckets, but not that index.
    database_hash: u32,
    other_files: BTreeMap<PathBuf, Vec<u8>>,
}

impl Stored {
    async fn of(member: &Member) -> Result<Self> {
        let database_hash =
            member.client().maintenance.hash(pb::HashRequest {}).await?.into_inner().hash;
        let mut other_files = BTreeMap::new();
        for path in Files::of(member)?.1.into_keys() {
            // etcd preallocates its next WAL file in the background.
            let is_unused = path.ends_with("wal/0.tmp");
            if path.is_file() && !path.ends_with("snap/db") && !is_unused {
                other_files.insert(path.clone(), fs::read(path)?);
            }
        }
        Ok(Self { database_hash, other_files })
    }

    fn must_keep(&self, before: &Self) -> Result<()> {
        ensure!(self.database_hash == before.database_hash, "etcd's database has changed");
        ensure!(self.other_files.keys().eq(before.other_files.keys()), "etcd has other files");
        for (path, old) in &before.other_files {
            let new = &self.other_files[path];
            ensure!(new.len() == old.len(), "{path:?} has another length");
            let is_wal = path.extension().is_some_and(|it| it == "wal");
            for (old, new) in old.chunks(4096).zip(new.chunks(4096)).filter(|(old, new)| old != new)
            {
                let mut rest = old.iter().zip(new).skip_while(|(old, new)| old == new);
                ensure!(is_wal && rest.all(|(old, _)| *old == 0), "{path:?} has changed");
            }
        }
        Ok(())
    }
}

pub async fn rehearsal_agrees_with_etcd(ctx: TestContext) -> Result<Verdict> {
    rehearse_each(ctx, &[Release::V3_7]).await
}

pub async fn rehearsal_agrees_with_older_etcds(ctx: TestContext) -> Result<Verdict> {
    rehearse_each(ctx, &Release::OLDER).await
}

async fn rehearse_each(ctx: TestContext, releases: &[Release]) -> Result<Verdict> {
    if let Some(skipped) = releases.iter().copied().find_map(without) {
        return Ok(skipped);
    }
    let certificates = Certificates::new(&ctx.directory)?;
    for &release in releases {
        let spec = etcd(release, 1, &ctx.directory.join(format!("{release:?}")))?;
        let mut cluster = certificates.start(spec.flag("max-snapshots", 7)).await?;
        let _sessions = Sessions::enable(&mut cluster).await?;
        let (member, clients) = (&cluster.members[0], [cluster.client(0)]);
        let kept = clients[0].put("kept", "").await?.header.unwrap_or_default().revision;
        let before = Files::of(member)?.1;
        let rehearsed = async {
            let child = replaying(&rehearse(&ctx, member, "--for=1500ms -w json")?).await?;
            clients[0].compact(kept).await?;
            must_end(&ctx, child, 0, &[r#""verdict":"passed""#, "--max-snapshots"]).await
        };
        writes::during(&clients, ctx.seed, rehearsed).await.context(format!("{release:?}"))?;
        ensure!(Files::of(member)?.1.keys().eq(before.keys()), "etcd has other files");
        ensure!(clients[0].get("kept").await?.kvs[0].mod_revision == kept);
    }
    Ok(Verdict::Passed)
}

pub async fn rehearsal_passes_only_what_it_has_checked(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without_etcd() {
        return Ok(skipped);
    }
    let cluster = etcd(Release::V3_7, 1, &ctx.directory)?.start().await?;
    let (member, client) = (&cluster.members[0], cluster.client(0));
    let revision = client.put("key", "").await?.header.unwrap_or_default().revision;
    let is_idle = async || Ok(!client.status().await?.storage_version.is_empty());
    until("etcd has stored its version", is_idle).await?;
    let before = Stored::of(member).await?;
    let brief = rehearse(&ctx, member, "--for=0s")?;
    must_end(
        &ctx,
        replaying(&brief).await?,
        1,
        &["etcd received no writes", "Verdict: incomplete"],
    )
    .await?;
    for flags in ["--no-such-flag", "--auth-token=jwt,priv-key=missing,sign-method=RS256"] {
        must_end(&ctx, brief.spawn(flags)?, 1, &["would not start", "Verdict: failed"]).await?;
    }
    let child = replaying(&rehearse(&ctx, member, "--for=1h")?).await?;
    kill(Pid::from_raw(child.id().context("it has exited")?.cast_signed()), Signal::SIGINT)?;
    must_end(&ctx, child, 5, &[]).await?;
    ensure!(client.get("key").await?.header.unwrap_or_default().revision == revision);
    Stored::of(member).await?.must_keep(&before)?;
    client.put("large", &"v".repeat(100_000)).await?;
    let too_small = brief.spawn("--quota-backend-bytes=50000")?;
    must_end(&ctx, too_small, 1, &["would raise NOSPACE", "Verdict: incomplete"]).await?;
    Ok(Verdict::Passed)
}

/// The request comes after etcd has begun a new WAL file.
pub async fn rehearsal_names_the_request_that_differs(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without_etcd() {
        return Ok(skipped);
    }
    let cluster = etcd(Release::V3_7, 1, &ctx.directory)?.start().await?;
    let client = cluster.client(0);
    fs::write(ctx.directory.join("wrong.wasm"), hostile::kv("row-numbers"))?;
    let child =
        replaying(&rehearse(&ctx, &cluster.members[0], "--for=1h --machine=wrong.wasm")?).await?;
    for _ in 0..70 {
        client.put("large", &"v".repeat(1 << 20)).await?;
    }
    client.put("provoke", "").await?;
    let entry =
        format!("differs is entry {}, a put of \"provoke\"", client.status().await?.raft_index);
    client.put("later", "").await?;
    must_end(&ctx, child, 1, &[&entry, "Verdict: failed"]).await?;
    Ok(Verdict::Passed)
}

/// The copy is refused whether or not its member runs.
pub async fn copy_never_forwards(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without_etcd() {
        return Ok(skipped);
    }
    let mut cluster = etcd(Release::V3_7, 3, &ctx.directory.join("real"))?.start().await?;
    let mut copies = etcd(Release::V3_7, 1, &ctx.directory.join("copy"))?.prepare()?;
    let (original, copy) = (&mut cluster.members[0], &mut copies.members[0]);
    original.kill();
    let directories = [text(&original.data_directory), text(&copy.data_directory)];
    Ctl::new("cp").flags("-rT").succeeds(&directories).await?;
    must_be_refused(copy, "which does not lead to this process").await?;
    original.start().await?;
    must_be_refused(copy, "it is a copy").await?;
    copy.set_flag("force-new-cluster", "true");
    let own_flags = copy.flags.clone();
    let wal = text(&original.data_directory.join("member/wal"));
    copy.set_flag("wal-dir", &wal);
    must_be_refused(copy, ".wal is in use").await?;
    // The same holds once the copy is converted.
    copy.flags = own_flags;
    replace(copy)?;
    copy.wait_logged(TOOK_OVER).await?;
    copy.kill();
    copy.set_flag("wal-dir", &wal);
    must_be_refused(copy, ".wal is in use").await?;
    Ok(Verdict::Passed)
}

/// For a minute, this looks like a stale DNS name, for which `--force-new-cluster` would be wrong.
pub async fn copy_with_the_original_flags_waits_and_is_refused(
    ctx: TestContext,
) -> Result<Verdict> {
    if let Some(skipped) = without_etcd() {
        return Ok(skipped);
    }
    let mut cluster = etcd(Release::V3_7, 3, &ctx.directory.join("real"))?.start().await?;
    let mut copies = etcd(Release::V3_7, 1, &ctx.directory.join("copy"))?.prepare()?;
    let (original, copy) = (&mut cluster.members[0], &mut copies.members[0]);
    original.kill();
    let directories = [text(&original.data_directory), text(&copy.data_directory)];
    Ctl::new("cp").flags("-rT").succeeds(&directories).await?;
    original.start().await?;
    copy.set_flag("initial-advertise-peer-urls", &original.peer_url());
    copy.set_flag("initial-cluster", &format!("{}={}", copy.name, original.peer_url()));
    let files = Files::of(copy)?;
    replace(copy)?;
    let status = copy.wait_exit(READY_TIMEOUT * 3).await?.status;
    let log = copy.log();
    ensure!(status.code().is_some_and(|code| code != 0), "{status}: {log}");
    let (before, _) = log.split_once("it is a copy").with_context(|| log.clone())?;
    ensure!(before.contains("in case its DNS name is stale"), "{log}");
    files.must_be_unchanged()?;
    Ok(Verdict::Passed)
}
