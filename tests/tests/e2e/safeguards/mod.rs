//! Safeguards around modules, machines and the finalisation of an upgrade.

mod lockout;
mod policies;
mod upgrade;

use std::path::Path;
use std::time::Instant;

use anyhow::{Result, ensure};
use tests::case::{Case, Verdict};
use tests::cluster::{Member, POLL_EVERY, READY_WITHIN, instarctl};
use tokio::process::Command;

use self::lockout::root_is_never_locked_out;
use self::policies::{a_failing_module_stays_active_and_is_reported, a_module_cannot_forge_a_line};
use self::upgrade::{a_loopback_member_does_not_open_uploads, a_new_cluster_starts_finalised};
use crate::safeguards;

pub const CASES: &[Case] = &tests::cases![
    safeguards::a_new_cluster_starts_finalised,
    safeguards::a_loopback_member_does_not_open_uploads,
    safeguards::a_failing_module_stays_active_and_is_reported,
    safeguards::a_module_cannot_forge_a_line,
    safeguards::root_is_never_locked_out,
];

fn only_instar() -> Result<Verdict> {
    Ok(Verdict::Skipped("etcd has no modules, machines or execution environments".to_owned()))
}

/// `instarctl`, pointed at one member.
#[derive(Clone)]
struct Ctl(Vec<String>);

impl Ctl {
    fn of(member: &Member) -> Self {
        Self(vec![format!("--endpoints={}", member.address), "--command-timeout=60s".to_owned()])
    }

    fn as_user(&self, credentials: &str) -> Self {
        Self([&self.0[..], &[format!("--user={credentials}")]].concat())
    }

    /// Whether it succeeded, and all that it printed.
    async fn run(&self, words: &[&str]) -> Result<(bool, String)> {
        let mut command = Command::new(instarctl()?);
        command.args(&self.0).args(words).current_dir(std::env::temp_dir());
        let output = command.kill_on_drop(true).output().await?;
        let printed = String::from_utf8([output.stdout, output.stderr].concat())?;
        Ok((output.status.success(), printed))
    }

    async fn succeeds(&self, words: &[&str]) -> Result<String> {
        let (succeeded, printed) = self.run(words).await?;
        ensure!(succeeded, "{words:?}: {printed}");
        Ok(printed)
    }

    async fn fails(&self, words: &[&str], reason: &str) -> Result<String> {
        let (succeeded, printed) = self.run(words).await?;
        ensure!(
            !succeeded && printed.contains(reason),
            "{words:?} should fail with {reason:?}: {printed}"
        );
        Ok(printed)
    }

    /// Its exit code is left alone: it also judges the disk of the machine that runs the tests.
    async fn doctor_says(&self, part: &str) -> Result<()> {
        let (_, printed) = self.run(&["doctor"]).await?;
        ensure!(printed.contains(part), "no {part:?} in: {printed}");
        Ok(())
    }
}

/// Writes a component to a file, and gives its path.
fn component_file(directory: &Path, name: &str, component: &[u8]) -> Result<String> {
    let path = directory.join(format!("{name}.wasm"));
    std::fs::write(&path, component)?;
    Ok(path.display().to_string())
}

async fn wait_for_log(member: &Member, part: &str) -> Result<()> {
    let began = Instant::now();
    while !member.log().contains(part) {
        ensure!(began.elapsed() < READY_WITHIN, "{} does not log {part:?}", member.name);
        tokio::time::sleep(POLL_EVERY).await;
    }
    Ok(())
}
