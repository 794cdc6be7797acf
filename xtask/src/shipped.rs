//! Builds the binaries that are distributed: the `shipped` profile, and for the server
//! profile-guided optimisation (PGO).
//!
//! ```text
//! instrumented server ──> benchmark workloads ──> profile ──> optimised server
//! ```
//!
//! A profile fits only one compiler, target and set of dependencies, so none is checked in.
//!
//! Invariants: each set of compiler flags has its own build directory. The binaries are kept while
//! their inputs are the same, so they report the commit that they were built on, not always `HEAD`.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::aarch64;
use crate::dist::{copy, write};
use crate::inputs::{self, Inputs, Tree};
use crate::setup::{self, at, if_exists};

const COMMIT_VARIABLE: &str = "INSTAR_GIT_SHA";
pub const PROFILE_MERGER: &str = "llvm-profdata";
/// Benchmark options for the profiling runs. They cover every workload, because code that never
/// runs is optimised for size. Single-client workloads run longer, or those with 1,000 clients
/// would outweigh them. `--quick` keeps the workloads on large values to a few seconds each.
const PROFILING_RUNS: [&str; 2] =
    ["--all --quick", "--runs 1 --seconds 8 --workloads put-1,watch-latency,watch-distinct"];

/// Builds `instar` and `instarctl` for a target that runs on this host. Returns their directory.
pub fn native(target: &str) -> Result<PathBuf, String> {
    setup::wasm_target()?;
    match setup::llvm_tool(PROFILE_MERGER) {
        Ok(merger) => kept(target, &Method::Guided { merger }),
        Err(why) => {
            eprintln!("building the server without PGO, so it will use more CPU: {why}");
            kept(target, &Method::Plain)
        }
    }
}

/// Cross-compiles both for Arm. The profiling runs would have to be emulated, so there is no PGO.
pub fn for_aarch64() -> Result<PathBuf, String> {
    kept(aarch64::TARGET, &Method::Cross)
}

#[derive(Debug)]
enum Method {
    Plain,
    Cross,
    Guided { merger: PathBuf },
}

/// Returns the directory of the binaries, and builds them unless they have the current key.
fn kept(target: &str, method: &Method) -> Result<PathBuf, String> {
    let directory = setup::target_directory().join("programs").join(target);
    let key_file = directory.join("key");
    let key = current_key(method)?;
    if key.is_some() && key == if_exists(&key_file, fs::read_to_string(&key_file))? {
        eprintln!("the sources of {} have not changed", directory.display());
        return Ok(directory);
    }
    let build = Build { target, commit: commit()?, directory: setup::target_directory() };
    let built = match method {
        Method::Guided { merger } => build.guided(merger)?,
        Method::Plain => build.both(&mut build.cargo("build"))?,
        Method::Cross => build.both(aarch64::cross_compiling(&mut build.cargo("build")))?,
    };
    setup::empty_directory(&directory)?;
    for (name, program) in ["instar", "instarctl"].into_iter().zip(built) {
        let list = program.with_extension("d");
        check_sources(&fs::read_to_string(&list).map_err(at(&list))?, &setup::workspace())?;
        copy(&program, &directory.join(name))?;
    }
    if key == current_key(method)?
        && let Some(key) = key
    {
        write(&key_file, &key)?;
    }
    Ok(directory)
}

fn has_repository() -> bool {
    setup::workspace().join(".git").exists()
}

/// `None` if the sources are not those of a commit.
fn current_key(method: &Method) -> Result<Option<String>, String> {
    if !has_repository() || !inputs::uncommitted(Inputs::Binaries)?.is_empty() {
        return Ok(None);
    }
    Ok(Some(Tree::of_head()?.key(Inputs::Binaries, &[], &format!("{method:?}"))))
}

/// Read once, so that both binaries report the same commit even if `HEAD` moves during the build.
fn commit() -> Result<String, String> {
    match env::var_os(COMMIT_VARIABLE) {
        Some(given) => Ok(given.to_string_lossy().into_owned()),
        None if has_repository() => inputs::head(),
        None => Ok(String::new()),
    }
}

/// Fails if Cargo's list of a binary's sources has a file that the key leaves out.
fn check_sources(list: &str, workspace: &Path) -> Result<(), String> {
    for word in list.split_whitespace().skip(1) {
        let mut path = PathBuf::new();
        for part in Path::new(word) {
            if part == ".." {
                path.pop();
            } else {
                path.push(part);
            }
        }
        if let Ok(path) = path.strip_prefix(workspace)
            && Inputs::of(&path.to_string_lossy()) != Inputs::Binaries
        {
            return Err(format!("a binary contains {path:?}: correct xtask/src/inputs.rs"));
        }
    }
    Ok(())
}

