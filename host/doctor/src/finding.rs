//! The result of one check, and the order in which results are shown.
//!
//! A check that did not run is never reported as `Ok`. If it should have been able to run, and no other
//! finding explains why it did not, that is reported as a problem.

use std::fmt::Display;

/// The error of a check's request.
pub trait CheckError: Display {
    /// Whether a healthy cluster returns it: the caller lacks a role, or the server a feature.
    fn is_expected(&self) -> bool;
}

/// A member reports the error of another member only as text.
impl CheckError for &str {
    fn is_expected(&self) -> bool {
        EXPECTED_ERRORS.iter().any(|expected| self.contains(expected))
    }
}

const EXPECTED_ERRORS: [&str; 4] =
    ["permission denied", "user name is empty", "user name not found", "code = Unimplemented"];

#[derive(Debug, PartialEq, Eq)]
pub enum Finding {
    Ok(String),
    /// The problem, and how to fix it.
    Problem(String, &'static str),
    /// A check that cannot run here. There is nothing to fix.
    NotChecked(String),
    /// A check whose request failed. [`ranked`] turns it into one of the others.
    Failed(String),
}

impl Finding {
    pub fn is_problem(&self) -> bool {
        matches!(self, Finding::Problem(..))
    }

    /// The prefix and the summary, as in the output of `instarctl doctor`.
    #[cfg(test)]
    pub(crate) fn line(&self) -> String {
        match self {
            Finding::Ok(summary) => format!("ok {summary}"),
            Finding::Problem(summary, _) => format!("MEND {summary}"),
            Finding::NotChecked(summary) | Finding::Failed(summary) => format!("skip {summary}"),
        }
    }
}

/// Reports a check that does not apply, or whose failure another finding explains.
pub fn not_checked(subject: &str, why: impl Display) -> Finding {
    Finding::NotChecked(format!("{subject}: not checked ({why})"))
}

/// Reports a check whose request returned an error.
pub fn failed(subject: &str, error: impl CheckError) -> Finding {
    if error.is_expected() {
        not_checked(subject, error)
    } else {
        Finding::Failed(format!("{subject}: not checked ({error})"))
    }
}

/// Puts problems first and passed checks last, and otherwise keeps the order. `is_explained` says
/// that the caller reports a problem of the cluster itself.
pub fn ranked(found: Vec<Finding>, is_explained: bool) -> Vec<Finding> {
    let mut is_explained = is_explained || found.iter().any(Finding::is_problem);
    let mut ranked = Vec::new();
    for finding in found {
        ranked.push(match finding {
            Finding::Failed(summary) if is_explained => Finding::NotChecked(summary),
            Finding::Failed(summary) => {
                is_explained = true;
                let advice = "the member should have answered: run the checks again, and if the \
                    problem persists, see its log";
                Finding::Problem(summary, advice)
            }
            finding => finding,
        });
    }
    ranked.sort_by_key(|finding| match finding {
        Finding::Problem(..) => 0,
        Finding::NotChecked(_) | Finding::Failed(_) => 1,
        Finding::Ok(_) => 2,
    });
    ranked
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_check_is_a_problem_unless_another_explains_it() {
        let lines = |more: Option<Finding>| {
            let mut found = vec![Finding::Ok("a".to_owned()), failed("b", "permission denied")];
            found.extend([failed("c", "timeout"), failed("d", "timeout")].into_iter().chain(more));
            let start = |it: &Finding| it.line().split(':').next().map(str::to_owned);
            Vec::from_iter(ranked(found, false).iter().filter_map(start))
        };
        assert_eq!(lines(None), ["MEND c", "skip b", "skip d", "ok a"]);
        let problem = Finding::Problem("e".to_owned(), "");
        assert_eq!(lines(Some(problem)), ["MEND e", "skip b", "skip c", "skip d", "ok a"]);
    }
}
