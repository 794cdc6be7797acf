//! End-to-end test cases: their context, scheduling and results.
//!
//! A case passes, fails, or is skipped with a reason. Skip reasons are listed in the summary. If
//! the environment variable `CI` is set, a skip counts as a failure. `run` executes cases
//! concurrently.

mod logs;
mod run;
mod select;

use std::future::Future;
use std::io::Write;
use std::path::PathBuf;
use std::pin::Pin;

use anyhow::Result;

use crate::cluster::Program;

pub use run::run;

/// The result of a case that did not fail.
#[derive(Debug)]
pub enum Verdict {
    Passed,
    /// The case cannot run in this environment, for the given reason.
    Skipped(String),
}

/// The context that the runner passes to a case.
#[derive(Clone, Debug)]
pub struct TestContext {
    /// The case's name.
    pub case: &'static str,
    /// The server under test, from `INSTAR_TEST_SUBJECT` (`instar` or `etcd`). Defaults to Instar;
    /// running against etcd validates the tests themselves.
    pub subject: Program,
    /// An empty scratch directory. It is removed unless the case fails.
    pub directory: PathBuf,
    /// Multiplier for the length of randomised tests, from `INSTAR_CAMPAIGN`. CI uses 1.
    pub scale: u64,
    /// `INSTAR_SEED`, or random; printed on failure.
    pub seed: u64,
}

impl TestContext {
    /// Prints a line prefixed with the case's name, because concurrent cases interleave their
    /// output.
    pub fn note(&self, line: impl AsRef<str>) {
        print_line(&format!("    {}: {}", self.case, line.as_ref()));
    }

    /// Whether the server under test is Instar. Guards checks of Instar-only guarantees.
    pub fn is_instar(&self) -> bool {
        self.subject == Program::Instar
    }
}

pub type CaseFuture = Pin<Box<dyn Future<Output = Result<Verdict>>>>;

/// When a case is scheduled.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Schedule {
    /// Runs a compiler for a long time. These cases run before all others, which they would slow
    /// down until timeouts expire.
    Compiling,
    /// Starts before the others, so that a long case does not delay the end of the run.
    Early,
    /// Runs in parallel with other cases.
    Any,
    /// Runs exclusively, because it measures time or saturates the host.
    Alone,
}

/// The first tier of `cargo xtask test` that runs a case.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tier {
    /// The main path of an area. It is short, and is skipped if it lacks a tool.
    Main,
    Ci,
    /// Takes more than about eight seconds on a busy host. A release runs it on the test build and
    /// on the archive.
    Long,
    /// Takes minutes, or much CPU time. A release runs it only on the archive.
    Slow,
}

/// A test case.
#[derive(Clone, Copy)]
pub struct Case {
    pub name: &'static str,
    pub schedule: Schedule,
    pub tier: Tier,
    /// See [`on_hosts`].
    pub has_hosts: bool,
    pub run: fn(TestContext) -> CaseFuture,
}

/// Gives each case of a table a switch of its own, for `ClusterSpec::with_hosts` and `NetworkHost`.
/// Without root, iproute2 or nftables, the cases are skipped.
pub const fn on_hosts<const N: usize>(mut cases: [Case; N]) -> [Case; N] {
    let mut at = 0;
    while at < N {
        cases[at].has_hosts = true;
        at += 1;
    }
    cases
}

/// Builds a table of cases from paths of async functions `fn(TestContext) -> Result<Verdict>`.
/// Cases run in parallel. The marks `compiling`, `early` and `alone` select another [`Schedule`].
/// A last mark `main`, `long` or `slow` selects another [`Tier`], as in `module::case: alone slow`.
#[macro_export]
macro_rules! cases {
    (@schedule compiling $($rest:ident)?) => { $crate::case::Schedule::Compiling };
    (@schedule early $($rest:ident)?) => { $crate::case::Schedule::Early };
    (@schedule alone $($rest:ident)?) => { $crate::case::Schedule::Alone };
    (@schedule $(main)? $(long)? $(slow)?) => { $crate::case::Schedule::Any };
    (@tier main) => { $crate::case::Tier::Main };
    (@tier long) => { $crate::case::Tier::Long };
    (@tier slow) => { $crate::case::Tier::Slow };
    (@tier $schedule:ident $tier:ident) => { $crate::cases!(@tier $tier) };
    (@tier $($schedule:ident)?) => { $crate::case::Tier::Ci };
    ($($module:ident :: $case:ident $(: $($mark:ident)+)?),* $(,)?) => {
        [$($crate::case::Case {
            name: concat!(stringify!($module), "::", stringify!($case)),
            schedule: $crate::cases!(@schedule $($($mark)+)?),
            tier: $crate::cases!(@tier $($($mark)+)?),
            has_hosts: false,
            run: |ctx| Box::pin($module::$case(ctx)),
        }),*]
    };
}

/// Prints and flushes a line, so that the name of a hanging case is visible. Write errors, such as
/// a closed terminal, are ignored.
fn print_line(text: &str) {
    let mut out = std::io::stderr().lock();
    drop(writeln!(out, "{text}").and_then(|()| out.flush()));
}
