//! Activating a module while a member is down.

use anyhow::{Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::cluster::ClusterSpec;

use super::{Modules, module_command};

/// Activation waits until all voters have compiled the module. `instarctl` names the member that it
/// is waiting for.
pub async fn activation_waits_for_all_voters(ctx: TestContext) -> Result<Verdict> {
    if !ctx.is_instar() {
        return Ok(Verdict::Skipped("etcd has no modules".to_owned()));
    }
    let mut cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    let leader = cluster.leader().await?;
    cluster.members[if leader == 0 { 2 } else { 0 }].kill();
    Modules::of(&cluster, 1).await?.put(::modules::FENCED_QUEUE).await?;
    let activate = ["activate", "fenced-queue", "--grant=/queue/", "--command-timeout=5s"];
    let (activated, _, stderr) = module_command(&cluster, &activate).await?;
    let is_named = stderr.contains("2 of 3 members have compiled it; ")
        && stderr.contains(": it does not answer\n");
    ensure!(!activated && is_named, "{stderr}");
    Ok(Verdict::Passed)
}
