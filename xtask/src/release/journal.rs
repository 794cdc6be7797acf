//! The results of the release's steps: a file with one line for each run, and tabs between fields.
//!
//! Invariants: a step has passed only if its newest run with the current key has neither failed nor
//! skipped anything. The file is replaced as a whole, so a stopped run leaves no partial line.

use std::fs;
use std::path::PathBuf;

use crate::setup::{at, if_exists};

/// A step that skipped something is repeated if it is this short, as its tool may now be installed.
const RETRIED_SECONDS_MAX: u64 = 60;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Status {
    Passed,
    Failed,
    /// Nothing has failed, but some or all of the step was skipped.
    NotChecked,
    NotRun,
    /// It has run only with other inputs.
    Outdated,
}

impl Status {
    pub fn text(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Failed => "FAILED",
            Self::NotChecked => "not checked",
            Self::NotRun => "not run",
            Self::Outdated => "outdated",
        }
    }
}

/// The status of a run, and the reasons for it.
pub fn judge(result: Result<(), String>, skipped: Vec<String>) -> (Status, Vec<String>) {
    match result {
        Err(error) => (Status::Failed, vec![error]),
        Ok(()) if skipped.is_empty() => (Status::Passed, skipped),
        Ok(()) => (Status::NotChecked, skipped),
    }
}

/// One run of a step.
#[derive(Debug, PartialEq)]
pub struct Outcome {
    pub step: String,
    pub key: String,
    pub commit: String,
    pub status: Status,
    pub seconds: u64,
    pub reasons: Vec<String>,
}

impl Outcome {
    pub fn parse(line: &str) -> Option<Self> {
        let fields: Vec<&str> = line.split('\t').collect();
        let [step, key, commit, status, seconds, ref reasons @ ..] = fields[..] else {
            return None;
        };
        let recorded = [Status::Passed, Status::Failed, Status::NotChecked];
        Some(Self {
            step: step.to_owned(),
            key: key.to_owned(),
            commit: commit.to_owned(),
            status: recorded.into_iter().find(|it| it.text() == status)?,
            seconds: seconds.parse().ok()?,
            reasons: reasons.iter().map(ToString::to_string).collect(),
        })
    }

    fn line(&self) -> String {
        let Self { step, key, commit, status, seconds, reasons } = self;
        let mut line = format!("{step}\t{key}\t{commit}\t{}\t{seconds}", status.text());
        for reason in reasons {
            line += &format!("\t{}", reason.replace(['\t', '\n'], " "));
        }
        line + "\n"
    }
}

pub struct Journal {
    path: PathBuf,
    outcomes: Vec<Outcome>,
}

impl Journal {
    pub fn open(path: PathBuf) -> Result<Self, String> {
        let mut outcomes = Vec::new();
        for line in if_exists(&path, fs::read_to_string(&path))?.unwrap_or_default().lines() {
            match Outcome::parse(line) {
                Some(outcome) => outcomes.push(outcome),
                None => {
                    return Err(format!("{}: delete the invalid line {line:?}", path.display()));
                }
            }
        }
        Ok(Self { path, outcomes })
    }

    /// Keeps the results that another run has added meanwhile.
    pub fn append(&mut self, outcome: Outcome) -> Result<(), String> {
        let lock_path = self.path.with_extension("lock");
        let lock = fs::File::create(&lock_path).map_err(at(&lock_path))?;
        lock.lock().map_err(at(&lock_path))?;
        *self = Self::open(self.path.clone())?;
        self.outcomes.push(outcome);
        let text: String = self.outcomes.iter().map(Outcome::line).collect();
        let new = self.path.with_extension("new");
        fs::write(&new, text).map_err(at(&new))?;
        fs::rename(&new, &self.path).map_err(at(&self.path))
    }

    /// The newest run with this key.
    pub fn find(&self, step: &str, key: &str) -> Option<&Outcome> {
        self.outcomes.iter().rfind(|it| it.step == step && it.key == key)
    }

    pub fn status(&self, step: &str, key: &str) -> Status {
        match self.find(step, key) {
            Some(outcome) => outcome.status,
            None if self.outcomes.iter().any(|it| it.step == step) => Status::Outdated,
            None => Status::NotRun,
        }
    }

    /// Whether the step runs without being named.
    pub fn is_due(&self, step: &str, key: &str) -> bool {
        match self.find(step, key) {
            Some(last) if last.status == Status::NotChecked => last.seconds <= RETRIED_SECONDS_MAX,
            Some(last) => last.status != Status::Passed,
            None => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_run_with_the_key_decides() {
        let lines = [
            "flaky\tnow\tc\tpassed\t1",
            "flaky\tnow\tc\tFAILED\t1",
            "reverted\tnow\tc\tpassed\t1",
            "reverted\tother\tc\tFAILED\t1",
            "changed\tother\tc\tpassed\t1",
            "short\tnow\tc\tnot checked\t1\tno Go",
            "long\tnow\tc\tnot checked\t900\tno IPv6",
        ];
        let outcomes = lines.map(|line| Outcome::parse(line).unwrap()).into();
        let journal = Journal { path: PathBuf::new(), outcomes };
        for (step, status, is_due) in [
            ("flaky", Status::Failed, true),
            ("reverted", Status::Passed, false),
            ("changed", Status::Outdated, true),
            ("short", Status::NotChecked, true),
            ("long", Status::NotChecked, false),
            ("new", Status::NotRun, true),
        ] {
            assert_eq!(journal.status(step, "now"), status, "{step}");
            assert_eq!(journal.is_due(step, "now"), is_due, "{step}");
        }
    }

    #[test]
    fn skip_is_never_a_pass_and_never_hides_a_failure() {
        assert_eq!(judge(Ok(()), Vec::new()).0, Status::Passed);
        assert_eq!(judge(Ok(()), vec!["no Go".into()]).0, Status::NotChecked);
        assert_eq!(judge(Err("exit 1".into()), vec!["no Go".into()]).0, Status::Failed);
    }

    #[test]
    fn reason_stays_in_its_field() {
        let mut outcome = Outcome::parse("go\tk\tc\tFAILED\t1").unwrap();
        outcome.reasons.push("a\nb\tc".into());
        assert_eq!(Outcome::parse(outcome.line().trim_end()).unwrap().reasons, ["a b c"]);
        assert_eq!(Outcome::parse("go\tk\tc\tpass"), None);
    }

    #[test]
    fn run_keeps_the_failure_that_another_has_recorded() {
        let directory = std::env::temp_dir().join(format!("instar-journal-{}", std::process::id()));
        crate::setup::empty_directory(&directory).unwrap();
        let open = || Journal::open(directory.join("results")).unwrap();
        let [mut first, mut second] = [open(), open()];
        first.append(Outcome::parse("go\tk\tc\tFAILED\t1").unwrap()).unwrap();
        second.append(Outcome::parse("s3\tk\tc\tpassed\t1").unwrap()).unwrap();
        assert_eq!(["go", "s3"].map(|it| open().status(it, "k")), [Status::Failed, Status::Passed]);
        fs::remove_dir_all(&directory).unwrap();
    }
}
