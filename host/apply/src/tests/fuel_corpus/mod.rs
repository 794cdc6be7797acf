//! Runs the guests in `tests/releases/fuel` in each released environment, and compares their fuel
//! and faults with the recorded ones. The README there describes the files.

mod cases;
mod machines;
mod modules;

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use bytes::Bytes;
use instar_config::Environment;
use instar_runtime::{Budget, Budgets, CallError, Fault, Machine, Outcome, QueryError, Rejection};
use instar_storage::host_table::with_host_tables;
use instar_storage::testing::scratch;
use instar_storage::{State, in_memory};
use tempfile::TempDir;
use xxhash_rust::xxh3::xxh3_64;

#[derive(Clone, Copy)]
struct Released {
    environment: Environment,
    runs_version_2_modules: bool,
    /// Whether a stack overflows at the same depth in every build.
    has_fixed_depth: bool,
}

/// `instar/9` to `instar/11` have the results of `wasmtime-48/8`.
const RELEASED: [Released; 4] = [
    Released {
        environment: Environment::V3,
        runs_version_2_modules: false,
        has_fixed_depth: false,
    },
    Released { environment: Environment::V6, runs_version_2_modules: true, has_fixed_depth: false },
    Released { environment: Environment::V8, runs_version_2_modules: true, has_fixed_depth: true },
    Released { environment: Environment::V12, runs_version_2_modules: true, has_fixed_depth: true },
];

/// For state machines. They are small, so that an endless loop ends soon.
const BUDGETS: Budgets = {
    let shared = Budget { fuel: 10_000_000, memory_bytes: 16 << 20 };
    let alone = Budget { fuel: 40_000_000, memory_bytes: 32 << 20 };
    Budgets { shared, alone, probation: alone, step: alone, query: alone, brief: shared }
};

impl Released {
    /// Whether a run that ends with this fault, as the state stores it, always uses the same fuel.
    fn has_fixed_fuel(self, stored_fault: &str) -> bool {
        self.has_fixed_depth || Fault::explain(stored_fault) != "it called itself too deeply"
    }

    fn fault(self, fault: &Fault, fuel: impl Display) -> String {
        self.stored_fault(fault.stored(self.environment), fuel)
    }

    fn stored_fault(self, stored: &str, fuel: impl Display) -> String {
        if self.has_fixed_fuel(stored) {
            format!("fault={stored:?} {fuel}")
        } else {
            format!("fault={stored:?}")
        }
    }

    /// Describes the outcome of a state machine.
    fn outcome(self, outcome: &Outcome, fuel: u64) -> String {
        let digest = short(outcome.digest);
        match &outcome.fault {
            Some(fault) => format!("{} {digest}", self.fault(fault, format!("fuel={fuel}"))),
            None => format!("{} fuel={fuel} {digest}", status(&outcome.response)),
        }
    }

    /// Compares `results` with the file of that name for this environment.
    fn expect(self, file: &str, results: &[String]) {
        let directory = corpus().join(self.environment.name());
        let path = directory.join(file);
        if !path.exists() && env::var_os("INSTAR_RECORD_FUEL").is_some() {
            fs::create_dir_all(directory).expect("a directory");
            fs::write(&path, results.join("\n") + "\n").expect("the results are written");
        }
        let recorded = read(&path);
        let pairs = recorded.lines().zip(results);
        let differences: Vec<_> = pairs
            .filter(|(recorded, now)| recorded != now)
            .map(|(recorded, now)| format!("recorded: {recorded}\n     now: {now}"))
            .collect();
        assert!(differences.is_empty(), "{}:\n{}", path.display(), differences.join("\n"));
        assert_eq!(recorded.lines().count(), results.len(), "lines in {}", path.display());
    }
}

/// The folder `tests` of the workspace.
fn tests_folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests")
}

fn corpus() -> PathBuf {
    tests_folder().join("releases/fuel")
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The compiled guests, unpacked.
struct Guests(TempDir);

impl Guests {
    /// Returns `None` if `xz` is not installed, unless this is CI.
    fn unpack() -> Option<Self> {
        if !test_support::has_program("xz") {
            return None;
        }
        let directory = scratch();
        let mut tar = Command::new("tar");
        tar.arg("-xJf").arg(corpus().join("guests.tar.xz")).arg("-C").arg(directory.path());
        assert!(tar.status().expect("tar runs").success(), "cannot unpack the guests");
        Some(Self(directory))
    }

    fn get(&self, name: &str) -> Vec<u8> {
        let path = self.0.path().join(format!("{name}.wasm"));
        fs::read(path).unwrap_or_else(|error| panic!("the guest {name}: {error}"))
    }

    /// A directory for compiled code, which environments with the same rules share.
    fn cache(&self) -> PathBuf {
        self.0.path().join("compiled")
    }
}

fn empty_state(machine: &Machine) -> State {
    let tables = with_host_tables(&machine.description().tables);
    State::open(Path::new(""), &in_memory(), &tables).expect("a state")
}

/// The smallest budget up to `limit` that does not run out.
fn least_fuel(limit: u64, mut runs_out: impl FnMut(u64) -> bool) -> u64 {
    let mut candidates = 0..limit;
    while !candidates.is_empty() {
        let middle = candidates.start.midpoint(candidates.end);
        if runs_out(middle) {
            candidates.start = middle + 1;
        } else {
            candidates.end = middle;
        }
    }
    candidates.start
}

/// Whether a query on a fresh instance needs more than `fuel`.
fn query_runs_out(machine: &Machine, state: &State, request: &[u8], fuel: u64) -> bool {
    match machine.reader().query_for_module(&state.view(), request, fuel, usize::MAX) {
        Ok(_) | Err(QueryError::Rejected(_)) => false,
        Err(QueryError::Failed(CallError::Fault(fault))) => fault.is_out_of_fuel(),
        Err(QueryError::Failed(CallError::Local(failure))) => panic!("{failure}"),
    }
}

fn status(response: &Result<Bytes, Rejection>) -> String {
    match response {
        Ok(_) => "ok".to_owned(),
        Err(rejection) => format!("rejected={}", rejection.code),
    }
}

fn short(digest: u128) -> String {
    format!("digest={:016x}", digest >> 64)
}

fn hash(body: &[u8]) -> String {
    format!("digest={:016x}", xxh3_64(body))
}

#[test]
fn corpus_covers_the_environment_of_the_newest_release() {
    let list = read(&tests_folder().join("releases/list.txt"));
    let name = list.lines().last().and_then(|release| release.split(' ').nth(1));
    assert!(RELEASED.iter().any(|it| name == Some(it.environment.name())), "{name:?}");
}
