//! `--from-archive`: runs a state machine on an archive's log entries, and compares its results
//! with those of the state machine that was active at the time.

use std::path::Path;

use instar_archive::format_time;
use instar_config::logging::one_line;
use prost::Message;
use proto::instar::v1::ShadowReport;

use super::conformance::Check;
use crate::command_line::Invocation;
use crate::commands::support::replayer::Replayer;
use crate::failure::Failure;
use crate::output::shadow;

/// The result of a comparison.
pub struct Compared {
    pub report: ShadowReport,
    /// The period that was compared, as text for the report, such as "since" and a time.
    pub period: String,
    /// The trial of its migration with the last requests, if it has one.
    pub migration: Option<Check>,
}

/// Rejects flags that would have no effect.
pub fn check_flags(invocation: &Invocation) -> Result<(), Failure> {
    if invocation.is_given("since") && !invocation.is_given("from-archive") {
        return Err(Failure::arguments("--since needs --from-archive"));
    }
    Ok(())
}

/// `None` without `--from-archive`.
pub async fn compare(invocation: &Invocation, file: &str) -> Result<Option<Compared>, Failure> {
    if !invocation.is_given("from-archive") {
        return Ok(None);
    }
    let replayer = Replayer::new(invocation, &invocation.text("from-archive"))?;
    let since_ms = instar_archive::clock::now_ms()
        .saturating_sub(invocation.duration("since").as_millis() as u64);
    let compared = replayer.compare(Path::new(file), since_ms).await?;
    let report = ShadowReport::decode(&compared.report[..])
        .map_err(|error| Failure::error(format!("cannot read the comparison's result: {error}")))?;
    let period = match compared.late_start_ms {
        Some(start_ms) => {
            format!("only since {}, where the archive begins or resumes", format_time(start_ms))
        }
        None => format!("since {}", format_time(since_ms)),
    };
    let migration = compared.migration.map(|result| Check {
        name: "archive-migration".to_owned(),
        passed: result.is_ok(),
        detail: one_line(&result.unwrap_or_else(|reason| reason)),
    });
    Ok(Some(Compared { report, period, migration }))
}

impl Compared {
    /// It passes only if something was compared, and nothing differs.
    pub fn check(&self) -> Check {
        let Self { report, period, .. } = self;
        let detail = match (report.aborted.as_str(), report.entries) {
            ("", 0) => format!("nothing was compared: the archive has no request {period}"),
            ("", _) => format!("{period}\n{}", shadow::text(report)),
            (reason, _) => format!("it was aborted: {reason}\n{}", shadow::text(report)),
        };
        let passed = report.aborted.is_empty() && report.entries > 0 && shadow::is_equal(report);
        Check { name: "archive".to_owned(), passed, detail }
    }
}
