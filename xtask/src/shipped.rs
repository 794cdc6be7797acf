//! Builds the binaries that are distributed: the `shipped` profile, and for the server
//! profile-guided optimisation (PGO).
//!
//! ```text
//! instrumented server ──> benchmark workloads ──> profile ──> optimised server
//! ```
//!
//! A profile fits only one compiler, target and set of dependencies, so none is checked in.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::dist::{copy, create_dir, path_error};
use crate::{aarch64, setup};

/// Benchmark options for the profiling runs. They cover every workload, because code that never
/// runs is optimised for size. Single-client workloads run longer, or those with 1,000 clients
/// would outweigh them. `--quick` keeps the workloads on large values to a few seconds each.
const PROFILING_RUNS: [&str; 2] =
    ["--all --quick", "--runs 1 --seconds 8 --workloads put-1,watch-latency,watch-distinct"];

/// Builds `instar` for a target that runs on this host, and returns its path.
pub fn server(target: &str) -> Result<PathBuf, String> {
    setup::wasm_target()?;
    let server = directory(target).join("instar");
    let merger = match setup::llvm_tool("llvm-profdata") {
        Ok(merger) => merger,
        Err(why) => {
            eprintln!("building the server without PGO, so it will use more CPU: {why}");
            return setup::run(&mut build("host", "instar", target)).map(|()| server);
        }
    };
    let kept = directory(target).join("training");
    let (profile, profiled) = (kept.join("instar.profdata"), kept.join("instar"));
    let mut instrumented = build("host", "instar", target);
    // Instrumentation happens before linking, so the faster thin LTO is enough.
    instrumented.args(["--", "-Clto=thin"]);
    setup::run(with_flag(&mut instrumented, "-Cprofile-generate"))?;
    if fs::read(&profiled).ok()
        != Some(fs::read(&server).map_err(|error| path_error(&server, &error))?)
    {
        fs::remove_dir_all(&kept).ok();
        let raw = collect_profile(&server, &kept)?;
        setup::run(Command::new(merger).args(["merge", "--output"]).args([&profile, &raw]))?;
        copy(&server, &profiled)?;
    }
    let guided = format!("-Cprofile-use={}", profile.display());
    setup::run(with_flag(&mut build("host", "instar", target), &guided)).map(|()| server)
}

/// Builds `instarctl` in the same directory as the server.
pub fn client(target: &str) -> Result<(), String> {
    setup::run(&mut build("ctl", "instarctl", target))
}

/// Cross-compiles both for Arm. The profiling runs would have to be emulated, so there is no PGO.
pub fn for_aarch64() -> Result<(), String> {
    for (package, program) in [("host", "instar"), ("ctl", "instarctl")] {
        setup::run(aarch64::cross_compiling(&mut build(package, program, aarch64::TARGET)))?;
    }
    Ok(())
}

/// The output directory.
pub fn directory(target: &str) -> PathBuf {
    setup::target_directory().join(target).join("shipped")
}

/// With an explicit target, the flags do not apply to build scripts and macros.
fn build(package: &str, program: &str, target: &str) -> Command {
    let mut build = setup::cargo();
    build.args(["rustc", "--profile", "shipped", "--locked", "--target", target]);
    build.args(["--package", package, "--bin", program]);
    build
}

/// Appends a flag to the user's `RUSTFLAGS`, for all crates.
fn with_flag<'c>(build: &'c mut Command, flag: &str) -> &'c mut Command {
    let own = env::var("RUSTFLAGS").unwrap_or_default();
    let flags: Vec<&str> = own.split_whitespace().chain([flag]).collect();
    build.env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"))
}

/// Runs the workloads on an instrumented server, and returns the directory of the raw profiles.
fn collect_profile(server: &Path, kept: &Path) -> Result<PathBuf, String> {
    let (bench, raw) = (setup::build_bench()?, kept.join("raw"));
    create_dir(&raw)?;
    eprintln!("collecting a profile for PGO; ignore the timings of this run");
    for options in PROFILING_RUNS {
        let mut load = Command::new(&bench);
        load.args(["--program", "instar", "--instar"]).arg(server).args(options.split(' '));
        // All processes merge into one file.
        load.env("LLVM_PROFILE_FILE", raw.join("%m.profraw"));
        setup::run(load.stdout(Stdio::null()))?;
    }
    Ok(raw)
}
