//! The steps of a release in their order, and what each depends on.
//!
//! Invariants: a step of `cargo xtask test` is a step here unless `REPLACED` names it, and depends on
//! every file unless `inputs_of` names it. Each end-to-end case runs on the archive if it can.
//! The long cases also run on the test build, because CI does not run them with assertions.

use std::process::Command;

use crate::dist::{self, Archive, VERSION};
use crate::inputs::Inputs::{self, All, Cases, Code, Reference};
use crate::skip::{self, skip};
use crate::test::steps::{STEPS, memory};
use crate::{aarch64, console, e2e, go, manifests, notes, setup, shipped, sim};

const SEED_GROUPS: u64 = 10;
const SEEDS_PER_GROUP: u64 = 100;
/// Steps of `cargo xtask test`, each with the step that does its work here.
const REPLACED: [(&str, &str); 12] = [
    ("e2e-main", "dist-e2e"),
    ("e2e", "dist-e2e"),
    ("e2e-alone", "dist-e2e"),
    ("e2e-slow", "dist-e2e-slow"),
    ("e2e-release", "dist-e2e"),
    ("conditions", "conditions"),
    ("conditions-all", "conditions"),
    ("console", "console"),
    ("console-all", "console"),
    ("sim-long", "seeds-1"),
    ("memory", "dist-memory"),
    ("aarch64", "aarch64"),
];
/// Directories whose test files few steps use, each with the prefixes of those steps' names. The
/// unit tests and the checks of the sources depend on all of them.
const SUITES: [(&str, &[&str]); 8] = [
    ("console/", &["console"]),
    ("host/", &["crashes", "fuel", "pulley"]),
    ("tests/bench/", &["bench-previous", "dist-bench", "dist-memory", "dist-e2e-slow"]),
    ("tests/fuzz/", &["fuzz"]),
    ("tests/kubeadm/", &["kubeadm"]),
    ("tests/kubernetes-suites/", &["k8s-suites"]),
    ("tests/robustness/", &["robustness"]),
    ("tests/sim/", &["sim", "seeds", "pulley"]),
];
/// The end-to-end cases that run the commands on the pages.
const PAGE_CASES: [&str; 1] = ["tutorial::"];
/// Those that read the pages of `Inputs::Reference`.
const REFERENCE_CASES: [&str; 4] =
    ["library::", "memory::every_command", "progress::commands_", "starts::"];

pub struct Step {
    pub name: String,
    pub inputs: Inputs,
    pub subject: Subject,
    pub turn: Turn,
    pub run: Box<dyn Fn() -> Result<(), String> + Send + Sync>,
}

/// When a step runs. `Tests` and `Spare` run at the same time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Turn {
    /// The native archive, and the steps that measure it. They need an idle host.
    First,
    Tests,
    /// Has no timeouts, and gets the CPU time that the tests leave. It must not use the test build.
    Spare,
    /// Checks what `Spare` has built.
    Last,
}

/// What a step checks or makes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Subject {
    Sources,
    Advisories,
    TestBuild,
    /// The optimised build of the simulator.
    Simulator,
    /// Makes this archive.
    Archive(Archive),
    /// Checks the binaries that were unpacked from it.
    Unpacked(Archive),
    /// Makes another file to upload.
    File(&'static str),
}

impl Step {
    /// The name of the file that it leaves in `target/dist`.
    pub fn upload(&self) -> Option<String> {
        match self.subject {
            Subject::Archive(archive) => Some(archive.file_name()),
            Subject::File(name) => Some(name.to_owned()),
            _ => None,
        }
    }

    fn in_turn(self, turn: Turn) -> Self {
        Self { turn, ..self }
    }

    pub fn needs_test_build(&self) -> bool {
        matches!(self.subject, Subject::TestBuild | Subject::Unpacked(_))
    }

    /// The directories of `SUITES` whose test files cannot change its result.
    pub fn unread(&self) -> Vec<&'static str> {
        let runs_binaries = self.needs_test_build() || self.subject == Subject::Simulator;
        if !runs_binaries || self.name.starts_with("unit") {
            return Vec::new();
        }
        let is_among = |users: &[&str]| users.iter().any(|it| self.name.starts_with(it));
        SUITES.iter().filter(|(_, users)| !is_among(users)).map(|(path, _)| *path).collect()
    }

    pub fn needs(&self, other: &Self) -> bool {
        matches!(self.subject, Subject::Unpacked(it) if other.subject == Subject::Archive(it))
    }
}

fn step(
    name: &str,
    inputs: Inputs,
    subject: Subject,
    run: impl Fn() -> Result<(), String> + Send + Sync + 'static,
) -> Step {
    Step { name: name.to_owned(), inputs, subject, turn: Turn::Tests, run: Box::new(run) }
}

