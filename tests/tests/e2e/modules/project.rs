//! A module's project directory and a cluster of one member, as a user of an SDK has them.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use tests::case::TestContext;
use tests::cluster::{Cluster, ClusterSpec};
use tests::ctl::Ctl;
use tests::wait::Wait;

pub struct Project {
    cluster: Cluster,
    pub directory: PathBuf,
}

impl Project {
    pub async fn start(ctx: &TestContext, name: &str) -> Result<Self> {
        let directory = ctx.directory.join(name);
        std::fs::create_dir(&directory)?;
        let cluster = ClusterSpec::new(ctx.subject, 1, &directory).start().await?;
        Ok(Self { cluster, directory })
    }

    fn ctl(&self) -> Result<Ctl> {
        let ctl = Ctl::instarctl()?.nice().in_directory(&self.directory);
        Ok(ctl.at(&self.cluster.members[0].address).flags("--command-timeout=300s"))
    }

    /// Runs an `instarctl` command that must succeed, and returns its trimmed output.
    pub async fn run(&self, line: &str) -> Result<String> {
        self.ctl()?.trimmed(line).await
    }

    pub async fn expect(&self, line: &str, expected: &str) -> Result<()> {
        let output = self.run(line).await?;
        ensure!(output == expected, "{line}: expected {expected}, got {output}");
        Ok(())
    }

    /// Runs a command that must fail, and returns all its output.
    pub async fn error(&self, line: &str) -> Result<String> {
        let output = self.ctl()?.fails(line, "").await?;
        Ok((output.stdout + &output.stderr).trim().to_owned())
    }

    pub async fn expect_error(&self, line: &str, part: &str) -> Result<()> {
        let error = self.error(line).await?;
        ensure!(error.contains(part), "{line}: expected {part:?}, got {error}");
        Ok(())
    }

    /// Repeats a command until its output satisfies `is_done`.
    pub async fn wait_for(&self, line: &str, is_done: impl Fn(&str) -> bool) -> Result<()> {
        let wait = Wait::new(&format!("`{line}` prints what is expected"));
        loop {
            let output = self.run(line).await?;
            if is_done(&output) {
                return Ok(());
            }
            wait.pause(&output).await?;
        }
    }

    pub fn write(&self, file: &str, contents: impl AsRef<[u8]>) -> Result<()> {
        Ok(std::fs::write(self.directory.join(file), contents)?)
    }
}
