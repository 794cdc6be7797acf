//! Runs the conformance checks of `machine test` in the `instar` binary, which has the engine, and
//! prints their results.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;

use crate::failure::Failure;
use crate::output::{Format, Object, array, line};

/// The `instar` flag that runs the checks.
const TEST_FLAG: &str = "--test-machine";
/// Fuel limits every call, but not the number of steps that `rebuild` or `check` asks for.
const CHECK_TIMEOUT: Duration = Duration::from_secs(300);
const SERVER_HINT: &str = "give the instar binary of this release with --server";

/// The result of one check.
pub struct Check {
    name: String,
    passed: bool,
    detail: String,
}

impl Check {
    fn parse(line: &str) -> Option<Self> {
        let result: Value = serde_json::from_str(line).ok()?;
        let text = |name: &str| result[name].as_str().map(str::to_owned);
        let passed = result["passed"].as_bool()?;
        Some(Check { name: text("name")?, passed, detail: text("detail")? })
    }

    fn text(&self) -> String {
        let verdict = if self.passed { "ok" } else { "FAILED" };
        format!("{verdict:<7}{:<20}{}", self.name, self.detail.replace('\n', "\n         "))
    }
}

pub fn json(passed: bool, checks: &[Check]) -> String {
    let check = |it: &Check| {
        let named = Object::new().quoted("name", &it.name);
        named.raw("passed", it.passed).quoted("detail", &it.detail).end()
    };
    let checks = array(checks.iter().map(check).collect());
    Object::new().raw("passed", passed).raw("checks", checks).end()
}

/// Checks the component in `file`, and fails if a check does. The results are added to `checks`,
/// and printed as they arrive unless the format is JSON.
pub async fn run(
    program: &Path,
    file: &str,
    prefixes: &[String],
    format: Format,
    checks: &mut Vec<Check>,
) -> Result<(), Failure> {
    let unusable = |reason: String| {
        Failure::error(format!("{} cannot run the checks: {reason}", program.display()))
            .with_hint(SERVER_HINT)
    };
    let mut command = Command::new(program);
    command.arg(format!("{TEST_FLAG}={file}")).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut server = command.kill_on_drop(true).spawn().map_err(|it| unusable(it.to_string()))?;
    let (Some(mut input), Some(output)) = (server.stdin.take(), server.stdout.take()) else {
        return Err(unusable("it has no pipes".to_owned()));
    };
    let options = serde_json::json!({ "prefixes": prefixes });
    // If it has exited already, its status says more than the broken pipe.
    drop(input.write_all(options.to_string().as_bytes()).await);
    drop(input);
    let mut results = BufReader::new(output).lines();
    let timed_out = |_| {
        Failure::error(format!("a check did not end within {} s", CHECK_TIMEOUT.as_secs()))
            .with_hint("`rebuild` and `check` must reach `done`")
    };
    while let Some(result) =
        tokio::time::timeout(CHECK_TIMEOUT, results.next_line()).await.map_err(timed_out)??
    {
        let check =
            Check::parse(&result).ok_or_else(|| unusable(format!("it printed {result:?}")))?;
        if format != Format::Json {
            line(check.text())?;
        }
        checks.push(check);
    }
    let status = server.wait().await?;
    if !status.success() || checks.is_empty() {
        return Err(unusable(format!("it ended with {status}")));
    }
    match checks.iter().filter(|check| !check.passed).count() {
        0 if format == Format::Json => Ok(()),
        0 => line(format!("All {} checks passed.", checks.len())),
        failed => Err(Failure::error(format!("{failed} of {} checks failed", checks.len()))),
    }
}
