//! The table of the release's results.
//!
//! Invariant: it names every skipped check, and the commit of each result and of the binaries.

use std::collections::BTreeMap;

use super::journal::{Outcome, Status};
use crate::dist::VERSION;

pub struct Table {
    text: String,
    counts: BTreeMap<Status, usize>,
}

impl Table {
    pub fn new(commit: &str) -> Self {
        let text = format!(
            "The release checks of Instar {VERSION}, commit {commit}.\n\
             A step that ran on another commit had the same inputs there.\n\n"
        );
        Self { text, counts: BTreeMap::new() }
    }

    /// `outcome` is the run with the current inputs.
    pub fn add(&mut self, step: &str, status: Status, outcome: Option<&Outcome>) {
        *self.counts.entry(status).or_default() += 1;
        let Some(Outcome { seconds, commit, reasons, .. }) = outcome else {
            self.text += &format!("  {step:<20}{}\n", status.text());
            return;
        };
        self.text += &format!("  {step:<20}{:<12}{seconds:>6} s  on {commit}", status.text());
        if status == Status::NotChecked {
            self.text += &format!("; {} skipped, none failed", reasons.len());
        }
        self.text += "\n";
        for reason in reasons {
            self.text += &format!("      {reason}\n");
        }
    }

    /// Follows the row of an archive. `version` is the output of its `instar --version`.
    pub fn add_binaries(&mut self, version: &str) -> Result<(), String> {
        let commit = version.lines().find_map(|line| line.strip_prefix("Git SHA: "));
        let commit = commit.ok_or("the archive's VERSION names no commit")?;
        self.text +=
            &format!("      its binaries were built on {commit}, and report that commit\n");
        Ok(())
    }

    pub fn finish(self) -> String {
        let counts = self.counts.iter().map(|(status, count)| format!("{count} {}", status.text()));
        format!("{}\n{}\n", self.text, Vec::from_iter(counts).join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_has_reasons_and_earlier_commits() {
        let mut table = Table::new("c3");
        table.add("dist", Status::Passed, Outcome::parse("dist\tk\tc3\tpassed\t9").as_ref());
        table.add_binaries("etcd Version: 3\nGit SHA: c1\n").unwrap();
        let skipped = Outcome::parse("go\tk\tc2\tnot checked\t0\tno Go");
        table.add("go", Status::NotChecked, skipped.as_ref());
        table.add("unit", Status::Outdated, None);
        let text = Vec::from_iter(table.finish().split_whitespace()).join(" ");
        let expected = "dist passed 9 s on c3 its binaries were built on c1, and report that commit \
            go not checked 0 s on c2; 1 skipped, none failed no Go unit outdated \
            1 passed, 1 not checked, 1 outdated";
        assert!(text.ends_with(expected), "{text}");
    }
}
