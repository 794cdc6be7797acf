//! Runs everything that CI checks, cheapest step first, and reports how long each step took.

use std::process::{Child, Command, Stdio};
use std::thread::ScopedJoinHandle;
use std::time::{Duration, Instant};

use crate::{compat, console, fuzz, manifests, released, setup, sim};

/// With only part of the workspace, cargo would rebuild the dependencies with other features.
const ALL: [&str; 2] = ["--release", "--workspace"];
/// The packages that have doc tests. For the others, rustdoc would compile everything to find none.
const WITH_EXAMPLES: [&str; 2] = ["--package", "bolt"];
/// For all fuzz targets together.
const FUZZ_SECONDS: usize = 24;

pub fn run() -> Result<(), String> {
    setup::wasm_target()?;
    released::check_history()?;
    let etcd = ["tests/etcd", "tests/etcd-3.5", "tests/etcd-3.6"].map(Background::etcd);
    let mut steps = Steps::default();
    let result = check(&mut steps);
    drop(etcd);
    steps.summary();
    result
}

fn check(steps: &mut Steps) -> Result<(), String> {
    steps.run("format", &["fmt", "--all", "--check"])?;
    steps.time("format of the standard modules", crate::library::check_format)?;
    // These wait for downloads and mostly use one core, so they run in parallel with the lints.
    std::thread::scope(|scope| {
        let others = scope.spawn(|| {
            crate::go::run().map_err(|error| format!("Go: {error}"))?;
            crate::typescript::run().map_err(|error| format!("TypeScript: {error}"))?;
            manifests::run().map_err(|error| format!("manifests: {error}"))
        });
        lint(steps)?;
        steps.time("the rest of Go, TypeScript and manifests", || joined(others))
    })?;
    test(steps)
}

fn lint(steps: &mut Steps) -> Result<(), String> {
    steps.run(
        "lints",
        &[&["clippy"], &ALL[..], &["--all-targets", "--", "--deny", "warnings"]].concat(),
    )?;
    // This build measures the overhead of Wasm. One small test is included, because without any the
    // dependencies would get other features and be rebuilt.
    let native = ["--lib", "--test", "machine", "--features", "host/native-guest"];
    steps.run(
        "lints of the native machine",
        &[&["clippy"], &ALL[..], &native, &["--", "--deny", "warnings"]].concat(),
    )?;
    // The glue between the SDK and the host exists only on this target.
    let glue = ["--package", "instar-sdk", "--target", "wasm32-unknown-unknown"];
    steps.run(
        "lints of the SDK's glue",
        &[&["clippy"], &glue[..], &["--", "--deny", "warnings"]].concat(),
    )
}

fn test(steps: &mut Steps) -> Result<(), String> {
    // The same selection that the end-to-end tests build, so that nothing is compiled twice.
    steps.run("programs and tests", &[&["build"], &ALL[..], &["--bins", "--tests"]].concat())?;
    let build = released::Build::prepare()?;
    // Many tests mostly wait, so two builds run in parallel at low priority. The fuzzer has the
    // normal one, and leaves the unit tests alone.
    let programs = std::thread::scope(|scope| {
        let library = scope.spawn(crate::library::test);
        let building = scope.spawn(|| build.finish());
        steps.run("unit tests", &[&["test"], &ALL[..], &["--lib", "--bins"]].concat())?;
        steps.run("examples", &[&["test", "--release", "--doc"], &WITH_EXAMPLES[..]].concat())?;
        // Its build locks the target directory, which some end-to-end tests need.
        let fuzzer = steps.time("the fuzzer", fuzz::Fuzzer::build)?;
        let fuzzing = scope.spawn(move || fuzzer.run(FUZZ_SECONDS, None));
        steps.run("end-to-end tests", &[&["test"], &ALL[..], &["--test", "*"]].concat())?;
        steps.time("the console in Chromium", || console::run(&[]))?;
        steps.time("the rest of fuzzing", || joined(fuzzing))?;
        steps.time("the rest of the standard modules' lints and tests", || joined(library))?;
        steps.time("the rest of the released commit's build", || joined(building))
    })?;
    steps.time("simulation", || sim::run(&sim::CI_OPTIONS))?;
    steps.time("compatibility", || compat::short(&programs))
}

fn joined<T>(thread: ScopedJoinHandle<'_, Result<T, String>>) -> Result<T, String> {
    thread.join().map_err(|_| "its thread has panicked".to_owned())?
}

/// The steps so far, with their durations.
#[derive(Default)]
struct Steps(Vec<(&'static str, Duration)>);

impl Steps {
    /// Runs cargo.
    fn run(&mut self, name: &'static str, arguments: &[&str]) -> Result<(), String> {
        self.time(name, || setup::run(setup::cargo().args(arguments)))
    }

    fn time<T>(
        &mut self,
        name: &'static str,
        work: impl FnOnce() -> Result<T, String>,
    ) -> Result<T, String> {
        eprintln!("== {name}");
        let started = Instant::now();
        let result = work();
        let took = started.elapsed();
        eprintln!("== {name}: {:.0} s", took.as_secs_f64());
        self.0.push((name, took));
        result.map_err(|error| format!("{name}: {error}"))
    }

    fn summary(&self) {
        let total: Duration = self.0.iter().map(|(_, took)| took).sum();
        eprintln!();
        for (name, took) in self.0.iter().chain([&("together", total)]) {
            eprintln!("{:>6.0} s  {name}", took.as_secs_f64());
        }
    }
}

/// A background process that is killed when this value is dropped.
struct Background(Option<Child>);

impl Background {
    /// Compiles etcd into Go's cache at low priority. The tests that need etcd build it themselves,
    /// and report any error.
    fn etcd(module: &str) -> Self {
        let mut build = Command::new("nice");
        build.args(["go", "build", "-o", "/dev/null", "tool"]);
        build.current_dir(setup::workspace().join(module));
        build.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        Self(build.spawn().ok())
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        if let Some(mut child) = self.0.take() {
            // An error means that it has already exited.
            drop(child.kill());
            drop(child.wait());
        }
    }
}
