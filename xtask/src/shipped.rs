//! The programs as users are given them, and as they are measured: the profile `shipped`, and for the server a build that is
//! guided by what it did under the benchmark's loads (rustc's profile-guided optimisation).
//!
//! ```text
//! a server that counts its branches ──> TRAINING ──> counts ──> the server, laid out and inlined by them
//! ```
//!
//! Counts fit one compiler, target and set of dependencies only, so none are kept among the sources.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::dist::{copy, make, said};
use crate::setup;

/// Options of the benchmark. Every kind of load is there, for what never runs is compiled to be small, not fast. Clients that
/// are alone get more time, or they would count for nothing beside a thousand.
const TRAINING: [&str; 2] =
    ["--quick", "--runs 1 --seconds 8 --workloads put-1,watch-latency,watch-distinct"];

/// Builds `instar` for a target that runs here, and says where it is.
pub fn server(target: &str) -> Result<PathBuf, String> {
    setup::wasm_target()?;
    let server = directory(target).join("instar");
    let merger = match setup::llvm_tool("llvm-profdata") {
        Ok(merger) => merger,
        Err(why) => {
            eprintln!("the server is built without training, and will take more CPU: {why}");
            return setup::run(&mut build("host", "instar", target)).map(|()| server);
        }
    };
    let kept = directory(target).join("training");
    let (counts, trained) = (kept.join("instar.profdata"), kept.join("instar"));
    let mut counting = build("host", "instar", target);
    // Counters are put in before anything is linked: the quicker way to link will do.
    counting.args(["--", "-Clto=thin"]);
    setup::run(with_flag(&mut counting, "-Cprofile-generate"))?;
    if fs::read(&trained).ok() != Some(fs::read(&server).map_err(|error| said(&server, &error))?) {
        fs::remove_dir_all(&kept).ok();
        let raw = train(&server, &kept)?;
        setup::run(Command::new(merger).args(["merge", "--output"]).args([&counts, &raw]))?;
        copy(&server, &trained)?;
    }
    let guided = format!("-Cprofile-use={}", counts.display());
    setup::run(with_flag(&mut build("host", "instar", target), &guided)).map(|()| server)
}

/// Builds `instarctl`, beside the server.
pub fn client(target: &str) -> Result<(), String> {
    setup::run(&mut build("ctl", "instarctl", target))
}

/// Where the programs end up.
pub fn directory(target: &str) -> PathBuf {
    setup::target_directory().join(target).join("shipped")
}

/// With a target named, flags are not for build scripts and macros as well.
fn build(package: &str, program: &str, target: &str) -> Command {
    let mut build = setup::cargo();
    build.args(["rustc", "--profile", "shipped", "--locked", "--target", target]);
    build.args(["--package", package, "--bin", program]);
    build
}

/// For all crates, behind the user's own flags.
fn with_flag<'c>(build: &'c mut Command, flag: &str) -> &'c mut Command {
    let own = env::var("RUSTFLAGS").unwrap_or_default();
    let flags: Vec<&str> = own.split_whitespace().chain([flag]).collect();
    build.env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"))
}

/// Puts a server that counts under load; says in which directory below `kept` its counts are.
fn train(server: &Path, kept: &Path) -> Result<PathBuf, String> {
    let (bench, raw) = (setup::build_bench()?, kept.join("raw"));
    make(&raw)?;
    eprintln!("training the server: what it takes now says nothing");
    for options in TRAINING {
        let mut load = Command::new(&bench);
        load.args(["--program", "instar", "--instar"]).arg(server).args(options.split(' '));
        // All processes add to one file.
        load.env("LLVM_PROFILE_FILE", raw.join("%m.profraw"));
        setup::run(load.stdout(Stdio::null()))?;
    }
    Ok(raw)
}
