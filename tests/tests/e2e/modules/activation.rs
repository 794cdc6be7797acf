//! Activating a module while a member is down.

use anyhow::{Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::cluster::ClusterSpec;
use tests::needs_instar;

use super::module_command;

/// Activation waits until all voters have compiled the module. `instarctl` names the member that it
/// is waiting for.
pub async fn activation_waits_for_all_voters(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    let leader = cluster.leader().await?;
    cluster.members[if leader == 0 { 2 } else { 0 }].kill();
    cluster.client(1).put_module(::modules::FENCED_QUEUE).await?;
    let activate = ["activate", "fenced-queue", "--grant=/queue/", "--command-timeout=5s"];
    let output =
        module_command(&cluster)?.fails(&activate, "2 of 3 members have compiled it; ").await?;
    ensure!(output.stderr.contains(": it does not answer\n"), "{output:?}");
    Ok(Verdict::Passed)
}
