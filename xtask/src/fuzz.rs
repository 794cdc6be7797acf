//! Runs libFuzzer on the targets in `tests/fuzz`, with the project's stable toolchain.
//!
//! Only our own crates are compiled again. The fuzzer shares their dependencies with the tests.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::setup;
use crate::skip::skip;

const DIRECTORY: &str = "tests/fuzz";
const SECONDS: usize = 60;
/// The timeout per input in seconds allows for a loaded machine. Inputs may have their full length
/// from the start, which a short run would otherwise not reach.
const LIMITS: [&str; 2] = ["-timeout=30", "-len_control=0"];
/// Print only the final statistics.
const REPORT: [&str; 3] = ["-verbosity=0", "-print_funcs=0", "-print_final_stats=1"];

/// `[SECONDS] [TARGET]`.
pub fn run(options: &[String]) -> Result<(), String> {
    let (seconds, rest) = match options.first().map(|first| first.parse()) {
        Some(Ok(seconds)) => (seconds, &options[1..]),
        _ => (SECONDS, options),
    };
    if rest.len() > 1 {
        return Err("usage: cargo xtask fuzz [SECONDS] [TARGET]".to_owned());
    }
    if !setup::has("c++") {
        return skip("fuzzing, as there is no C++ compiler for libFuzzer");
    }
    fuzz(&build()?, seconds, rest.first().map(String::as_str))
}

/// Returns the fuzzer's executable.
fn build() -> Result<PathBuf, String> {
    setup::wasm_target()?;
    let mut build = setup::cargo();
    build.args(["build", "--workspace", "--example", "fuzz"]);
    // Cargo keeps the crates that this wrapper compiles apart from those of the test build.
    build.env("RUSTC_WORKSPACE_WRAPPER", setup::workspace().join(DIRECTORY).join("rustc-wrapper"));
    setup::run(build.env("LIBFUZZER", build_libfuzzer()?))?;
    Ok(setup::test_directory().join("examples/fuzz"))
}

/// Divides the time among all targets, unless one is chosen. Each target's corpus and failing
/// inputs go to `target/fuzz`.
fn fuzz(program: &Path, seconds: usize, chosen: Option<&str>) -> Result<(), String> {
    let all = setup::output(&mut Command::new(program))?;
    let targets: Vec<&str> =
        all.lines().filter(|target| chosen.is_none_or(|chosen| chosen == *target)).collect();
    if targets.is_empty() {
        return Err(format!("unknown target; choose one of {}", all.replace('\n', ", ")));
    }
    for target in &targets {
        eprintln!("fuzzing {target}");
        let corpus = setup::target_directory().join("fuzz").join(target);
        let mut fuzz = Command::new(program);
        fuzz.arg(target).arg(&corpus).args(LIMITS).args(REPORT);
        fuzz.arg(format!("-max_total_time={}", seconds.div_ceil(targets.len())));
        fuzz.arg(format!("-artifact_prefix={}-", corpus.display()));
        setup::run(&mut fuzz).map_err(|error| {
            format!("{error}; to repeat an input, run `{} {target} FILE`", program.display())
        })?;
    }
    Ok(())
}

/// Returns the directory of `libfuzzer.a`.
fn build_libfuzzer() -> Result<String, String> {
    let mut build = setup::cargo();
    build.current_dir(setup::workspace().join(DIRECTORY).join("libfuzzer"));
    build.args(["build", "--release", "--locked", "--message-format=json", "--target-dir"]);
    let messages = setup::output(build.arg(setup::target_directory().join("libfuzzer")))?;
    let directory = messages.split_once("\"native=").and_then(|(_, rest)| rest.split_once('"'));
    let (directory, _) = directory.ok_or("cargo did not report where it built libFuzzer")?;
    Ok(directory.to_owned())
}
