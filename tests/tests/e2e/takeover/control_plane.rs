//! A take-over under a running Kubernetes control plane.

use anyhow::{Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::ctl::{Ctl, ROOT};
use tests::etcd::Release;

use super::access::{Certificates, Sessions};
use super::rehearsal::rehearse;
use super::{etcd, replace_and_forward, replace_the_rest, replace_together};
use crate::kubernetes::ControlPlane;
use crate::migration::process::Migration;
use crate::migration::standby::endpoints;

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

    must_have_pods(&plane, &before).await?;
    drop(plane);
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}

/// The four steps of docs/from-etcd.md, with TLS and authentication.
pub async fn control_plane_moves_to_instar_and_back(ctx: TestContext) -> Result<Verdict> {
    let certificates = Certificates::new(&ctx.directory)?;
    let spec = |name| certificates.with_flags(etcd(Release::V3_7, 3, &ctx.directory.join(name))?);
    let mut standby = certificates.prepare(spec("standby")?)?;
    let (first, root) = (spec("first")?, certificates.authority.sign(ROOT.0, |_| {})?);
    let mut cluster = certificates.start_with_https(first).await?;
    let _sessions = [Sessions::enable(&mut cluster).await?, Sessions::start(&mut standby)];
    let files = [&certificates.authority.file, &root.cert, &root.key];
    let tls = |names: [&str; 3]| {
        Vec::from_iter(names.iter().zip(files).map(|(it, file)| format!("--{it}={file}")))
    };
    let flags = tls(["etcd-cafile", "etcd-certfile", "etcd-keyfile"]);
    let plane = ControlPlane::start_with(&ctx.directory, &cluster, &flags).await?;
    plane.add_nodes().await?;
    plane.kubectl("create deployment web --image=none --replicas=0").await?;

    let rehearsal = rehearse(&ctx, &cluster.members[0], "--for=15s --allow-certificate-users")?;
    ctx.note(tokio::try_join!(rehearsal.succeeds(&[""; 0]), plane.scale(10))?.0);

    replace_and_forward(&mut cluster.members[0]).await?;
    replace_together(&mut cluster).await?;
    plane.scale(20).await?;

    let ctl = Ctl::instarctl()?.flags(&tls(["cacert", "cert", "key"]));
    let backup = ctx.directory.join("backup.db");
    ctl.at(&cluster.members[0].address).save(&backup).await?;
    Ctl::etcdutl()?.restore(&standby, &backup, &[]).await?;
    let migrate = ctl.at(&endpoints(&cluster, "https")).flags(&[
        "migrate",
        "--follow-auth",
        &endpoints(&standby, "https"),
    ]);
    let mut migration = Migration::start(&migrate)?;
    standby.start_all().await?;
    migration.expect_line("To switch over").await?;
    plane.scale(30).await?;

    let pods = plane.kubectl(PODS).await?;
    plane.stop().await?;
    migration.finish().await?;
    let (copied, leases) = (standby.client(0).leases().await?, cluster.client(0).leases().await?);
    ensure!(
        !leases.is_empty() && leases.iter().all(|it| copied.contains(it)),
        "{copied:?} of {leases:?}"
    );
    cluster.kill_all();
    let plane = ControlPlane::start_with(&ctx.directory, &standby, &flags).await?;
    plane.scale(40).await?;
    must_have_pods(&plane, &pods).await?;
    Ok(Verdict::Passed)
}

async fn must_have_pods(plane: &ControlPlane, before: &str) -> Result<()> {
    let after = plane.kubectl(PODS).await?;
    let words = |line: &str| line.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
    let after: Vec<_> = after.lines().map(words).collect();
    let lost = before.lines().map(words).find(|pod| !after.contains(pod));
    ensure!(lost.is_none(), "a pod was lost or changed: {lost:?}");
    Ok(())
}
