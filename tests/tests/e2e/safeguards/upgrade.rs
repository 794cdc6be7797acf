//! What members have to agree on: the execution environment, and the right to upload code.

use std::net::TcpListener;

use anyhow::{Result, ensure};
use serde_json::Value;
use tests::case::{Scene, Verdict};
use tests::cluster::Plan;

use super::{Ctl, component_file, only_instar, wait_for_log};
use crate::metrics::metric;

/// A majority is enough, and the first client finds it so. The last member catches up with it.
pub async fn a_new_cluster_starts_finalised(scene: Scene) -> Result<Verdict> {
    if !scene.is_instar() {
        return only_instar();
    }
    let mut cluster = Plan::new(scene.subject, 3, &scene.directory).prepare()?;
    for member in &mut cluster.members[..2] {
        member.spawn()?;
    }
    cluster.wait_ready().await?;
    let ctl = Ctl::of(&cluster.members[0]);
    let status: Value =
        serde_json::from_str(&ctl.succeeds(&["upgrade", "status", "-w", "json"]).await?)?;
    ensure!(status["environment"] == "wasmtime-48/4" && status["finalised"] == true, "{status}");
    ensure!(status["architecture"] == std::env::consts::ARCH, "{status}");
    let mut members = status["members"].as_array().into_iter().flatten();
    ensure!(members.any(|it| it["name"] == "m2" && it["reachable"] == false), "{status}");

    cluster.members[2].start().await?;
    let late = Ctl::of(&cluster.members[2]);
    let again = late.succeeds(&["upgrade", "finalise"]).await?;
    ensure!(again.starts_with("environment: wasmtime-48/4, finalised"), "{again}");
    late.doctor_says("ok    the upgrade to wasmtime-48/4 is finalised").await?;
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}

/// The server does not take an IPv4-mapped address for loopback, so a test can have a public member that nobody else reaches.
const MAPPED_LOOPBACK: &str = "[::ffff:127.0.0.1]";

pub async fn a_loopback_member_does_not_open_uploads(scene: Scene) -> Result<Verdict> {
    if !scene.is_instar() {
        return only_instar();
    }
    if let Err(error) = TcpListener::bind(format!("{MAPPED_LOOPBACK}:0")) {
        return Ok(Verdict::Skipped(format!("there is no IPv6: {error}")));
    }
    let mut cluster = Plan::new(scene.subject, 2, &scene.directory).prepare()?;
    let listens = |flag: &&mut String| flag.starts_with("--listen-client-urls=");
    for flag in cluster.members[1].flags.iter_mut().filter(listens) {
        *flag = flag.replace("127.0.0.1", MAPPED_LOOPBACK);
    }
    cluster.start_all().await?;
    let module = component_file(&scene.directory, "hostile", ::modules::HOSTILE)?;
    let ctl = Ctl::of(&cluster.members[0]);
    ctl.fails(&["module", "put", &module], "denied by m1").await?;
    ctl.fails(&["machine", "put", "--built-in"], "denied by m1").await?;
    ctl.doctor_says("MEND  members disagree about uploads").await?;
    for member in &cluster.members {
        wait_for_log(member, "members disagree about uploads").await?;
        ensure!(metric(&member.address, "instar_upload_disagreement").await? == 1.0);
    }

    // An operator who gives the flag to one member has chosen it, and is still told.
    cluster.members[0].kill();
    cluster.members[0].flags.push("--machine-upgrades".to_owned());
    cluster.members[0].start().await?;
    ctl.succeeds(&["module", "put", &module]).await?;
    ctl.doctor_says("MEND  members disagree about uploads").await?;
    Ok(Verdict::Passed)
}
