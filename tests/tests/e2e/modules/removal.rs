//! Removing a module.

use anyhow::{Context, Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::needs_instar;

use super::{activate, cluster_with, module_command, module_pb};

const PUSH: [&str; 4] = ["call", "fenced-queue", "push", r#"{"queue":"q","item":"work"}"#];

/// A removed module leaves no state on any member, and a new module of the same name starts empty.
pub async fn removal_deletes_all_state(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let queue = ::modules::FENCED_QUEUE;
    let (mut cluster, _) = cluster_with(&ctx, queue, "fenced-queue", &["/queue/"]).await?;
    let module = module_command(&cluster)?;
    let first = module.succeeds(&PUSH).await?;
    module.fails("remove fenced-queue", "`instarctl module disable fenced-queue`").await?;
    module.succeeds("disable fenced-queue").await?;
    module.fails(&PUSH, "`instarctl module activate fenced-queue`").await?;
    let left = module.trimmed("remove fenced-queue -w json").await?;
    ensure!(left == r#"{"modules":[],"components":[]}"#, "{left}");
    module.fails("remove fenced-queue -w json", "there is no module").await?;
    cluster.wait_equal().await?;
    cluster.kill_all();
    cluster.start_all().await?;
    let left = module.trimmed("list").await?;
    ensure!(left == "no modules", "after a restart: {left}");

    let modules = cluster.client(0);
    modules.put_module(queue).await?;
    // A module that was never activated can be removed too.
    let unused = module_pb::RemoveModuleRequest { name: "fenced-queue".to_owned() };
    let left = modules.module().remove(unused).await?.into_inner();
    ensure!(left == module_pb::Modules::default(), "{left:?}");
    modules.put_module(queue).await?;
    activate(&modules, "fenced-queue", &["/queue/"]).await?;
    let again = module.succeeds(&PUSH).await?;
    ensure!(again == first, "state survived the removal: {again:?} after {first:?}");
    cluster.wait_equal().await.context("after reusing the name")?;
    Ok(Verdict::Passed)
}
