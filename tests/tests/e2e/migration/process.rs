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

    /// Waits for the exit, which must have this status and this text on stderr.
    pub async fn must_fail(self, code: i32, text: &str) -> Result<()> {
        let ended = tokio::time::timeout(LINE_TIMEOUT, self.child.wait_with_output()).await;
        let ended = ended.context("migrate keeps running")??;
        let has_text = String::from_utf8_lossy(&ended.stderr).contains(text);
        ensure!(ended.status.code() == Some(code) && has_text, "{ended:?}");
        Ok(())
    }

    /// Waits for a line on stderr.
    pub async fn expect_log(&mut self, expected: &str) -> Result<()> {
        let log = self.child.stderr.as_mut().context("standard error")?;
        // A larger buffer would swallow the next lines.
        let mut lines = BufReader::with_capacity(1, log).lines();
        let reading = async {
            while !lines.next_line().await?.context("migrate has exited")?.contains(expected) {}
            Ok(())
        };
        let found = tokio::time::timeout(LINE_TIMEOUT, reading).await;
        found.with_context(|| format!("migrate never logged {expected:?}"))?
    }

    pub fn interrupt(&self) -> Result<()> {
        self.signal(Signal::SIGINT)
    }

    pub fn signal(&self, signal: Signal) -> Result<()> {
        let id = i32::try_from(self.child.id().context("migrate has exited")?)?;
        kill(Pid::from_raw(id), signal).context("signal migrate")
    }

    /// Makes the last step, once the clients have stopped.
    pub async fn finish(mut self) -> Result<()> {
        self.interrupt()?;
        self.expect_line("No write has arrived for").await?;
        self.expect_line("Switch the clients over ").await?;
        let ended = self.child.wait_with_output().await?;
        ensure!(ended.status.success(), "{ended:?}");
        Ok(())
    }
}
