//! Runs libFuzzer on the targets in `tests/fuzz`, with the project's stable toolchain.
//!
//! Only the crates with parsers are instrumented. The fuzzer shares all others with the tests.

use std::env;
use std::path::PathBuf;
use std::process::Command;

use crate::setup;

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
    Fuzzer::build()?.run(seconds, rest.first().map(String::as_str))
}

/// The fuzzer's executable, unless it cannot be built here.
pub struct Fuzzer(Option<PathBuf>);

impl Fuzzer {
    pub fn build() -> Result<Self, String> {
        if !setup::has("c++") && env::var_os("CI").is_none() {
            println!("skipped: fuzzing, as there is no C++ compiler for libFuzzer");
            return Ok(Self(None));
        }
        let directory = setup::workspace().join(DIRECTORY);
        let mut build = setup::cargo();
        build.args(["build", "--release", "--workspace", "--example", "fuzz", "--config"]);
        build.arg(directory.join("profile.toml"));
        build.env("RUSTC_WRAPPER", directory.join("rustc-wrapper"));
        setup::run(build.env("LIBFUZZER", build_libfuzzer()?))?;
        Ok(Self(Some(setup::release_directory().join("examples/fuzz"))))
    }

    /// Divides the time among all targets, unless one is chosen. Each target's corpus and failing
    /// inputs go to `target/fuzz`.
    pub fn run(&self, seconds: usize, chosen: Option<&str>) -> Result<(), String> {
        let Some(program) = &self.0 else { return Ok(()) };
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
