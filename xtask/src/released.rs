//! Builds the released commit's binaries and components from git history, and caches them in
//! `target/released/COMMIT`.
//!
//! The build uses that commit's sources, locked versions and toolchain. To save time, it starts
//! from a copy of this tree's compiled dependencies and compiles the rest almost unoptimised.
//! Neither affects the Wasm components, which the commit's own build scripts build.
//!
//! Cargo reuses a dependency only if its version, features and profile are this tree's, and so are
//! those of everything below it. The build therefore adopts this tree's profile and features. It
//! keeps its own version of wasmtime, because a mixed cluster must agree across those versions.
//!
//! Invariant: the cache directory gets its final name only when it is complete.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::setup::{self, at};

/// The release that this tree must stay compatible with.
const COMMIT: &str = "bc53c25de26c9e544d3511e0ae225fdcd97410f2";
const PROGRAMS: [&str; 2] = ["instar", "instarctl"];
/// The packages whose build scripts leave components in their `OUT_DIR`, by directory and name.
const GUESTS: [(&str, &str); 2] = [("tests/machines", "machines"), ("tests/modules", "modules")];
/// The C example, whose component is checked in.
const CHECKED_IN_GUEST: &str = "examples/json-shape/json-shape.wasm";
/// Where cargo keeps compiled dependencies, below the target directory.
const COMPILED: [&str; 3] = ["release/.fingerprint", "release/build", "release/deps"];

/// The table of this tree's manifest that sets the optimisation level of single packages.
const PACKAGE_PROFILES: &str = "[profile.release.package]\n";
/// Features that this tree's elliptic curves enable below rustls, and so below tonic. They only add
/// items. The released lock file lacks `zeroize_derive`, so its version is given here.
const ADDED_FEATURES: &str = r#"
[dev-dependencies]
subtle = { version = "2", default-features = false, features = ["const-generics", "i128"] }
zeroize = { version = "1", default-features = false, features = ["derive"] }
[build-dependencies.zeroize_derive]
version = "=1.5.0"
"#;

/// Lowers the optimisation level. Changing the profile instead would stop cargo from reusing
/// anything. Cranelift keeps level 1, or compiling a component would take many times as long.
const WRAPPER: &str = r#"#!/bin/sh
case "$CARGO_PKG_NAME $*" in
  cranelift-*opt-level=3* | regalloc2*opt-level=3*) exec "$@" -C opt-level=1 ;;
  *opt-level=*) exec "$@" -C opt-level=0 -C debug-assertions=off ;;
  *) exec "$@" ;;
esac
"#;

fn cache() -> PathBuf {
    setup::target_directory().join("released").join(COMMIT)
}

/// Fails if the binaries are not cached and git lacks their commit.
pub fn check_history() -> Result<(), String> {
    let mut look = git();
    look.args(["cat-file", "-e", &format!("{COMMIT}^{{tree}}")]).stderr(Stdio::null());
    if cache().is_dir() || look.status().is_ok_and(|status| status.success()) {
        return Ok(());
    }
    Err(format!(
        "the compatibility test builds the released commit {COMMIT}, and git does not find it here: in a shallow \
         clone run `git fetch --unshallow`; instead of a source archive, use a clone"
    ))
}

/// Returns the directory with `instar`, `instarctl` and the components, and builds them if needed.
/// Build this tree first, and not concurrently.
pub fn programs() -> Result<PathBuf, String> {
    Build::prepare()?.finish()
}

/// A build that no longer needs this tree's target directory.
pub struct Build {
    /// `None` if the binaries are cached.
    work: Option<PathBuf>,
}

impl Build {
    /// Unpacks the sources and copies the compiled dependencies. Cargo must not be writing those.
    pub fn prepare() -> Result<Self, String> {
        if cache().is_dir() {
            return Ok(Self { work: None });
        }
        check_history()?;
        let work = cache().with_extension("work");
        if work.exists() {
            fs::remove_dir_all(&work).map_err(at(&work))?;
        }
        let (source, release) = (work.join("source"), work.join("target/release"));
        for directory in [&source, &release] {
            fs::create_dir_all(directory).map_err(at(directory))?;
        }
        let archive = work.join("source.tar");
        setup::run(git().args(["archive", "--output"]).arg(&archive).arg(COMMIT))?;
        // With -m the sources are newer than this tree's artifacts, so cargo does not reuse those
        // for them.
        setup::run(Command::new("tar").arg("-xmf").arg(&archive).current_dir(&source))?;
        let compiled = COMPILED.map(|path| setup::target_directory().join(path));
        setup::run(Command::new("cp").arg("-pR").args(compiled).arg(&release))?;
        // Reuses the components' code generators. The components themselves are recompiled.
        let guests = setup::target_directory().join("guests");
        setup::run(Command::new("cp").arg("-pR").arg(guests).arg(work.join("target")))?;
        Ok(Self { work: Some(work) })
    }

