//! Runs libFuzzer on the reader of etcd's database files, with the project's stable toolchain.

use std::process::Command;
use std::{env, fs};

use crate::setup;

const MANIFEST: &str = "bolt/fuzz/Cargo.toml";
const CORPUS: &str = "bolt/corpus";
const SECONDS: &str = "60";
/// Coverage instrumentation, as cargo-fuzz sets it.
const COVERAGE_FLAGS: &str = "-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
    -Ccodegen-units=1 -Cdebug-assertions=yes";
/// The maximum input size in bytes, and the timeout per input in seconds.
const LIMITS: [&str; 2] = ["-max_len=131072", "-timeout=10"];
/// Print only the final statistics.
const REPORT: [&str; 2] = ["-verbosity=0", "-print_final_stats=1"];

/// Fuzzes for the given number of seconds. Failing inputs and the new corpus go to `target/fuzz`.
pub fn run(options: &[String]) -> Result<(), String> {
    let seconds = options.first().map_or(SECONDS, String::as_str);
    if seconds.parse::<u32>().is_err() {
        return Err(format!("invalid number of seconds: {seconds:?}"));
    }
    if !setup::has("c++") && env::var_os("CI").is_none() {
        println!("skipped: fuzzing, as there is no C++ compiler for libFuzzer");
        return Ok(());
    }
    let directory = setup::target_directory().join("fuzz");
    let found = directory.join("found");
    fs::create_dir_all(&found).map_err(|error| format!("{}: {error}", found.display()))?;
    // With an explicit target, RUSTFLAGS do not apply to build scripts.
    let target = format!("{}-unknown-linux-gnu", env::consts::ARCH);
    let mut build = setup::cargo();
    build.args([
        "build",
        "--release",
        "--locked",
        "--manifest-path",
        MANIFEST,
        "--target",
        &target,
    ]);
    setup::run(build.env("RUSTFLAGS", COVERAGE_FLAGS).env("CARGO_TARGET_DIR", &directory))?;
    let mut fuzz = Command::new(directory.join(target).join("release/bolt-fuzz"));
    fuzz.arg(format!("-max_total_time={seconds}")).args(LIMITS).args(REPORT);
    fuzz.arg(format!("-artifact_prefix={}/", directory.display()));
    setup::run(fuzz.arg(found).arg(setup::workspace().join(CORPUS)))
}
