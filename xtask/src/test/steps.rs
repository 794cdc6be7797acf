//! The steps of `cargo xtask test`, and their tiers.
//!
//! The default tier needs only Rust and a C compiler. CI adds its own tier, and must stay under 55
//! minutes from a clean checkout on two cores, so it compiles the server only once.

use std::path::Path;
use std::process::Command;

use self::Phase::{Alone, Background, Clusters, Compile, Spare, Unit};
use self::Tier::{Ci, Default, Full};
use crate::skip::skip;
use crate::{
    aarch64, alerts, compat, console, deny, e2e, fuzz, go, kubeadm, kubernetes, library, lints,
    manifests, pulley, python, robustness, setup, sim, typescript,
};

pub struct Step {
    pub name: &'static str,
    pub tier: Tier,
    pub phase: Phase,
    pub about: &'static str,
    pub run: fn() -> Result<(), String>,
}

/// Each includes those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tier {
    Default,
    Ci,
    Full,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// Runs first. A failure ends the run.
    Compile,
    /// Runs in parallel with `Compile`, because it waits for downloads or uses one core.
    Background,
    /// Starts servers, and mostly waits for them. Two such steps would disturb each other.
    Clusters,
    /// Runs in parallel with `Clusters`.
    Unit,
    /// Has no timeouts, and gets the CPU time that `Clusters` and `Unit` leave.
    Spare,
    /// Runs last, because it needs an idle host or builds further binaries.
    Alone,
}

impl Phase {
    /// Whether its steps need the step `BUILD`.
    pub fn needs_build(self) -> bool {
        !matches!(self, Compile | Background)
    }
}

pub const BUILD: &str = "build";
pub const LINTS: &str = "lints";
/// Their tests compile in a minute, so that a first result comes long before the rest is built.
const SMALLEST_CRATES: [&str; 4] = ["bolt", "instar-doctor", "instar-env", "xtask"];
const CI_CRATES: [&str; 2] = ["fuzz", "instar-commit"];
/// Their tests start servers and wait for them on the real clock, so the end-to-end cases would make them time out.
const SERVER_CRATES: [&str; 5] = ["host", "instar-api", "instar-net", "instar-node", "instar-raft"];
/// They have their own step, so that a release need not repeat the others when a page changes.
const PAGE_TESTS: [&str; 5] =
    ["tidy::", "programs::tests::", "tests::flags_page::", "tests::page::", "tests::resources::"];
/// Unit tests that need much CPU time. CI runs shorter tests of the same code.
const SLOW_TESTS: [&str; 11] = [
    "all_languages_give_the_same_results",
    "component_matches_model",
    "fault_rolls_back_to_the_previous_machine",
    "harmless_misbehaviour_causes_no_rollback",
    "migration_survives_crashes_at_every_step",
    "modules_keep_their_fuel_and_faults",
    "modules_survive_crashes_at_every_step",
    "random_workload_delivers_every_event_once",
    "replicas_agree_with_a_module_in_go",
    "replicas_agree_with_a_module_in_typescript",
    "small_cases_keep_their_fuel_and_faults",
];
/// The flows of keys, the guard against other sites, and the flows that need authentication.
const CONSOLE_TESTS: [&str; 7] = [
    "open:key",
    "open:tree",
    "open:anotherSite",
    "authenticated:user",
    "authenticated:cert",
    "authenticated:tenants",
    "authenticated:page",
];
const OLDER_ETCDS: [&str; 5] =
    ["tests/etcd-3.4", "tests/etcd-3.5.0", "tests/etcd-3.5.15", "tests/etcd-3.5", "tests/etcd-3.6"];

const fn step(
    name: &'static str,
    (tier, phase): (Tier, Phase),
    about: &'static str,
    run: fn() -> Result<(), String>,
) -> Step {
    Step { name, tier, phase, about, run }
}