    /// Compiles, at a low priority, and fills the cache.
    pub fn finish(self) -> Result<PathBuf, String> {
        let Some(work) = self.work else { return Ok(cache()) };
        eprintln!("building the released commit {COMMIT}; this is done once");
        compile(&work).map_err(|error| format!("the released commit did not build: {error}"))?;
        let collected = work.join("collected");
        collect(&work, &collected)?;
        fs::rename(&collected, cache()).map_err(at(&collected))?;
        fs::remove_dir_all(&work).map_err(at(&work))?;
        Ok(cache())
    }
}

fn compile(work: &Path) -> Result<(), String> {
    let wrapper = work.join("rustc-wrapper");
    fs::write(&wrapper, WRAPPER).map_err(at(&wrapper))?;
    fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755)).map_err(at(&wrapper))?;
    // Use cargo from `PATH` with a clean environment, so that rustup picks the commit's toolchain.
    let mut build = Command::new("nice");
    build.args(["cargo", "build", "--quiet", "--release", "--workspace"]);
    build.arg("--config").arg(adopt_settings(work)?);
    for (name, _) in std::env::vars_os() {
        let is_set_by = |start: &&str| name.to_string_lossy().starts_with(start);
        if ["CARGO_MANIFEST_", "CARGO_PKG_", "RUSTUP_TOOLCHAIN"].iter().any(is_set_by) {
            build.env_remove(&name);
        }
    }
    build.args(PROGRAMS.iter().flat_map(|program| ["--bin", program]));
    // Each example prints the directory of a package's components. Building examples also enables
    // the features of this tree's test build, without which the copies would be useless.
    for (directory, name) in GUESTS {
        let examples = work.join("source").join(directory).join("examples");
        fs::create_dir_all(&examples).map_err(at(&examples))?;
        let program = r#"fn main() { print!("{}", env!("OUT_DIR")); }"#;
        fs::write(examples.join(format!("where_{name}.rs")), program).map_err(at(&examples))?;
        build.args(["--example", &format!("where_{name}")]);
    }
    build.env("RUSTC_WRAPPER", wrapper).env("CARGO_TARGET_DIR", work.join("target"));
    setup::run(build.current_dir(work.join("source")))
}

/// Enables this tree's features in the sources. Returns a configuration file with its profile.
fn adopt_settings(work: &Path) -> Result<PathBuf, String> {
    let read = |path: &Path| fs::read_to_string(path).map_err(at(path));
    let manifest = work.join("source/tests/modules/Cargo.toml");
    fs::write(&manifest, read(&manifest)? + ADDED_FEATURES).map_err(at(&manifest))?;
    let own = read(&setup::workspace().join("Cargo.toml"))?;
    let (_, rest) = own.split_once(PACKAGE_PROFILES).ok_or("Cargo.toml has no package profiles")?;
    let table = rest.split_once("\n[").map_or(rest, |(table, _)| table);
    let config = work.join("profile.toml");
    fs::write(&config, [PACKAGE_PROFILES, table].concat()).map_err(at(&config))?;
    Ok(config)
}

fn collect(work: &Path, into: &Path) -> Result<(), String> {
    let release = work.join("target/release");
    let mut files = PROGRAMS.map(|program| release.join(program)).to_vec();
    files.push(work.join("source").join(CHECKED_IN_GUEST));
    for (_, name) in GUESTS {
        let example = release.join(format!("examples/where_{name}"));
        let printed = Command::new(&example).output().map_err(at(&example))?.stdout;
        let out = PathBuf::from(String::from_utf8_lossy(&printed).into_owned());
        for component in fs::read_dir(&out).map_err(at(&out))? {
            files.push(component.map_err(at(&out))?.path());
        }
    }
    fs::create_dir_all(into).map_err(at(into))?;
    setup::run(Command::new("cp").args(files).arg(into))
}

fn git() -> Command {
    let mut git = Command::new("git");
    git.current_dir(setup::workspace());
    git
}
