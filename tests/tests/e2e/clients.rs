//! Programs written for etcd with third-party client libraries.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use tests::cargo::cargo;
use tests::case::{TestContext, Verdict};
use tests::cluster::ClusterSpec;

/// `tests/etcd-client` uses the `etcd-client` crate for keys, watches, leases, locks, elections,
/// members and maintenance.
pub async fn rust_etcd_client_works(ctx: TestContext) -> Result<Verdict> {
    let package = Path::new(env!("CARGO_MANIFEST_DIR")).join("etcd-client");
    let target = tests::etcd::target_dir().join("etcd-client");
    let mut build = cargo();
    build.args(["build", "--quiet", "--locked", "--target-dir"]).arg(&target).current_dir(package);
    build.env("PROTOC", protoc_bin_vendored::protoc_bin_path()?);
    ensure!(build.status().context("run cargo")?.success(), "failed to build the client");

    let cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    let mut client = tokio::process::Command::new(target.join("debug/etcd-client-use"));
    client.args(cluster.members.iter().map(|member| &member.address)).kill_on_drop(true);
    let output = client.output().await.context("run the client")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(Verdict::Passed)
}
