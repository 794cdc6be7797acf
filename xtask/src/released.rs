//! Builds a released commit's binaries and components from git history, and caches them in
//! `target/released/COMMIT`.
//!
//! The build uses that commit's sources, locked versions and toolchain. To save time it is almost
//! unoptimised. That does not affect the Wasm components, which have a profile of their own.
//!
//! Invariant: the cache directory gets its final name only when it is complete.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::setup::{self, at};

/// One line per release, oldest first: the commit comes first.
const RELEASES: &str = include_str!("../../tests/releases/list.txt");
/// Settings of the `dev` profile. Unoptimised, Cranelift takes minutes for one component.
const PROFILE: [&str; 7] = [
    "opt-level=0",
    "debug=false",
    "incremental=false",
    "debug-assertions=false",
    "overflow-checks=false",
    "package.cranelift-codegen.opt-level=1",
    "package.regalloc2.opt-level=1",
];
/// The binaries, and the C example, whose component is checked in.
const FILES: [&str; 3] =
    ["target/debug/instar", "target/debug/instarctl", "examples/json-shape/json-shape.wasm"];
/// The checked-in module for version 1 of the interface, which every release runs.
const HOSTILE: &str = "tests/modules/hostile-v1.wasm";
/// The packages whose build scripts leave components in their `OUT_DIR`.
const GUESTS: [&str; 2] = ["machines", "modules"];
/// Components that a release names differently from the tests.
const RENAMED: [(&str, &str); 2] =
    [("kv-1.1.wasm", "kv-1.1.0.wasm"), ("hostile-v1.wasm", "hostile.wasm")];

/// The release whose commit starts with `wanted`, or the newest one.
pub fn find(wanted: Option<&str>) -> Result<&'static str, String> {
    let lines = RELEASES.lines().filter(|line| !line.starts_with('#'));
    let mut commits = lines.filter_map(|line| line.split_whitespace().next());
    let wanted = wanted.unwrap_or_default();
    let found = commits.rfind(|commit| commit.starts_with(wanted));
    found.ok_or_else(|| format!("{wanted} is not in tests/releases/list.txt"))
}

/// Returns the directory with `instar`, `instarctl` and the components, and builds them if needed.
pub fn programs(wanted: Option<&str>) -> Result<PathBuf, String> {
    let commit = find(wanted)?;
    let cache = setup::target_directory().join("released").join(commit);
    if cache.is_dir() {
        return Ok(cache);
    }
    eprintln!("building the released commit {commit}; this is done once");
    let work = cache.with_extension("work");
    unpack(commit, &work)?;
    let mut options = Vec::from(PROFILE.map(|setting| format!("--config=profile.dev.{setting}")));
    options.extend(GUESTS.map(|package| format!("--package={package}")));
    compile(&work, &options)?;
    let collected = work.join("collected");
    collect(&work, &collected)?;
    fs::rename(&collected, &cache).map_err(at(&collected))?;
    fs::remove_dir_all(&work).map_err(at(&work))?;
    Ok(cache)
}

/// Returns the newest release's server, built with its own `release` profile, and builds it if needed.
pub fn optimised_server() -> Result<PathBuf, String> {
    let commit = find(None)?;
    let server = setup::target_directory().join("released").join(format!("{commit}-optimised"));
    if !server.is_file() {
        eprintln!("building the released commit {commit} with optimisations; this is done once");
        let work = server.with_extension("work");
        unpack(commit, &work)?;
        compile(&work, &["--release".to_owned(), "--bin=instar".to_owned()])?;
        fs::rename(work.join("target/release/instar"), &server).map_err(at(&server))?;
        fs::remove_dir_all(&work).map_err(at(&work))?;
    }
    Ok(server)
}

fn unpack(commit: &str, work: &Path) -> Result<(), String> {
    let git = || {
        let mut git = Command::new("git");
        git.current_dir(setup::workspace());
        git
    };
    let tree = format!("{commit}^{{tree}}");
    setup::run(git().args(["cat-file", "-e", &tree]).stderr(Stdio::null())).map_err(|_| {
        format!(
            "git does not find the released commit {commit}: in a shallow clone run `git fetch \
             --unshallow`; instead of a source archive, use a clone"
        )
    })?;
    fs::create_dir_all(work).map_err(at(work))?;
    let archive = work.join("source.tar");
    setup::run(git().args(["archive", "--output"]).arg(&archive).arg(commit))?;
    setup::run(Command::new("tar").arg("-xf").arg(&archive).current_dir(work))
}

fn compile(work: &Path, options: &[String]) -> Result<(), String> {
    setup::run(in_checkout("rustup", work).args(["toolchain", "install", "--no-self-update"]))?;
    let mut build = in_checkout("cargo", work);
    build.args(["build", "--quiet", "--locked", "--target-dir", "target"]);
    build.args(["--package=host", "--package=ctl"]).args(options);
    setup::run(&mut build).map_err(|error| format!("the released commit did not build: {error}"))
}

/// A program from `PATH` with a clean environment, so that rustup picks the commit's toolchain.
fn in_checkout(program: &str, work: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        let is_set_by = |start: &&str| name.to_string_lossy().starts_with(start);
        if ["CARGO_MANIFEST_", "CARGO_PKG_", "RUSTUP_TOOLCHAIN"].iter().any(is_set_by) {
            command.env_remove(&name);
        }
    }
    command.current_dir(work);
    command
}

fn collect(work: &Path, into: &Path) -> Result<(), String> {
    let list = |directory: &Path| -> Result<Vec<PathBuf>, String> {
        let entries = fs::read_dir(directory).map_err(at(directory))?;
        entries.map(|entry| Ok(entry.map_err(at(directory))?.path())).collect()
    };
    let mut files = FILES.map(|file| work.join(file)).to_vec();
    files.push(setup::workspace().join(HOSTILE));
    // Each is called PACKAGE-HASH by the cargo of the releases so far.
    for build in list(&work.join("target/debug/build"))? {
        let name = build.file_name().unwrap_or_default().to_string_lossy();
        let is_guest = name.rsplit_once('-').is_some_and(|(package, _)| GUESTS.contains(&package));
        if is_guest && build.join("out").is_dir() {
            files.extend(list(&build.join("out"))?);
        }
    }
    fs::create_dir_all(into).map_err(at(into))?;
    for file in files {
        let name = file.file_name().unwrap_or_default();
        let renamed = RENAMED.iter().find(|(own, _)| name == *own);
        let copy = into.join(renamed.map_or(name, |(_, expected)| expected.as_ref()));
        fs::copy(&file, copy).map_err(at(&file))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn release_is_the_named_or_the_last_one() {
        assert_eq!(find(Some("bc53c25")).unwrap(), "bc53c25de26c9e544d3511e0ae225fdcd97410f2");
        assert!(RELEASES.lines().last().unwrap().starts_with(find(None).unwrap()));
        assert!(find(Some("main")).unwrap_err().contains("list.txt"));
    }
}