pub fn all() -> Result<Vec<Step>, String> {
    let native = Subject::Unpacked(Archive::NATIVE);
    let first = [
        step("dist", All, Subject::Archive(Archive::NATIVE), native_archive),
        step("chart", Code, Subject::File(manifests::PACKAGE), || {
            manifests::package(&dist::directory())
        }),
        step("notes", All, Subject::File(notes::FILE), notes::write),
        step("dist-memory", Code, native, || memory(&Archive::NATIVE.binaries())),
        step("dist-bench", Code, native, benchmark),
        step("bench-previous", Code, Subject::Sources, || {
            crate::benchmark::run(&["--previous", "--all", "--quick"].map(str::to_owned))
        }),
    ];
    let mut steps = Vec::from(first.map(|it| it.in_turn(Turn::First)));
    steps.extend(end_to_end());
    steps.push(step("dist-conditions", Cases, native, static_conditions));
    steps.push(step("conditions", Cases, Subject::TestBuild, || {
        setup::run(e2e::on_test_build()?.args(["--main", "--under=preloaded"]))
    }));
    steps.push(step("console", Code, Subject::TestBuild, || console::run(&[])));
    for test in STEPS.iter().filter(|it| REPLACED.iter().all(|(name, _)| *name != it.name)) {
        let subject = match test.name {
            "advisories" => Subject::Advisories,
            _ if test.phase.needs_build() => Subject::TestBuild,
            _ => Subject::Sources,
        };
        steps.push(step(test.name, inputs_of(test.name), subject, test.run));
    }
    steps.extend(spare()?.into_iter().map(|it| it.in_turn(Turn::Spare)));
    let on_arm = step("aarch64", Cases, Subject::Unpacked(Archive::AARCH64), || {
        aarch64::test_server(&aarch64::prepare()?, &Archive::AARCH64.binaries().join("instar"))
    });
    steps.push(on_arm.in_turn(Turn::Last));
    Ok(steps)
}

fn spare() -> Result<Vec<Step>, String> {
    let simulate = |name: &str, options: [String; 2]| {
        let options = [&["--release".to_owned()], &options[..]].concat();
        step(name, Code, Subject::Simulator, move || sim::run(&options))
    };
    let mut steps = Vec::new();
    for group in 0..SEED_GROUPS {
        let from = first_seed(VERSION)? + group * SEEDS_PER_GROUP;
        let options = [format!("--from={from}"), format!("--seeds={SEEDS_PER_GROUP}")];
        steps.push(simulate(&format!("seeds-{}", group + 1), options));
    }
    // Further finds would only measure how hard each bug is to find.
    steps.push(simulate("sim-bugs", ["--bugs=1", "--from=1"].map(String::from)));
    // Last, so that a fix for another step does not cost this build again.
    steps.push(step("dist-aarch64", All, Subject::Archive(Archive::AARCH64), || {
        match aarch64::prepare() {
            Ok(_) => dist::run(&["--aarch64".to_owned()]),
            Err(why) => skip(&why),
        }
    }));
    Ok(steps)
}

fn inputs_of(test_step: &str) -> Inputs {
    match test_step {
        "go" | "python" | "manifests" | "alerts" | "etcd" | "etcd-older" | "unit"
        | "unit-servers" | "unit-ci" | "unit-slow" | "library" | "sim-few" | "sim" | "crashes"
        | "fuzz" | "fuel" | "robustness" | "k8s-suites" | "kubeadm" | "deny" | "advisories" => Code,
        "format" | "typescript" | "differential" | "pulley" | "s3" => Cases,
        "compat" | "e2e-long" | "kubernetes" => Reference,
        _ => All,
    }
}

/// Without its tools, `dist` would spend an hour on binaries that are not the ones to release.
fn native_archive() -> Result<(), String> {
    if let Err(why) = setup::static_target() {
        return skip(&why);
    }
    if let Err(why) = setup::llvm_tool(shipped::PROFILE_MERGER) {
        return skip(&why);
    }
    dist::run(&[])
}

/// Steps that together run each case once.
fn end_to_end() -> [Step; 4] {
    let part = |suffix: &str, inputs, arguments: Vec<String>| {
        let subject = Subject::Unpacked(Archive::NATIVE);
        step(&format!("dist-e2e{suffix}"), inputs, subject, move || on_archive(&arguments))
    };
    let readers = PAGE_CASES.iter().chain(&REFERENCE_CASES);
    let others: Vec<String> = readers.map(|word| format!("--skip={word}")).collect();
    [
        part("", Cases, others.clone()),
        part("-slow", Cases, [others, vec!["--ignored".to_owned()]].concat()),
        part("-reference", Reference, REFERENCE_CASES.map(String::from).into()),
        part("-pages", All, PAGE_CASES.map(String::from).into()),
    ]
}

/// A static server cannot load `preload.c`, so the test build runs the cases that the archive has skipped.
fn on_archive(arguments: &[String]) -> Result<(), String> {
    let on_archive = || setup::run(e2e::against(&Archive::NATIVE.binaries()).args(arguments));
    let (result, skipped) = skip::collect("on-archive", on_archive)?;
    result?;
    if skipped.is_empty() {
        return Ok(());
    }
    for line in &skipped {
        skip(&format!("on the archive: {line}"))?;
    }
    setup::run(e2e::on_test_build()?.args(skipped.iter().map(|line| case_in(line))))
}

