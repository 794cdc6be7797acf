//! The releases in `tests/releases/list.txt`, and the data that each of them wrote.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use instar_config::Environment;
use serde_json::Value;
use tests::ctl::{Ctl, text};

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/releases");
/// The files in a release's folder.
pub const ARCHIVE: &str = "data.tar.xz";
pub const EXPECTED: &str = "expected.json";
/// The contents of the archive: a data directory, and a backup of the same state.
pub const DATA: &str = "data";
pub const BACKUP: &str = "backup.db";
/// The same two files for a cluster with a replica, a mount and archives: see `services`.
pub const SERVICES_ARCHIVE: &str = "services.tar.xz";
pub const SERVICES_EXPECTED: &str = "services.json";
/// And for a member with a history, compressed values, the times of its revisions and a state machine
/// on probation: see `probation`.
pub const PROBATION_ARCHIVE: &str = "probation.tar.xz";
pub const PROBATION_EXPECTED: &str = "probation.json";
/// And for a member with tenants, an own table and hidden rows: see `tenancy`.
pub const TENANTS_ARCHIVE: &str = "tenants.tar.xz";
pub const TENANTS_EXPECTED: &str = "tenants.json";
/// And for a member whose disk was full: see `full_disk`.
pub const FULL_DISK_ARCHIVE: &str = "full-disk.tar.xz";
pub const FULL_DISK_EXPECTED: &str = "full-disk.json";
/// And for a member with lease holders, a module's previous version and an export: see `holders`.
pub const HOLDERS_ARCHIVE: &str = "holders.tar.xz";
pub const HOLDERS_EXPECTED: &str = "holders.json";
/// A release's folder is named after this many digits of its commit.
const FOLDER_DIGITS: usize = 8;

#[derive(Clone, Debug)]
pub struct Release {
    pub commit: String,
    /// The environment of a cluster that this release creates.
    pub environment: Environment,
}

impl Release {
    /// Oldest first. Fails if the current version lacks the environment of any.
    pub fn all() -> Result<Vec<Self>> {
        let list = fs::read_to_string(Path::new(DIRECTORY).join("list.txt"))?;
        let parse = |line: &str| {
            let mut words = line.split_whitespace();
            let commit = words.next()?.to_owned();
            Some(Self { commit, environment: Environment::parse(words.next()?)? })
        };
        let lines = list.lines().filter(|line| !line.starts_with('#'));
        lines.map(|line| parse(line).with_context(|| format!("unsupported: {line}"))).collect()
    }

    /// The release that the current version serves beside.
    pub fn previous() -> Result<Self> {
        Self::all()?.pop().context("no release")
    }

    pub fn name(&self) -> &str {
        self.commit.get(..FOLDER_DIGITS).unwrap_or(&self.commit)
    }

    pub fn folder(&self) -> PathBuf {
        Path::new(DIRECTORY).join(self.name())
    }

    /// The first release has no Cluster service, and its backups hold no machines or modules.
    pub fn is_first(&self) -> bool {
        self.environment == Environment::OLDEST
    }

    /// Whether it has replicas, zones, mounts, request IDs, the archive and `top`.
    pub fn has_services(&self) -> bool {
        self.environment >= Environment::V8
    }

    /// Whether it records a history and the times of revisions, and compresses values.
    pub fn has_history(&self) -> bool {
        self.environment >= Environment::V9
    }

    /// Whether it has tenants, hides deleted rows, and lets a state machine add tables.
    pub fn has_tenants(&self) -> bool {
        self.environment >= Environment::V10
    }

    /// Whether it runs on a full disk, and limits a tenant's rows in modules.
    pub fn has_disk_budget(&self) -> bool {
        self.environment >= Environment::V11
    }

    /// Whether its log stays within a fixed part on a full disk, and so takes no space from the state.
    pub fn has_fixed_log(&self) -> bool {
        self.environment >= Environment::V12
    }

    /// Whether it records who holds a lease and a module's previous version, and exports keys.
    pub fn has_holders(&self) -> bool {
        self.environment >= Environment::V12
    }

    /// What the release itself reported about its data.
    pub fn expected(&self, file: &str) -> Result<Value> {
        let path = self.folder().join(file);
        let text = fs::read_to_string(&path)
            .with_context(|| format!("read {}; see tests/releases/README.md", path.display()))?;
        Ok(serde_json::from_str(&text)?)
    }

    pub async fn unpack(&self, file: &str, into: &Path) -> Result<()> {
        unpack(&self.folder().join(file), into).await
    }

    /// Stores entries of a directory in the release's folder.
    pub async fn pack(&self, file: &str, directory: &Path, entries: &[&str]) -> Result<()> {
        pack(&self.folder().join(file), directory, entries).await
    }
}

/// A state machine or standard module as release 0.3.0 built it. It is also left in `directory`.
pub async fn pinned_guest(name: &str, directory: &Path) -> Result<Vec<u8>> {
    let (archive, file) = (Path::new(DIRECTORY).join("fuel/guests.tar.xz"), format!("{name}.wasm"));
    Ctl::new("tar").in_directory(directory).succeeds(&["-xJf", &text(&archive), &file]).await?;
    Ok(fs::read(directory.join(file))?)
}

pub async fn unpack(archive: &Path, into: &Path) -> Result<()> {
    Ctl::new("tar").in_directory(into).succeeds(&["-xJf", &text(archive)]).await.map(drop)
}

pub async fn pack(archive: &Path, directory: &Path, entries: &[&str]) -> Result<()> {
    fs::create_dir_all(archive.parent().context("the archive has no directory")?)?;
    // Logs, states and backups hold the same components. xz's largest window finds that.
    let tar = Ctl::new("tar").in_directory(directory).env("XZ_OPT", "-9e");
    let tar = tar.flags("--sparse --sort=name --owner=0 --group=0 --numeric-owner --mtime=@0 -cJf");
    tar.flags(&[text(archive)]).succeeds(entries).await.map(drop)
}
