//! `instarctl check` in an interactive terminal.

use std::time::Duration;

use anyhow::{Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::client::prefix;
use tests::cluster::{ClusterSpec, instarctl};

use crate::terminal::Terminal;

const INTERRUPT: &str = "\u{3}";
/// The timeout for a check's expected output.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(60);

/// `check datascale` writes its keys and reports their memory use. `check perf` would run for a
/// minute, so it is interrupted once its progress bar appears; a unit test covers its final report.
/// Neither leaves keys behind.
pub async fn check_commands_work_in_a_terminal(ctx: TestContext) -> Result<Verdict> {
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let program = instarctl()?;
    let address = &cluster.members[0].address;
    // A dumb terminal gets no progress bars.
    let check = format!("TERM=xterm {} --endpoints={address} check", program.display());
    let mut terminal = Terminal::open("", &ctx.directory).await?;
    terminal.enter(&format!("{check} datascale --auto-compact --auto-defrag")).await?;
    let (printed, exit) = terminal.read_until(OUTPUT_TIMEOUT, |_, exit| exit.is_some()).await?;
    let expected = ["10000/10000", "Compacted with revision", "Defragmented", "PASS: Approximate"];
    ensure!(
        exit == Some(0) && expected.iter().all(|it| printed.contains(it)),
        "{exit:?}: {printed}"
    );
    terminal.enter(&format!("{check} perf")).await?;
    terminal.read_until(OUTPUT_TIMEOUT, |printed, _| printed.contains("/60")).await?;
    terminal.type_in(INTERRUPT).await?;
    let (printed, exit) = terminal.read_until(OUTPUT_TIMEOUT, |_, exit| exit.is_some()).await?;
    ensure!(exit == Some(1), "{exit:?}: {printed}");
    let left = cluster.client(0).range(prefix("/etcdctl-check-")).await?;
    ensure!(left.kvs.is_empty(), "{} keys are left", left.kvs.len());
    Ok(Verdict::Passed)
}