/// See `list_as_skipped` in `tests/support`.
fn case_in(skipped: &str) -> &str {
    skipped.split_once(": ").map_or(skipped, |(case, _)| case)
}

fn static_conditions() -> Result<(), String> {
    setup::run(e2e::against(&Archive::NATIVE.binaries()).args(["--main", "--under=external"]))?;
    skip(
        "the conditions that need preload.c, which a static server cannot load; the step \
         conditions runs them on the test build",
    )
}

/// The default workloads must complete. Their results are for a person to judge.
fn benchmark() -> Result<(), String> {
    if !go::is_installed()? {
        return Ok(());
    }
    let mut bench = Command::new(setup::build_quick_bench()?);
    for program in dist::PROGRAMS {
        bench.arg(format!("--{program}")).arg(Archive::NATIVE.binaries().join(program));
    }
    let path = setup::target_directory().join("release-benchmark.md");
    eprintln!("the results go to {}", path.display());
    let file = std::fs::File::create(&path).map_err(setup::at(&path))?;
    setup::run(bench.arg("--markdown").stdout(file))
}

/// Above the seeds that the tests use, and below those of the simulator's long runs. A pre-release
/// has the seeds of its release.
fn first_seed(version: &str) -> Result<u64, String> {
    const ABOVE_TESTS: u64 = 1_000_000;
    const VERSIONS: u64 = 900_000;
    let mut number = 0;
    for part in version.split(['.', '-', '+']).take(3) {
        let part: u64 = part.parse().map_err(|error| format!("version {version}: {error}"))?;
        number = number * 100 + part;
    }
    Ok(ABOVE_TESTS + number % VERSIONS * SEED_GROUPS * SEEDS_PER_GROUP)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_archives_precede_their_tests() {
        let steps = all().unwrap();
        assert_eq!(steps[0].name, "dist");
        assert!(steps.is_sorted_by_key(|it| it.turn));
        for (index, step) in steps.iter().enumerate() {
            assert!(steps[..index].iter().all(|it| it.name != step.name), "{}", step.name);
            let has_archive = steps[..index].iter().any(|it| step.needs(it));
            assert_eq!(has_archive, matches!(step.subject, Subject::Unpacked(_)), "{}", step.name);
            assert!(step.turn != Turn::Spare || !step.needs_test_build(), "{}", step.name);
        }
        for (old, new) in REPLACED {
            assert!(STEPS.iter().any(|it| it.name == old), "{old}");
            assert!(steps.iter().any(|it| it.name == new), "{new}");
        }
    }

    #[test]
    fn suite_is_an_input_of_its_own_steps_and_of_the_source_checks() {
        let steps = all().unwrap();
        let unread =
            |name: &str| steps.iter().find(|it| it.name.starts_with(name)).unwrap().unread();
        for (directory, users) in SUITES {
            assert!(setup::workspace().join(directory).is_dir(), "{directory}");
            for name in users.iter().chain(&["unit", "format", "go"]) {
                assert!(!unread(name).contains(&directory), "{name} uses {directory}");
            }
            assert!(unread("compat").contains(&directory), "{directory}");
        }
    }

    #[test]
    fn skipped_case_is_selected_by_its_name() {
        assert_eq!(case_in("slow::disk_hangs: a static server: no preload"), "slow::disk_hangs");
    }

    #[test]
    fn each_version_has_its_own_seeds() {
        assert_eq!(first_seed("0.6.0"), Ok(1_600_000));
        assert_eq!(first_seed("0.6.1-rc.1"), Ok(1_601_000));
        assert_eq!(first_seed("1.0.0"), Ok(11_000_000));
    }

    /// Otherwise a change to a page could break a test whose result is kept.
    #[test]
    fn only_known_files_name_the_path_of_a_page() {
        const READERS: [&str; 12] = [
            "ctl/src/programs/tests.rs",
            "host/api/src/tests/resources.rs",
            "host/config/src/settings/tests/flags_page.rs",
            "host/metrics/src/tests/page.rs",
            "tests/src/tidy",
            "tests/tests/e2e/kubernetes/recipes.rs",
            "tests/tests/e2e/library.rs",
            "tests/tests/e2e/memory/mod.rs",
            "tests/tests/e2e/progress/commands.rs",
            "tests/tests/e2e/starts.rs",
            "tests/tests/e2e/tutorial",
            "xtask/",
        ];
        let mut grep = Command::new("grep");
        grep.current_dir(setup::workspace()).args(["-rlE", r#""[./]*docs["/]|\.\./[A-Z]+\.md""#]);
        grep.args(["rs", "go", "js", "py"].map(|kind| format!("--include=*.{kind}")));
        grep.args(["target", "node_modules", ".git"].map(|name| format!("--exclude-dir={name}")));
        for file in setup::output(grep.arg(".")).unwrap().lines() {
            assert!(
                READERS.iter().any(|it| file.trim_start_matches("./").starts_with(it)),
                "{file} reads a page: add its tests to PAGE_TESTS or PAGE_CASES, and list it here"
            );
        }
    }
}
