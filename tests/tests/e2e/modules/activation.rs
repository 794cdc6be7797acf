//! Activating a module while a member is down.

use anyhow::{Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::cluster::ClusterSpec;
use tests::needs_instar;

use super::module_command;

/// Activation waits until all voters have compiled the module. `instarctl` names the member that it
/// is waiting for, and says how to continue an installation without losing its settings.
pub async fn activation_waits_for_all_voters(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    let leader = cluster.leader().await?;
    let stopped = if leader == 0 { 2 } else { 0 };
    cluster.members[stopped].kill();
    cluster.client(1).put_module(::modules::FENCED_QUEUE).await?;
    let activate = ["activate", "fenced-queue", "--grant=/queue/", "--command-timeout=5s"];
    let output =
        module_command(&cluster)?.fails(&activate, "2 of 3 members have compiled it; ").await?;
    ensure!(output.stderr.contains(": it does not answer\n"), "{output:?}");

    let module = module_command(&cluster)?;
    let install = "install counter --grant=/counters/";
    let hint = "Hint: repeat this command";
    module.fails(&format!("{install} --command-timeout=5s"), hint).await?;
    cluster.members[stopped].start().await?;
    module.succeeds(install).await?;
    let add = r#"call counter add {"key":"/counters/a"}"#;
    let sum = module.with_long_timeouts().trimmed(add).await?;
    ensure!(sum == r#"{"value":1}"#, "{sum}");
    let mut sums = Vec::new();
    for line in module.succeeds("call --help").await?.lines() {
        if let Some((_, example)) = line.split_once("instarctl module call counter ") {
            let arguments = example.split("  ").next().unwrap_or_default().replace('\'', "");
            sums.push(
                module.with_long_timeouts().trimmed(&format!("call counter {arguments}")).await?,
            );
        }
    }
    ensure!(sums == [r#"{"value":2}"#, r#"{"value":3}"#], "the help's examples gave {sums:?}");
    Ok(Verdict::Passed)
}
