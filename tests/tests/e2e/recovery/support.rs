//! An archive under test, and comparisons of keys.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use proto::etcdserverpb as pb;
use serde_json::Value;
use tests::case::TestContext;
use tests::client::{Client, everything, prefix};
use tests::cluster::{Cluster, ClusterSpec, Program};
use tests::ctl::{Ctl, text};
use tests::wait::eventually;

pub fn revision(header: Option<pb::ResponseHeader>) -> i64 {
    header.unwrap_or_default().revision
}

/// The keys under a prefix with their values and leases, at a revision or for 0 the latest.
pub async fn values(
    client: &Client,
    under: &str,
    revision: i64,
) -> Result<Vec<(Bytes, Bytes, i64)>> {
    let pairs = client.range(pb::RangeRequest { revision, ..prefix(under) }).await?.kvs;
    Ok(pairs.into_iter().map(|it| (it.key, it.value, it.lease)).collect())
}

pub struct Archive {
    pub url: String,
    /// Runs `instarctl` in the case's directory.
    pub ctl: Ctl,
    directory: PathBuf,
}

impl Archive {
    /// An archive in the case's directory.
    pub fn new(ctx: &TestContext) -> Result<Self> {
        let (url, directory) =
            (format!("file://{}/archive", text(&ctx.directory)), ctx.directory.clone());
        Ok(Self { url, ctl: Ctl::instarctl()?.in_directory(&directory), directory })
    }

    pub fn path(&self) -> PathBuf {
        self.directory.join("archive")
    }

    /// A cluster that archives often. It still needs the flag for its encryption.
    pub fn cluster(&self, members: usize) -> ClusterSpec {
        let spec = ClusterSpec::new(Program::Instar, members, &self.directory.join("original"));
        spec.flag("archive-url", &self.url).flag("archive-interval", "100ms")
    }

    pub fn unencrypted(&self, members: usize) -> ClusterSpec {
        self.cluster(members).flag("archive-unencrypted", true)
    }

    /// Runs `archive VERB URL` with more words.
    pub fn words(&self, verb: &str, more: &[&str]) -> Vec<String> {
        ["archive", verb, &self.url].iter().chain(more).map(|word| (*word).to_owned()).collect()
    }

    /// Waits until a range has this revision. Returns all ranges.
    pub async fn wait_for(&self, revision: i64) -> Result<Vec<Value>> {
        eventually("the archive has the revision", async || {
            let status = self.ctl.json(&self.words("status", &["-w", "json"])).await?;
            let ranges = status["ranges"].as_array().context("no ranges")?;
            let number = |range: &Value, end: &str| range[end]["revision"].as_i64();
            let has =
                |it: &Value| (number(it, "start")..=number(it, "end")).contains(&Some(revision));
            ensure!(ranges.iter().any(has), "{status}");
            Ok(ranges.clone())
        })
        .await
    }

    /// The flag that selects a history, by its place in the order of time. Waits until it exists.
    pub async fn choose(&self, at: usize) -> Result<String> {
        eventually("the archive has the history", async || {
            let status = self.ctl.json(&self.words("status", &["-w", "json"])).await?;
            let name = status["histories"][at]["cluster"].as_str().context("no such history")?;
            let mut ranges = status["ranges"].as_array().context("no ranges")?.iter();
            ensure!(ranges.any(|range| range["cluster"] == name), "it has no base");
            Ok(format!("--cluster={name}"))
        })
        .await
    }

    /// Puts a key, and waits until the archive has it. Returns its revision.
    pub async fn put(&self, client: &Client, key: &str, value: &str) -> Result<i64> {
        let revision = revision(client.put(key, value).await?.header);
        self.wait_for(revision).await.map(|_| revision)
    }

    /// Exports to `export.db`, and returns what was printed.
    pub async fn export(&self, flags: &[&str]) -> Result<Value> {
        self.ctl.json(&self.words("export", &[&["export.db", "-w", "json"], flags].concat())).await
    }

    pub fn exported(&self) -> PathBuf {
        self.directory.join("export.db")
    }

    /// Starts a cluster from the last export.
    pub async fn restore(&self, name: &str) -> Result<Cluster> {
        let mut cluster =
            ClusterSpec::new(Program::Instar, 1, &self.directory.join(name)).prepare()?;
        self.ctl.restore_exactly(&cluster, &self.exported()).await?;
        cluster.start_all().await.map(|()| cluster)
    }

    /// Checks that an export restores what `client` reads at that revision.
    pub async fn check_export(&self, client: &Client, revision: i64, flags: &[&str]) -> Result<()> {
        let exported = self.export(flags).await?;
        ensure!(exported["point"]["revision"] == revision, "{flags:?}: {exported}");
        let restored = self.restore(&format!("restored-{}", rand::random::<u32>())).await?;
        let expected = client.range(pb::RangeRequest { revision, ..everything() }).await?.kvs;
        ensure!(
            restored.client(0).range(everything()).await?.kvs == expected,
            "{flags:?}: other keys"
        );
        Ok(())
    }
}

/// The files at any depth below a directory, in order.
pub fn files(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        found.extend(if path.is_dir() { files(&path)? } else { vec![path] });
    }
    found.sort();
    Ok(found)
}
