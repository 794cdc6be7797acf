//! Tests of the safeguards for modules, state machines and upgrade finalisation.

mod lockout;
mod policies;
mod upgrade;

use std::path::Path;
use std::time::Instant;

use anyhow::{Result, ensure};
use tests::case::{Case, Verdict};
use tests::cluster::{Member, POLL_INTERVAL, READY_TIMEOUT, instarctl};
use tokio::process::Command;

use self::lockout::root_is_never_locked_out;
use self::policies::{failing_module_stays_active_and_is_reported, module_cannot_forge_log_lines};
use self::upgrade::{loopback_member_does_not_enable_uploads, new_cluster_starts_finalised};
use crate::safeguards;

pub const CASES: &[Case] = &tests::cases![
    safeguards::new_cluster_starts_finalised,
    safeguards::loopback_member_does_not_enable_uploads,
    safeguards::failing_module_stays_active_and_is_reported,
    safeguards::module_cannot_forge_log_lines,
    safeguards::root_is_never_locked_out,
];

fn only_instar() -> Result<Verdict> {
    Ok(Verdict::Skipped("etcd has no modules, machines or execution environments".to_owned()))
}

/// Runs `instarctl` against one member.
#[derive(Clone)]
struct Ctl(Vec<String>);

impl Ctl {
    fn of(member: &Member) -> Self {
        Self(vec![format!("--endpoints={}", member.address), "--command-timeout=60s".to_owned()])
    }

    fn as_user(&self, credentials: &str) -> Self {
        Self([&self.0[..], &[format!("--user={credentials}")]].concat())
    }

    /// Returns whether the command succeeded, and its stdout and stderr together.
    async fn run(&self, arguments: &[&str]) -> Result<(bool, String)> {
        let mut command = Command::new(instarctl()?);
        command.args(&self.0).args(arguments).current_dir(std::env::temp_dir());
        let output = command.kill_on_drop(true).output().await?;
        let printed = String::from_utf8([output.stdout, output.stderr].concat())?;
        Ok((output.status.success(), printed))
    }

    async fn succeeds(&self, arguments: &[&str]) -> Result<String> {
        let (succeeded, printed) = self.run(arguments).await?;
        ensure!(succeeded, "{arguments:?}: {printed}");
        Ok(printed)
    }

    async fn fails(&self, arguments: &[&str], reason: &str) -> Result<String> {
        let (succeeded, printed) = self.run(arguments).await?;
        ensure!(
            !succeeded && printed.contains(reason),
            "{arguments:?} should fail with {reason:?}: {printed}"
        );
        Ok(printed)
    }

    /// Checks the output of `doctor`. The exit code is ignored, because it also depends on the test
    /// host's disk.
    async fn doctor_says(&self, part: &str) -> Result<()> {
        let (_, printed) = self.run(&["doctor"]).await?;
        ensure!(printed.contains(part), "no {part:?} in: {printed}");
        Ok(())
    }
}

/// Writes a component to a file, and returns its path.
fn component_file(directory: &Path, name: &str, component: &[u8]) -> Result<String> {
    let path = directory.join(format!("{name}.wasm"));
    std::fs::write(&path, component)?;
    Ok(path.display().to_string())
}

async fn wait_for_log(member: &Member, part: &str) -> Result<()> {
    let started = Instant::now();
    while !member.log().contains(part) {
        ensure!(started.elapsed() < READY_TIMEOUT, "{} does not log {part:?}", member.name);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