struct Build<'t> {
    target: &'t str,
    commit: String,
    /// Cargo's target directory.
    directory: PathBuf,
}

impl Build<'_> {
    /// With an explicit target, the flags do not apply to build scripts and macros.
    fn cargo(&self, command: &str) -> Command {
        let mut cargo = setup::cargo();
        cargo.args([command, "--profile", "shipped", "--locked", "--target", self.target]);
        cargo.arg("--target-dir").arg(&self.directory).env(COMMIT_VARIABLE, &self.commit);
        cargo
    }

    fn output(&self, name: &str) -> PathBuf {
        self.directory.join(self.target).join("shipped").join(name)
    }

    /// Returns the server and the client. One command compiles their common dependencies once.
    fn both(&self, cargo: &mut Command) -> Result<[PathBuf; 2], String> {
        setup::run(cargo.args(["--package=host", "--package=ctl", "--bins"]))?;
        Ok([self.output("instar"), self.output("instarctl")])
    }

    /// The same with PGO for the server.
    fn guided(&self, merger: &Path) -> Result<[PathBuf; 2], String> {
        setup::run(self.cargo("build").args(["--package=ctl", "--bin=instarctl"]))?;
        let client = self.output("instarctl");
        let apart = |name: &str, commit: &str| Build {
            target: self.target,
            commit: commit.to_owned(),
            directory: self.directory.join(name),
        };
        // Without the commit in it, this server changes only with its own sources.
        let profile = apart("pgo-instrumented", "00000000").profile(merger, &client)?;
        let guided = apart("pgo-guided", &self.commit);
        let mut cargo = guided.cargo("rustc");
        cargo.args(["--package=host", "--bin=instar"]);
        setup::run(with_flag(&mut cargo, &format!("-Cprofile-use={}", profile.display())))?;
        Ok([guided.output("instar"), client])
    }

    /// Builds the instrumented server, and returns its profile. An unchanged server keeps it.
    fn profile(&self, merger: &Path, client: &Path) -> Result<PathBuf, String> {
        let mut cargo = self.cargo("rustc");
        // Instrumentation happens before linking, so the faster thin LTO is enough.
        cargo.args(["--package=host", "--bin=instar", "--", "-Clto=thin"]);
        setup::run(with_flag(&mut cargo, "-Cprofile-generate"))?;
        let server = self.output("instar");
        let training = self.output("training");
        let profile = training.join("instar.profdata");
        let profiled = training.join("instar");
        let bytes = fs::read(&server).map_err(at(&server))?;
        if if_exists(&profiled, fs::read(&profiled))? != Some(bytes) {
            setup::empty_directory(&training)?;
            let raw = training.join("raw");
            collect_profile(&server, client, &raw)?;
            setup::run(Command::new(merger).args(["merge", "--output"]).args([&profile, &raw]))?;
            copy(&server, &profiled)?;
        }
        Ok(profile)
    }
}

/// Appends a flag to the user's `RUSTFLAGS`, for all crates.
fn with_flag<'c>(build: &'c mut Command, flag: &str) -> &'c mut Command {
    let own = env::var("RUSTFLAGS").unwrap_or_default();
    let flags: Vec<&str> = own.split_whitespace().chain([flag]).collect();
    build.env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"))
}

/// Runs the workloads on an instrumented server, which writes its profiles to `raw`.
fn collect_profile(server: &Path, client: &Path, raw: &Path) -> Result<(), String> {
    let bench = setup::build_quick_bench()?;
    setup::empty_directory(raw)?;
    eprintln!("collecting a profile for PGO; ignore the timings of this run");
    for options in PROFILING_RUNS {
        let mut load = Command::new(&bench);
        load.args(["--program", "instar", "--instar"]).arg(server).args(options.split(' '));
        load.arg("--instarctl").arg(client);
        // All processes merge into one file.
        load.env("LLVM_PROFILE_FILE", raw.join("%m.profraw"));
        setup::run(load.stdout(Stdio::null()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_may_not_contain_a_file_that_its_key_leaves_out() {
        let check = |list| check_sources(list, Path::new("/w"));
        assert_eq!(check("/w/out: /w/host/src/main.rs /other/tests/a.rs"), Ok(()));
        assert!(check("/w/out: /w/host/src/../../docs/a").unwrap_err().contains("docs/a"));
    }
}
