//! Drives a running `instarctl migrate`.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tests::ctl::Ctl;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout};

/// The timeout for the next expected line of output.
const LINE_TIMEOUT: Duration = Duration::from_secs(60);

pub struct Migration {
    pub child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Migration {
    pub fn start(command: &Ctl) -> Result<Self> {
        let mut child = command.spawn(&[""; 0])?;
        let lines = BufReader::new(child.stdout.take().context("standard output")?).lines();
        Ok(Self { child, lines })
    }

    pub async fn expect_line(&mut self, expected: &str) -> Result<()> {
        let reading = async {
            while let Some(line) = self.lines.next_line().await? {
                if line.contains(expected) {
                    return Ok(());
                }
            }
            let mut error = String::new();
            self.child.stderr.take().context("standard error")?.read_to_string(&mut error).await?;
            bail!("migrate exited before it printed {expected:?}: {error}")
        };
        let found = tokio::time::timeout(LINE_TIMEOUT, reading).await;
        found.with_context(|| format!("migrate never printed {expected:?}"))?
    }

    pub fn interrupt(&self) -> Result<()> {
        let id = i32::try_from(self.child.id().context("migrate has exited")?)?;
        kill(Pid::from_raw(id), Signal::SIGINT).context("interrupt migrate")
    }

    /// Makes the last step, once the clients have stopped.
    pub async fn finish(mut self) -> Result<()> {
        self.interrupt()?;
        self.expect_line("The last write was").await?;
        self.expect_line("Switch the clients over ").await?;
        let ended = self.child.wait_with_output().await?;
        ensure!(ended.status.success(), "{ended:?}");
        Ok(())
    }
}
