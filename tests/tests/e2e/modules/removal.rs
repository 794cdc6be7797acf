//! Removing a module.

use anyhow::{Context, Result, ensure};
use tests::case::{TestContext, Verdict};

use super::{Modules, cluster_with, module_command, module_pb};

const PUSH: [&str; 4] = ["call", "fenced-queue", "push", r#"{"queue":"q","item":"work"}"#];

/// A removed module leaves no state on any member, and a new module of the same name starts empty.
pub async fn removal_deletes_all_state(ctx: TestContext) -> Result<Verdict> {
    if !ctx.is_instar() {
        return Ok(Verdict::Skipped("etcd has no modules".to_owned()));
    }
    let queue = ::modules::FENCED_QUEUE;
    let (mut cluster, _) = cluster_with(&ctx, queue, "fenced-queue", &["/queue/"]).await?;
    let first = module_command(&cluster, &PUSH).await?;
    let (removed, _, stderr) = module_command(&cluster, &["remove", "fenced-queue"]).await?;
    ensure!(!removed && stderr.contains("`instarctl module disable fenced-queue`"), "{stderr}");
    module_command(&cluster, &["disable", "fenced-queue"]).await?;
    let (called, _, stderr) = module_command(&cluster, &PUSH).await?;
    ensure!(!called && stderr.contains("`instarctl module activate fenced-queue`"), "{stderr}");
    let remove = ["remove", "fenced-queue", "-w", "json"];
    let (removed, left, stderr) = module_command(&cluster, &remove).await?;
    ensure!(removed && left == r#"{"modules":[],"components":[]}"#, "{left} {stderr}");
    let (removed, _, stderr) = module_command(&cluster, &remove).await?;
    ensure!(!removed && stderr.contains("there is no module"), "{stderr}");
    cluster.wait_equal().await?;
    for member in &mut cluster.members {
        member.kill();
    }
    cluster.start_all().await?;
    let (_, left, _) = module_command(&cluster, &["list"]).await?;
    ensure!(left == "no modules", "after a restart: {left}");

    let mut modules = Modules::of(&cluster, 0).await?;
    modules.put(queue).await?;
    // A module that was never activated can be removed too.
    let unused = module_pb::RemoveModuleRequest { name: "fenced-queue".to_owned() };
    let left = modules.0.remove(unused).await?.into_inner();
    ensure!(left == module_pb::Modules::default(), "{left:?}");
    modules.put(queue).await?;
    modules.activate("fenced-queue", &["/queue/"]).await?;
    let again = module_command(&cluster, &PUSH).await?;
    ensure!(again == first, "state survived the removal: {again:?} after {first:?}");
    cluster.wait_equal().await.context("after reusing the name")?;
    Ok(Verdict::Passed)
}
