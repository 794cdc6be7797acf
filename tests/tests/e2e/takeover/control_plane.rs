//! A take-over under a running Kubernetes control plane.

use anyhow::{Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::etcd::Release;

use super::{etcd, replace_and_forward, replace_the_rest};
use crate::kubernetes::ControlPlane;

/// Lists the deployment's pods with their identities and versions.
const PODS: &str =
    "get pods -o custom-columns=UID:.metadata.uid,VERSION:.metadata.resourceVersion --no-headers";

/// The control plane is neither restarted nor reconfigured, and schedules pods at every step.
pub async fn control_plane_keeps_running(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = etcd(Release::V3_7, 3, &ctx.directory)?.start().await?;
    let plane = ControlPlane::start(&ctx.directory, &cluster).await?;
    plane.add_nodes().await?;
    plane.kubectl("create deployment web --image=none --replicas=0").await?;
    plane.scale(10).await?;

    replace_and_forward(&mut cluster.members[0]).await?;
    plane.scale(20).await?;
    let before = plane.kubectl(PODS).await?;
    replace_the_rest(&mut cluster).await?;
    plane.scale(30).await?;

    let after = plane.kubectl(PODS).await?;
    let words = |line: &str| line.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
    let after: Vec<_> = after.lines().map(words).collect();
    let lost = before.lines().map(words).find(|pod| !after.contains(pod));
    ensure!(lost.is_none(), "a pod was lost or changed: {lost:?}");
    drop(plane);
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}
