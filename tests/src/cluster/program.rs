//! The servers that a member can run, Instar and etcd, and their binaries.

use std::path::PathBuf;
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context, Result, anyhow, bail};

use super::outside;
use crate::cargo::{cargo, profile_directory};
use crate::etcd::{self, Programs};

/// A server that speaks etcd's API and takes etcd's flags.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Program {
    Instar,
    Etcd,
}

impl Program {
    /// The server named by the environment variable `INSTAR_TEST_SUBJECT`. Defaults to Instar.
    pub fn under_test() -> Result<Self> {
        match std::env::var("INSTAR_TEST_SUBJECT").as_deref() {
            Err(_) | Ok("instar") => Ok(Self::Instar),
            Ok("etcd") => Ok(Self::Etcd),
            Ok(other) => bail!("invalid INSTAR_TEST_SUBJECT {other:?}; use instar or etcd"),
        }
    }

    /// The path of the server's binary. Builds it if needed.
    pub fn binary(self) -> Result<PathBuf> {
        match self {
            Self::Instar => binaries().map(|(server, _)| server.clone()),
            Self::Etcd => Ok(etcd_programs().map_err(anyhow::Error::msg)?.server.clone()),
        }
    }

    /// The flag that makes members share a cache of compiled components. Without it, each member
    /// would spend over a second of CPU time compiling each uploaded state machine.
    pub fn cache_flag(self) -> Option<String> {
        static CACHE: OnceLock<Option<PathBuf>> = OnceLock::new();
        let cache = CACHE.get_or_init(|| {
            let cache = profile_directory().ok()?.join("machine-cache");
            // Entries from an earlier run belong to state machines that no longer exist.
            drop(std::fs::remove_dir_all(&cache));
            Some(cache)
        });
        let cache = cache.as_ref().filter(|_| self == Self::Instar)?;
        Some(format!("--machine-cache-dir={}", cache.display()))
    }
}

/// etcd's binaries, built once per run, or the build error.
pub fn etcd_programs() -> Result<&'static Programs, String> {
    static BUILT: OnceLock<Result<Programs, String>> = OnceLock::new();
    let built =
        BUILT.get_or_init(|| outside(|| Ok(etcd::programs()?)).map_err(|error| error.to_string()));
    built.as_ref().map_err(String::clone)
}

/// `instarctl`, from the server's directory if it is there.
pub fn instarctl() -> Result<PathBuf> {
    binaries().map(|(_, client)| client.clone())
}

/// The server and the client under test, prepared once per run.
fn binaries() -> Result<&'static (PathBuf, PathBuf)> {
    static PREPARED: OnceLock<Result<(PathBuf, PathBuf), String>> = OnceLock::new();
    let prepared = PREPARED.get_or_init(|| outside(prepare).map_err(|error| format!("{error:#}")));
    prepared.as_ref().map_err(|error| anyhow!("{error}"))
}

/// The server is `INSTAR_BINARY` if that is set. Otherwise it is built.
fn prepare() -> Result<(PathBuf, PathBuf)> {
    let server = match std::env::var_os("INSTAR_BINARY") {
        Some(binary) => PathBuf::from(binary),
        None => build()?.join("instar"),
    };
    let client = server.with_file_name("instarctl");
    let client = if client.is_file() { client } else { build()?.join("instarctl") };
    // With this file, no server that a case starts needs the cache in the user's home directory.
    let precompiled = Command::new(&server).arg("--precompile").output();
    let precompiled = precompiled.with_context(|| format!("run {}", server.display()))?;
    if !precompiled.status.success() {
        bail!("instar --precompile failed: {}", String::from_utf8_lossy(&precompiled.stderr));
    }
    Ok((server, client))
}

/// Builds the binaries in this test's profile, and returns their directory. With less than the
/// whole workspace and a test, cargo would select other features and compile dependencies twice.
fn build() -> Result<PathBuf> {
    let profile = profile_directory()?;
    let mut build = cargo();
    build.current_dir(env!("CARGO_MANIFEST_DIR"));
    build.args(["build", "--quiet", "--workspace", "--bins", "--test", "e2e"]);
    build.arg("--target-dir").arg(profile.parent().context("locate the target directory")?);
    if profile.ends_with("release") {
        build.arg("--release");
    }
    if !build.status().context("run cargo")?.success() {
        bail!("cargo build of instar and instarctl failed");
    }
    Ok(profile)
}

/// Raft timing that is fast enough for a failover to take half a second, and slow enough that a
/// busy host does not trigger elections.
pub fn timing_flags() -> [String; 2] {
    ["--heartbeat-interval=50".into(), "--election-timeout=500".into()]
}
