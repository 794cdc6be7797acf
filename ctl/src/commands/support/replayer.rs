//! Runs the `instar` binary to replay an archive, because only that binary has the WebAssembly engine.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use instar_archive::Target;
use instar_archive::job::{
    Compared, Exported, Job, Listed, Message, RevisionFilter, Task, Verified,
};
use instar_config::ArchiveUrl;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};

use crate::command_line::Invocation;
use crate::commands::support::child_process::{exit_text, server_program};
use crate::commands::support::interrupts::Interrupts;
use crate::commands::support::work_directory::WorkDirectory;
use crate::failure::{self, Failure};

/// Starts the name of a replay's work directory.
pub const PREFIX: &str = "instar-archive-";

/// An archive, with the flags that say how to read it.
pub struct Replayer {
    server: PathBuf,
    url: String,
    instance_credentials: bool,
    pub cluster: String,
    /// See `Job`.
    pub live_chain: Option<String>,
    identities: Vec<PathBuf>,
}

/// A backup that is deleted when this is dropped.
pub struct Export {
    pub exported: Exported,
    pub file: PathBuf,
    _directory: WorkDirectory,
}

/// Parses a URL, and warns if it may be mistyped.
pub fn archive_url(url: &str) -> Result<ArchiveUrl, Failure> {
    let url: ArchiveUrl = url.parse().map_err(|error| Failure::arguments(format!("{error}")))?;
    if let Some(doubt) = url.doubt() {
        err_line!("Warning: {doubt}");
    }
    Ok(url)
}

impl Replayer {
    pub fn new(invocation: &Invocation, url: &str) -> Result<Self, Failure> {
        Ok(Self {
            url: archive_url(url)?.to_string(),
            server: server_program(&invocation.text("server"))?,
            instance_credentials: invocation.flag("instance-credentials"),
            cluster: invocation.text("cluster"),
            live_chain: None,
            identities: invocation.list("identity").into_iter().map(PathBuf::from).collect(),
        })
    }

    /// Exports to a temporary directory in `parent`, and prints the warnings.
    pub async fn export(&self, target: Target, parent: &Path) -> Result<Export, Failure> {
        let directory = WorkDirectory::create(parent, PREFIX)?;
        let file = directory.path().join("backup");
        let task = Task::Export(target, file.clone());
        let Message::Exported(exported) = self.run(task, &directory).await? else {
            return Err(unusable(&self.server, "it did not export"));
        };
        for damaged in &exported.damaged {
            err_line!("Warning: {damaged}; other objects were used instead");
        }
        if exported.is_time_doubtful {
            let revision = exported.point.revision;
            err_line!(
                "Warning: the write after revision {revision} has an unreliable timestamp, and is \
                 left out; for an exact point, find its revision with `history --from-archive`, \
                 and pass it in --to-rev"
            );
        }
        Ok(Export { exported, file, _directory: directory })
    }

    pub async fn verify(&self, from: Option<Target>, to: Target) -> Result<Verified, Failure> {
        match self
            .run(Task::Verify { from, to }, &WorkDirectory::create(&std::env::temp_dir(), PREFIX)?)
            .await?
        {
            Message::Verified(verified) => Ok(verified),
            _ => Err(unusable(&self.server, "it did not verify")),
        }
    }

    pub async fn list(&self, filter: RevisionFilter) -> Result<Listed, Failure> {
        match self
            .run(
                Task::ListRevisions(filter),
                &WorkDirectory::create(&std::env::temp_dir(), PREFIX)?,
            )
            .await?
        {
            Message::Listed(listed) => Ok(listed),
            _ => Err(unusable(&self.server, "it did not list revisions")),
        }
    }

    /// Compares the state machine in a file with the one that was active since a time.
    pub async fn compare(&self, component: &Path, since_ms: u64) -> Result<Compared, Failure> {
        let task = Task::Compare { component: component.to_owned(), since_ms };
        match self.run(task, &WorkDirectory::create(&std::env::temp_dir(), PREFIX)?).await? {
            Message::Compared(compared) => Ok(compared),
            _ => Err(unusable(&self.server, "it did not compare")),
        }
    }

    async fn run(&self, task: Task, directory: &WorkDirectory) -> Result<Message, Failure> {
        let job = Job {
            url: self.url.clone(),
            instance_credentials: self.instance_credentials,
            cluster: self.cluster.clone(),
            live_chain: self.live_chain.clone(),
            identities: self.identities.clone(),
            work_directory: directory.path().to_owned(),
            task,
        };
        run(&self.server, &job).await
    }
}

fn unusable(program: &Path, reason: impl std::fmt::Display) -> Failure {
    Failure::error(format!("{} cannot replay the archive: {reason}", program.display()))
        .with_hint("set --server to an instar binary of the same release as instarctl")
}

/// Returns the job's result. The process has ended by then, so that its directory can be removed.
async fn run(program: &Path, job: &Job) -> Result<Message, Failure> {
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
            Message::Failed(reason) => return Err(Failure::relayed(reason)),
            result => return Ok(result),
        }
    }
    Err(unusable(program, exit_text(server.wait().await?)))
}
