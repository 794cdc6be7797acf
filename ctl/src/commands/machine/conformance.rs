//! Runs the checks of `machine test` in the `instar` binary, which has the WebAssembly engine, and
//! prints their results.

use std::path::Path;
use std::process::Stdio;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};

use crate::command_line::Invocation;
use crate::commands::snapshot::restore;
use crate::commands::support::interrupts::Interrupts;
use crate::commands::support::work_directory::WorkDirectory;
use crate::failure::{self, Failure};
use crate::output::{Format, Object, array, line};

/// The `instar` flag that runs the checks.
const TEST_FLAG: &str = "--test-machine";
const SERVER_HINT: &str = "set --server to an instar binary of the same release as instarctl";

/// The result of one check.
pub struct Check {
    pub name: String,
    pub passed: bool,
    pub detail: String,
}

impl Check {
    fn parse(result: &Value) -> Option<Self> {
        let text = |name: &str| result[name].as_str().map(str::to_owned);
        let passed = result["passed"].as_bool()?;
        Some(Check { name: text("name")?, passed, detail: text("detail")? })
    }

    pub fn text(&self) -> String {
        let verdict = if self.passed { "ok" } else { "FAILED" };
        format!("{verdict:<7}{:<20}{}", self.name, self.detail.replace('\n', "\n         "))
    }
}

pub fn json(passed: bool, checks: &[Check]) -> Object {
    let check = |it: &Check| {
        let named = Object::new().quoted("name", &it.name);
        named.raw("passed", it.passed).quoted("detail", &it.detail).end()
    };
    let checks = array(checks.iter().map(check).collect());
    Object::new().raw("passed", passed).raw("checks", checks)
}

/// Checks the component in `file`, also on the data of `--from-backup`. The results are added to
/// `checks`, and printed as they arrive unless the format is JSON. A failed check is no error.
pub async fn run(
    program: &Path,
    file: &str,
    invocation: &Invocation,
    format: Format,
    checks: &mut Vec<Check>,
) -> Result<(), Failure> {
    // From here on, a signal must not leave the restored data behind.
    let mut interrupts = Interrupts::install()?;
    let has_backup = invocation.is_given("from-backup");
    let directory = if has_backup {
        Some(WorkDirectory::create(&std::env::temp_dir(), "instar-machine-")?)
    } else {
        None
    };
    let data_dir = directory.as_ref().map(|it| it.path().join("data"));
    if let Some(data_dir) = &data_dir {
        restore::for_inspection(invocation, "from-backup", data_dir)?;
    }
    let options =
        serde_json::json!({ "prefixes": invocation.list("prefix"), "data_dir": data_dir });
    let mut command = Command::new(program);
    command.arg(format!("{TEST_FLAG}={file}")).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut server = command.kill_on_drop(true).spawn().map_err(|it| unusable(program, it))?;
    let result = tokio::select! {
        biased;
        () = interrupts.next() => Err(Failure::new(failure::INTERRUPTED, "interrupted")),
        result = exchange(program, &mut server, &options, format, checks) => result,
    };
    if server.try_wait()?.is_none() {
        server.kill().await?;
    }
    result?;
    if has_backup && checks.iter().all(|check| check.name != "data") {
        return Err(unusable(program, "it does not know --from-backup"));
    }
    Ok(())
}

/// Fails if a check has.
pub fn verdict(checks: &[Check]) -> Result<(), Failure> {
    match checks.iter().filter(|check| !check.passed).count() {
        0 => Ok(()),
        failed => Err(Failure::error(format!("{failed} of {} checks failed", checks.len()))),
    }
}

fn unusable(program: &Path, reason: impl std::fmt::Display) -> Failure {
    Failure::error(format!("{} cannot run the checks: {reason}", program.display()))
        .with_hint(SERVER_HINT)
}

async fn exchange(
    program: &Path,
    server: &mut Child,
    options: &Value,
    format: Format,
    checks: &mut Vec<Check>,
) -> Result<(), Failure> {
    let (Some(mut input), Some(output)) = (server.stdin.take(), server.stdout.take()) else {
        return Err(unusable(program, "it has no pipes"));
    };
    // If it has exited already, its status says more than the broken pipe.
    drop(input.write_all(options.to_string().as_bytes()).await);
    drop(input);
    let mut lines = BufReader::new(output).lines();
    let mut bar = None;
    while let Some(text) = lines.next_line().await? {
        let unknown = || unusable(program, format!("it printed {text:?}"));
        let message: Value = serde_json::from_str(&text).map_err(|_| unknown())?;
        if let Some(phase) = message["phase"].as_str() {
            let bar = bar.get_or_insert_with(|| progress_bar(phase));
            bar.set_length(message["total"].as_u64().unwrap_or(0));
            bar.set_position(message["done"].as_u64().unwrap_or(0));
            continue;
        }
        bar = None;
        let check = Check::parse(&message).ok_or_else(unknown)?;
        if format != Format::Json {
            line(check.text())?;
        }
        checks.push(check);
    }
    let status = server.wait().await?;
    if !status.success() || checks.is_empty() {
        return Err(unusable(program, format!("it ended with {status}")));
    }
    Ok(())
}

/// It is drawn only on a terminal, and cleared when it is dropped.
fn progress_bar(phase: &str) -> ProgressBar {
    let style =
        ProgressStyle::with_template("       {msg:20}{human_pos} rows {wide_bar} {elapsed}");
    let bar = ProgressBar::no_length().with_style(style.expect("the template is valid"));
    bar.with_message(phase.to_owned()).with_finish(ProgressFinish::AndClear)
}