pub const STEPS: &[Step] = &[
    step("format", (Ci, Compile), "rustfmt", format),
    step("unit-first", (Default, Compile), "unit tests of the smallest crates", unit_first),
    step(BUILD, (Default, Compile), "the test build of all binaries and tests", build),
    step(LINTS, (Ci, Compile), "clippy, also for the SDK and the standard modules", lints::run),
    step("go", (Ci, Background), "gofmt, go vet and the tests of the Go code", go::run),
    step("typescript", (Ci, Background), "tsc, ESLint and the SDK's tests", typescript::run),
    step("python", (Ci, Background), "ruff and mypy", python::run),
    step("manifests", (Ci, Background), "the files in compose/", manifests::run),
    step("alerts", (Full, Background), "promtool's tests of the alerting rules", alerts::run),
    step("etcd", (Default, Background), "compiles the real etcd, for comparisons", || {
        build_etcd(&["tests/etcd"])
    }),
    step("etcd-older", (Full, Background), "compiles older releases of etcd and etcdctl", || {
        build_etcd(&OLDER_ETCDS)
    }),
    step("unit-pages", (Default, Unit), "the source rules, and unit tests that read pages", || {
        setup::run(other_unit_tests(&[]).args(PAGE_TESTS))
    }),
    step("unit", (Default, Unit), "the other unit tests, except the slow ones", || {
        without_page_tests(other_unit_tests(&SERVER_CRATES).args(skipping(&SLOW_TESTS)))
    }),
    step(
        "unit-ci",
        (Ci, Unit),
        "the fuzz targets on their seeds, and the tests that need git",
        || setup::run(unit_tests("package", &CI_CRATES).args(["--lib", "--", "--quiet"])),
    ),
    step("library", (Ci, Spare), "unit tests of the standard modules", library::test),
    step("e2e-main", (Default, Clusters), "the main end-to-end cases of each area", || {
        setup::run(e2e::on_test_build()?.arg("--main"))
    }),
    step("e2e", (Ci, Clusters), "the other short end-to-end cases, and old releases' data", || {
        setup::run(e2e::on_test_build()?.args(["--ci", "--skip-alone"]))
    }),
    step("e2e-alone", (Ci, Alone), "those of them that need an idle host", || {
        setup::run(e2e::on_test_build()?.args(["--ci", "--alone"]))
    }),
    step("conditions", (Ci, Clusters), "one main case on each kind of host and network", || {
        setup::run(e2e::on_test_build()?.args(["--main", "--under=all", "--sample=1"]))
    }),
    step("console", (Ci, Clusters), "a few flows of the web console in Chromium", || {
        console::run(&CONSOLE_TESTS.map(String::from))
    }),
    step("unit-servers", (Default, Clusters), "the unit tests that start servers", || {
        let mut test = unit_tests("package", &SERVER_CRATES);
        without_page_tests(test.args(["--tests", "--", "--quiet"]).args(skipping(&SLOW_TESTS)))
    }),
    // The seeds are fixed, so that a commit always has the same result.
    step("sim-few", (Default, Spare), "a few simulated clusters", || {
        sim::run(&["--from", "1", "--seeds", "4"])
    }),
    step("sim", (Full, Spare), "more of them, and the seeds that once failed", || {
        sim::run(&["--check", "--from", "5", "--seeds", "6"])
    }),
    step("unit-slow", (Full, Alone), "the slow unit tests", || {
        setup::run(other_unit_tests(&[]).args(SLOW_TESTS))
    }),
    step("e2e-long", (Full, Alone), "the long end-to-end cases", || {
        setup::run(e2e::on_test_build()?.arg("--long"))
    }),
    step("e2e-slow", (Full, Alone), "the slow end-to-end tests", || {
        setup::run(e2e::on_test_build()?.arg("--ignored"))
    }),
    step(
        "conditions-all",
        (Full, Alone),
        "every main case on each kind of host and network",
        || setup::run(e2e::on_test_build()?.args(["--main", "--under=all"])),
    ),
    step("console-all", (Full, Alone), "all flows of the console", || console::run(&[])),
    step("differential", (Full, Alone), "four times as many random comparisons with etcd", || {
        let cases = ["differential::", "watch::random_streams"];
        setup::run(e2e::on_test_build()?.args(cases).env("INSTAR_CAMPAIGN", "4"))
    }),
    step("crashes", (Full, Alone), "twelve times as many crashes and power losses", || {
        let mut test = lints::cargo_for_tests();
        test.args(["test", "--quiet", "--package=instar-apply", "--package=instar-storage"]);
        test.args(["--", "crashes_at_every_step", "power_loss_never"]);
        setup::run(test.env("INSTAR_CAMPAIGN", "12"))
    }),
    step("sim-long", (Full, Alone), "five minutes of further seeds", || {
        sim::run(&["--from", "1000", "--seconds", "300"])
    }),
    step("fuzz", (Full, Alone), "a few seconds of each fuzz target", || fuzz::run(&[])),
    step("fuel", (Full, Alone), "Instar's count of fuel against wasmtime 48's own", || {
        let mut test = lints::cargo_for_tests();
        test.args(["test", "--quiet", "--package=instar-runtime", "fuel_of_wasmtime_48"]);
        setup::run(test.env("INSTAR_SEEDS", "3000"))
    }),
    step("pulley", (Full, Alone), "old releases and simulated clusters, interpreted", pulley::test),
    step("aarch64", (Full, Alone), "a cluster with a member on Arm, under QEMU", aarch64::test),
    step("compat", (Full, Alone), "a mixed cluster with the newest release", || {
        compat::run(&["--short".to_owned()])
    }),
    step("robustness", (Full, Alone), "etcd's robustness suite", robustness::test),
    step("kubernetes", (Full, Alone), "a Kubernetes control plane", || kubernetes::run(&[])),
    step("k8s-suites", (Full, Alone), "Kubernetes' storage tests, and envtest", kubernetes::suites),
    step("kubeadm", (Full, Alone), "kubeadm and the chart, on a real node", || kubeadm::run(&[])),
    step("memory", (Full, Alone), "Kubernetes' traffic and heavy clients in 512 MiB", || {
        memory(&setup::test_directory())
    }),
    step(
        "deny",
        (Full, Background),
        "the dependencies' licences and sources",
        deny::licenses_and_sources,
    ),
    step("advisories", (Full, Background), "those in INSTAR_ADVISORY_DB", deny::advisories),
    step("s3", (Full, Alone), "the archive on a real S3 server", s3),
    step("e2e-release", (Full, Alone), "all end-to-end tests on the binaries of `install`", || {
        setup::run(e2e::on_release_build()?.arg("--include-ignored"))
    }),
];

