//! Take-overs of data directories that older releases of etcd wrote, which are in
//! `tests/releases/etcd`. They spare CI the builds of those releases.
//!
//! etcd stores its members' URLs, so the members of each recording have addresses of their own.
//! Only one run of these cases can therefore use a host at a time.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, ClusterSpec, Member, Program};
use tests::etcd::Release;
use tests::needs_program;

use super::access::Sessions;
use super::facts::{Facts, alice_must_be_confined};
use super::{etcd, logs, replace_all, replace_the_rest, without_older_etcd};
use crate::releases::list::{pack, unpack};

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/releases/etcd");
/// Below the ports that the harness hands out.
const CLIENT_PORT: u16 = 10_379;
const PEER_PORT: u16 = 10_380;

#[derive(Clone, Copy)]
enum Kind {
    /// One member, whose WAL has every kind of entry, and whose database has none of them.
    Wal,
    /// Three members. The second is far behind, and the third has caught up from a snapshot.
    Lagging,
}

#[derive(Clone, Copy)]
struct Recording(Release, Kind);

impl Recording {
    fn all() -> impl Iterator<Item = Self> {
        let releases = Release::OLDER.into_iter();
        releases.flat_map(|release| [Kind::Wal, Kind::Lagging].map(|kind| Self(release, kind)))
    }

    fn name(self) -> String {
        let kind = match self.1 {
            Kind::Wal => "wal",
            Kind::Lagging => "lagging",
        };
        format!("3.{}-{kind}", self.0.minor())
    }

    fn members(self) -> usize {
        match self.1 {
            Kind::Wal => 1,
            Kind::Lagging => 3,
        }
    }

    fn file(self, extension: &str) -> PathBuf {
        Path::new(DIRECTORY).join(format!("{}.{extension}", self.name()))
    }

    fn prepare(self, spec: &ClusterSpec) -> Result<Cluster> {
        let mut cluster = spec.prepare()?;
        let host = |at: usize| format!("127.{}.{}.{}", self.0.minor(), self.1 as u8, at + 1);
        let peer_url = |at| format!("http://{}:{PEER_PORT}", host(at));
        let peers = Vec::from_iter((0..self.members()).map(|at| format!("m{at}={}", peer_url(at))));
        for (at, member) in cluster.members.iter_mut().enumerate() {
            member.address = format!("{}:{CLIENT_PORT}", host(at));
            let client_url = format!("http://{}", member.address);
            member.set_flag("listen-client-urls", &client_url);
            member.set_flag("advertise-client-urls", &client_url);
            member.set_flag("listen-peer-urls", &peer_url(at));
            member.set_flag("initial-advertise-peer-urls", &peer_url(at));
            member.set_flag("initial-cluster", &peers.join(","));
        }
        Ok(cluster)
    }
}

fn files(cluster: &Cluster) -> Result<&Path> {
    cluster.members[0].data_directory.parent().context("no cluster directory")
}

/// Writes the recordings that are missing.
pub async fn older_etcds_write_their_directories(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without_older_etcd() {
        return Ok(skipped);
    }
    for recording in Recording::all().filter(|it| !it.file("json").exists()) {
        let Recording(release, kind) = recording;
        let spec = etcd(release, recording.members(), &ctx.directory.join(recording.name()))?;
        let mut cluster = recording.prepare(&spec)?;
        let facts = match kind {
            Kind::Wal => logs::leave_every_kind_of_entry(&mut cluster).await?,
            Kind::Lagging => logs::leave_lagging_members(&mut cluster, release).await?,
        };
        let names = Vec::from_iter(cluster.members.iter().map(|member| member.name.as_str()));
        pack(&recording.file("tar.xz"), files(&cluster)?, &names).await?;
        fs::write(recording.file("json"), format!("{:#}\n", facts.summary()))?;
    }
    Ok(Verdict::Passed)
}

pub async fn recorded_directories_of_older_etcds_are_taken_over(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_program!("xz");
    for recording in Recording::all() {
        take_over(&ctx, recording).await.with_context(|| recording.name())?;
    }
    Ok(Verdict::Passed)
}

async fn take_over(ctx: &TestContext, recording: Recording) -> Result<()> {
    let expected: Value = serde_json::from_str(&fs::read_to_string(recording.file("json"))?)?;
    let directory = ctx.directory.join(recording.name());
    let spec = ClusterSpec::new(Program::Instar, recording.members(), &directory);
    let mut cluster = recording.prepare(&spec)?;
    unpack(&recording.file("tar.xz"), files(&cluster)?).await?;
    // The helpers start Instar on the members that have another binary.
    cluster.members.iter_mut().for_each(|member| member.binary = "etcd".into());
    let _sessions = Sessions::start(&mut cluster);
    match recording.1 {
        Kind::Wal => {
            replace_all(&mut cluster).await?;
            logs::must_have_the_changed_password(&cluster).await?;
        }
        Kind::Lagging => {
            logs::take_over_with(&mut cluster, logs::LAGGING).await?;
            must_have(&mut cluster.members[logs::LAGGING[0]], &expected).await?;
            replace_the_rest(&mut cluster).await?;
        }
    }
    for member in &mut cluster.members {
        must_have(member, &expected).await?;
    }
    if matches!(recording.1, Kind::Lagging) {
        alice_must_be_confined(&cluster.members[0]).await?;
    }
    Ok(())
}

async fn must_have(member: &mut Member, expected: &Value) -> Result<()> {
    let found = Facts::of(member).await?.summary();
    ensure!(found == *expected, "{} has {found}", member.name);
    Ok(())
}
