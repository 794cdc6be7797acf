//! Prints the result of a rehearsal, with the prefixes of `doctor`.

use std::time::Duration;

use instar_config::logging::one_line;
use instar_doctor::Finding;
use serde_json::json;

use crate::failure::{self, Failure};
use crate::go;
use crate::output::line;

/// What no rehearsal shows.
const OUT_OF_SCOPE: [&str; 6] = [
    "reads, watches, logins, lease renewals and the responses to writes, which are not in etcd's WAL",
    "changes of users, roles and leases, except where they decide a replayed write",
    "latency and memory under your clients' load",
    "binding the ports, the permission to move etcd's files, and Instar's connections to its peers",
    "the user, limits and sandbox of etcd's service or container, if they differ from this shell's",
    "the other members' flags and hosts: rehearse on each member's host",
];

#[derive(Default)]
pub struct Report {
    pub findings: Vec<Finding>,
    /// What a start would log, such as each flag that behaves differently.
    pub warnings: Vec<String>,
    pub requests: u64,
    pub needs: Option<Needs>,
}

pub struct Needs {
    pub pause: Duration,
    pub disk_bytes: u64,
    pub memory_bytes: Option<u64>,
}

impl Report {
    /// Fails unless all checks have run and passed.
    pub fn print(&self, as_json: bool) -> Result<(), Failure> {
        let checks = Vec::from_iter(self.findings.iter().map(|finding| match finding {
            Finding::Ok(summary) => ("passed", "ok  ", summary, ""),
            Finding::Problem(summary, advice) => ("failed", "MEND", summary, *advice),
            Finding::NotChecked(summary) | Finding::Failed(summary) => {
                ("incomplete", "skip", summary, "")
            }
        }));
        let has = |result: &&str| checks.iter().any(|check| check.0 == *result);
        let verdict = ["failed", "incomplete"].into_iter().find(has).unwrap_or("passed");
        if as_json {
            let checks = checks.iter().map(|(result, _, summary, advice)| {
                json!({"result": result, "summary": summary, "advice": advice})
            });
            let needs = self.needs.as_ref();
            let report = json!({
                "verdict": verdict,
                "checks": Vec::from_iter(checks),
                "warnings": self.warnings,
                "replayed_requests": self.requests,
                "pause_seconds": needs.map(|it| it.pause.as_secs()),
                "disk_bytes": needs.map(|it| it.disk_bytes),
                "memory_bytes": needs.and_then(|it| it.memory_bytes),
                "not_checked": OUT_OF_SCOPE,
            });
            line(report.to_string())?;
        } else {
            for (_, prefix, summary, advice) in checks {
                line(format!("{prefix}  {}\n      {advice}", one_line(summary)).trim_end())?;
            }
            self.print_summary(verdict)?;
        }
        if verdict == "passed" { Ok(()) } else { Err(Failure::silent(failure::ERROR)) }
    }

    fn print_summary(&self, verdict: &str) -> Result<(), Failure> {
        self.warnings.iter().try_for_each(|it| line(format!("note  {}", one_line(it))))?;
        line(format!("\nNot checked:\n- {}\n", OUT_OF_SCOPE.join("\n- ")))?;
        if let Some(Needs { pause, disk_bytes, memory_bytes }) = self.needs {
            line(format!(
                "Write pause: about {}, plus the time to stop etcd",
                go::duration(pause)
            ))?;
            line(format!("Free disk space needed: {}", go::size(disk_bytes)))?;
            let memory = memory_bytes.map_or_else(|| "unknown".to_owned(), go::size);
            line(format!("Memory needed without clients: {memory}"))?;
        }
        line(format!("Verdict: {verdict}"))
    }
}
