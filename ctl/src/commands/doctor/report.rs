//! Prints the findings: problems, then the checks that did not run, then those that passed.
//!
//! Scripts rely on the `ok` and `MEND` prefixes, the summary line and the exit code.

use instar_config::logging::one_line;
use instar_doctor::Finding;

use crate::failure::{self, Failure};
use crate::output::line;

/// A problem whose advice is not a fixed text.
#[derive(Debug)]
pub struct Problem {
    pub summary: String,
    pub advice: String,
}

/// The parts are in the order in which their problems are printed: the likeliest cause first.
#[derive(Debug, Default)]
pub struct Report {
    pub endpoints: Vec<Problem>,
    pub cluster: Vec<Finding>,
    /// The findings about the host that runs `doctor`. They come last, because that host need not run a
    /// member, so they explain none of the cluster's problems.
    pub host: Vec<Finding>,
}

impl Report {
    /// Fails if there is a problem.
    pub fn print(self) -> Result<(), Failure> {
        let cluster = instar_doctor::ranked(self.cluster, !self.endpoints.is_empty());
        let mut problems = self.endpoints;
        let mut skipped = Vec::new();
        let mut passed = Vec::new();
        for finding in cluster.into_iter().chain(self.host) {
            match finding {
                Finding::Problem(summary, advice) => {
                    problems.push(Problem { summary, advice: advice.to_owned() });
                }
                Finding::NotChecked(summary) | Finding::Failed(summary) => skipped.push(summary),
                Finding::Ok(summary) => passed.push(summary),
            }
        }
        for Problem { summary, advice } in &problems {
            line(format!("MEND  {}\n      {}", one_line(summary), one_line(advice)))?;
        }
        skipped.iter().try_for_each(|summary| line(format!("skip  {}", one_line(summary))))?;
        passed.iter().try_for_each(|summary| line(format!("ok    {}", one_line(summary))))?;
        if problems.is_empty() {
            return line(if skipped.is_empty() {
                "nothing to mend"
            } else {
                "nothing to mend in what was checked"
            });
        }
        line(format!("{} to mend", problems.len()))?;
        Err(Failure::silent(failure::ERROR))
    }
}
