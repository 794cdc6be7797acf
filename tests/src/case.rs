//! End-to-end cases: what they are given, and how they end.
//!
//! A case passes, fails, or is skipped with a reason; the reasons are listed at the end, and where the
//! environment variable `CI` is set a skip is a failure. `run` has them run, several at a time.

mod logs;
mod run;

use std::future::Future;
use std::io::Write;
use std::path::PathBuf;
use std::pin::Pin;

use anyhow::Result;

use crate::cluster::Program;

pub use run::run;

/// How a case that did not fail ended.
#[derive(Debug)]
pub enum Verdict {
    Passed,
    /// It cannot run here; why.
    Skipped(String),
}

/// What a case is given.
#[derive(Clone, Debug)]
pub struct Scene {
    /// The case's name.
    pub case: &'static str,
    /// The program under test: `INSTAR_TEST_SUBJECT` (`instar` or `etcd`), Instar by default. etcd is
    /// for testing the tests.
    pub subject: Program,
    /// An empty directory that is removed when the case has passed.
    pub directory: PathBuf,
    /// How many times longer than in CI to go on where longer means more: `INSTAR_CAMPAIGN`.
    pub campaign: u64,
    /// `INSTAR_SEED`, or random; printed on failure.
    pub seed: u64,
}

impl Scene {
    /// Prints a line with the case's name: other cases print theirs in between.
    pub fn note(&self, line: impl AsRef<str>) {
        say(&format!("    {}: {}", self.case, line.as_ref()));
    }

    /// Whether the program under test is Instar, for what is promised of Instar only.
    pub fn is_instar(&self) -> bool {
        self.subject == Program::Instar
    }
}

pub type CaseFuture = Pin<Box<dyn Future<Output = Result<Verdict>>>>;

/// When a case has its turn.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Turn {
    /// Before the others, as it takes long: nobody is to wait for it at the end.
    Early,
    /// Beside others.
    Any,
    /// When no other runs: it measures time, or leaves nothing of the machine to others.
    Alone,
}

/// One case.
#[derive(Clone, Copy)]
pub struct Case {
    pub name: &'static str,
    pub turn: Turn,
    pub run: fn(Scene) -> CaseFuture,
}

/// A table of cases from paths of async functions `fn(Scene) -> Result<Verdict>`. They run beside each other, but for
/// those with `: alone`; those with `: early` begin.
#[macro_export]
macro_rules! cases {
    (@turn) => { $crate::case::Turn::Any };
    (@turn early) => { $crate::case::Turn::Early };
    (@turn alone) => { $crate::case::Turn::Alone };
    ($($module:ident :: $case:ident $(: $turn:ident)?),* $(,)?) => {
        [$($crate::case::Case {
            name: concat!(stringify!($module), "::", stringify!($case)),
            turn: $crate::cases!(@turn $($turn)?),
            run: |scene| Box::pin($module::$case(scene)),
        }),*]
    };
}

/// Prints at once: a case that hangs must be seen by its name. A closed terminal is no failure.
fn say(text: &str) {
    let mut out = std::io::stderr().lock();
    drop(writeln!(out, "{text}").and_then(|()| out.flush()));
}
