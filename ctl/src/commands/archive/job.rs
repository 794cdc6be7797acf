//! Runs an export or a verification in the `instar` binary, which has the engine.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use instar_archive::job::{Job, Message};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};

use crate::commands::support::child_process::exit_text;
use crate::commands::support::interrupts::Interrupts;
use crate::failure::{self, Failure};
use crate::go;

/// A work directory. It holds decrypted data, so only its owner may read it.
pub fn directory_in(parent: &Path) -> Result<TempDir, Failure> {
    let mut builder = tempfile::Builder::new();
    builder.prefix("instar-archive-").permissions(Permissions::from_mode(0o700));
    // Its own error would name a directory that the user has not chosen.
    parent.metadata().and_then(|_| builder.tempdir_in(parent)).map_err(|error| {
        let why = go::io_error(&error);
        Failure::error(format!("cannot create a directory in {}: {why}", parent.display()))
    })
}

pub fn unusable(program: &Path, reason: impl std::fmt::Display) -> Failure {
    Failure::error(format!("{} cannot replay the archive: {reason}", program.display()))
        .with_hint("give the instar binary of this release with --server")
}

/// Returns the job's result. The process has ended by then, so that its directory can be removed.
pub async fn run(program: &Path, job: &Job) -> Result<Message, Failure> {
    let mut interrupts = Interrupts::install()?;
    let mut command = Command::new(program);
    command.arg("--replay-archive").stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut server =
        command.kill_on_drop(true).spawn().map_err(|error| unusable(program, error))?;
    let result = tokio::select! {
        biased;
        () = interrupts.next() => Err(Failure::new(failure::INTERRUPTED, "interrupted")),
        result = exchange(program, &mut server, job) => result,
    };
    if server.try_wait()?.is_none() {
        server.kill().await?;
    }
    result
}

async fn exchange(program: &Path, server: &mut Child, job: &Job) -> Result<Message, Failure> {
    let (Some(mut input), Some(output)) = (server.stdin.take(), server.stdout.take()) else {
        return Err(unusable(program, "it has no pipes"));
    };
    let job = serde_json::to_vec(job).map_err(|error| Failure::arguments(error.to_string()))?;
    // If it has exited already, its status says more than the broken pipe.
    drop(input.write_all(&job).await);
    drop(input);
    let style = ProgressStyle::with_template("{bytes}/{total_bytes} {wide_bar} {eta}");
    let bar = ProgressBar::no_length().with_style(style.expect("the template is valid"));
    let bar = bar.with_finish(ProgressFinish::AndClear);
    let mut lines = BufReader::new(output).lines();
    while let Some(line) = lines.next_line().await? {
        match serde_json::from_str(&line).map_err(|error| unusable(program, error))? {
            Message::Progress { done, total } => {
                bar.set_length(total);
                bar.set_position(done);
            }
            Message::Failed(reason) => return Err(Failure::error(reason)),
            result => return Ok(result),
        }
    }
    Err(unusable(program, exit_text(server.wait().await?)))
}