fn format() -> Result<(), String> {
    setup::run(setup::cargo().args(["fmt", "--all", "--check"]))?;
    library::check_format()
}

pub fn build() -> Result<(), String> {
    setup::build_for_tests(&["--bins", "--tests", "--exclude=fuzz"])
}

/// `cargo test`, with `--OPTION=CRATE` for each crate.
fn unit_tests(option: &str, crates: &[&str]) -> Command {
    let mut test = lints::cargo_for_tests();
    test.args(["test", "--no-fail-fast"]);
    test.args(crates.iter().map(|name| format!("--{option}={name}")));
    test
}

/// This also runs the examples in doc comments, which only `bolt` has.
fn unit_first() -> Result<(), String> {
    setup::run(unit_tests("package", &SMALLEST_CRATES).args(["--", "--quiet"]))
}

fn without_page_tests(test: &mut Command) -> Result<(), String> {
    setup::run(test.args(skipping(&PAGE_TESTS)))
}

fn skipping(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| format!("--skip={name}")).collect()
}

fn other_unit_tests(excluded: &[&str]) -> Command {
    let mut test = unit_tests("exclude", &[&SMALLEST_CRATES, excluded, &CI_CRATES].concat());
    test.args(["--workspace", "--tests", "--", "--quiet", "--skip=e2e::"]);
    test
}

/// `binaries` has the server.
pub fn memory(binaries: &Path) -> Result<(), String> {
    let mut bench = Command::new(setup::test_directory().join("bench"));
    bench.arg("--instar").arg(binaries.join("instar"));
    bench.args(["--program=instar", "--busy-host", "--memory-limit=512", "--workloads"]);
    setup::run(bench.arg("kubernetes-500,neighbours-lists,neighbours-burst,neighbours-watchers"))
}

fn s3() -> Result<(), String> {
    let Some(server) = setup::seaweedfs()? else {
        return skip("SeaweedFS not found; install it, or micromamba to have it downloaded");
    };
    // The variable also selects the cases.
    setup::run(e2e::on_test_build()?.env("INSTAR_SEAWEEDFS", server))
}

/// Fills Go's cache. The tests that need etcd then link it, or are skipped without Go.
fn build_etcd(modules: &[&str]) -> Result<(), String> {
    if !go::is_installed()? {
        return Ok(());
    }
    for module in modules {
        let mut build = Command::new("go");
        build.args(["build", "-o", "/dev/null", "tool"]);
        // The code is etcd's, so a failure is one of this host, such as a missing network.
        if let Err(error) = setup::run(build.current_dir(setup::workspace().join(module))) {
            skip(&format!("cannot build {module}: {error}"))?;
        }
    }
    Ok(())
}
