//! The servers that a member can run, Instar and etcd, and their binaries.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context, Result, anyhow, bail};

use crate::cargo::cargo;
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
            Self::Instar => built_instar(),
            Self::Etcd => Ok(etcd_programs().map_err(anyhow::Error::msg)?.server.clone()),
        }
    }

    /// The flag that makes members share a cache of compiled components. Without it, each member
    /// would spend over a second of CPU time compiling each uploaded state machine.
    pub(super) fn cache_flag(self) -> Option<String> {
        static CACHE: OnceLock<Option<PathBuf>> = OnceLock::new();
        let cache = CACHE.get_or_init(|| {
            let program = std::env::current_exe().ok()?;
            let cache = program.parent()?.parent()?.join("machine-cache");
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
    let built = BUILT.get_or_init(|| etcd::programs().map_err(|error| error.to_string()));
    built.as_ref().map_err(String::clone)
}

/// `INSTAR_BINARY` if set. Otherwise the binary in this test's target directory, rebuilt if stale.
fn built_instar() -> Result<PathBuf> {
    match std::env::var_os("INSTAR_BINARY") {
        Some(binary) => Ok(binary.into()),
        None => built("instar"),
    }
}

/// `instarctl` in the same target directory.
pub fn instarctl() -> Result<PathBuf> {
    built("instarctl")
}

fn built(binary: &str) -> Result<PathBuf> {
    static BUILT: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    let directory = BUILT.get_or_init(|| build().map_err(|error| format!("{error:#}")));
    directory.as_ref().map(|directory| directory.join(binary)).map_err(|error| anyhow!("{error}"))
}

/// Builds the binaries once per run. It builds the whole workspace with its tests: a smaller
/// selection would make cargo resolve different features and compile shared dependencies twice.
fn build() -> Result<PathBuf> {
    let this = std::env::current_exe().context("locate the test binary")?;
    let profile = this.parent().and_then(Path::parent).context("locate the profile directory")?;
    let mut build = cargo();
    build.current_dir(env!("CARGO_MANIFEST_DIR"));
    build.args(["build", "--quiet", "--workspace", "--bins", "--tests"]);
    build.arg("--target-dir").arg(profile.parent().context("locate the target directory")?);
    if profile.ends_with("release") {
        build.arg("--release");
    }
    if !build.status().context("run cargo")?.success() {
        bail!("cargo build of instar and instarctl failed");
    }
    // With this file, no server that a case starts needs the cache in the user's home directory.
    let precompiled = Command::new(profile.join("instar")).arg("--precompile").output();
    let precompiled = precompiled.context("run instar --precompile")?;
    if !precompiled.status.success() {
        bail!("instar --precompile failed: {}", String::from_utf8_lossy(&precompiled.stderr));
    }
    Ok(profile.to_owned())
}

/// Raft timing that is fast enough for a failover to take half a second, and slow enough that a
/// busy host does not trigger elections.
pub fn timing_flags() -> [String; 2] {
    ["--heartbeat-interval=50".into(), "--election-timeout=500".into()]
}
