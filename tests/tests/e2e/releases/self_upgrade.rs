//! The data of a release upgrades itself: the steps, what they wait for, and what they leave alone.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context, Result, ensure};
use instar_config::Environment;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType};
use serde_json::{Value, json};
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, Member};
use tests::ctl::{Ctl, text};
use tests::wait::{eventually, until};
use tests::{needs_instar, needs_program};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::list::{
    BACKUP, HOLDERS_ARCHIVE, Release, SERVICES_ARCHIVE, SERVICES_EXPECTED, pinned_guest,
};
use super::services::{CALLS, add_once};
use super::{contents, finalise};
use crate::backups::fixture;
use crate::metrics::metric;
use crate::safeguards::make_public;
use crate::upgrades::version::{
    held, must_end_equal, plan, status, wait_until_complete, wait_until_it_waits_for,
};

/// Release 0.6.0, whose state machine and modules are both outdated.
const OUTDATED: &str = "822ad5b8";
const OUTDATED_MACHINE: &str = "kv 1.0.6";
/// What the leader logs before each step.
const STEP: &str = "the upgrade goes on with ";

/// Restores an archive of [`OUTDATED`] into members that deny uploads, and starts them. Returns the
/// expected keys.
async fn restore_outdated(ctx: &TestContext, cluster: &mut Cluster) -> Result<Value> {
    let release = Release::all()?.into_iter().find(|it| it.name() == OUTDATED).context(OUTDATED)?;
    let directory = &ctx.directory;
    release.unpack(SERVICES_ARCHIVE, directory).await?;
    let (ctl, backup) = (Ctl::instarctl()?, directory.join(BACKUP));
    let archive = format!("file://{}", text(&directory.join("plain")));
    ctl.succeeds(&["archive", "export", &archive, &text(&backup)]).await?;
    ctl.restore_exactly(cluster, &backup).await?;
    for member in &mut cluster.members {
        make_public(member);
    }
    cluster.start_all().await?;
    Ok(release.expected(SERVICES_EXPECTED)?["plain"].take())
}

async fn active_machine(member: &Member) -> Result<String> {
    let machines = member.client().machines().await?;
    let active = machines.component(&machines.active).context("no state machine")?;
    Ok(format!("{} {}", active.name, active.version))
}

/// The name of each outdated component, and why the upgrade leaves it.
fn outdated(status: &Value) -> Value {
    let all = status["outdated"].as_array().into_iter().flatten();
    all.map(|it| json!([it["name"], it["reason"]])).collect()
}

pub async fn restored_cluster_upgrades_although_each_step_loses_its_leader(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_instar!(ctx);
    needs_program!("xz");
    let mut cluster = plan(&ctx, 3, "cluster").flag("election-timeout", 1_500).prepare()?;
    let keys = restore_outdated(&ctx, &mut cluster).await?;
    let mut steps = BTreeSet::new();
    while !steps.iter().any(|it: &String| it.contains("is complete")) {
        let at = eventually("a leader takes a new step", async || {
            let is_new = |member: &Member| !steps_of(member).is_subset(&steps);
            cluster.members.iter().position(is_new).context("no new step is logged")
        });
        let at = at.await?;
        let leader = &mut cluster.members[at];
        leader.kill();
        steps.extend(steps_of(leader));
        leader.start().await?;
    }
    ensure!(steps.len() == 7, "the steps were {steps:#?}");
    let member = &cluster.members[0];
    ensure!(outdated(&wait_until_complete(member).await?) == json!([]));
    ensure!(active_machine(member).await? == format!("kv {}", machines::KV_1_0_VERSION));
    ensure!(!member.client().machines().await?.on_probation, "it is still on probation");
    ensure!(contents::keys(&member.client()).await? == keys);
    ensure!(add_once(&member.client(), 3).await? == 4, "a request ID was forgotten");
    ensure!(add_once(&member.client(), CALLS).await? == CALLS + 1);
    must_end_equal(&mut cluster).await?;
    Ok(Verdict::Passed)
}

/// The steps that a member has begun since its start.
fn steps_of(member: &Member) -> BTreeSet<String> {
    let step = |line: &str| Some(line.split_once(STEP)?.1.split_once('"')?.0.to_owned());
    member.log().lines().filter_map(step).collect()
}

pub async fn upgrade_waits_for_a_hold_a_member_and_an_alarm_and_stays_rolled_back(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_instar!(ctx);
    needs_program!("xz");
    let mut cluster = plan(&ctx, 3, "cluster").flag("auto-finalise-delay", "0s").prepare()?;
    cluster.members[2].set_flag("auto-finalise-delay", "never");
    restore_outdated(&ctx, &mut cluster).await?;
    let ctl = Ctl::instarctl()?.of(&cluster.members[0]).with_long_timeouts();
    must_wait_for(&cluster.members[0], "hold", "never on m2").await?;
    cluster.members[2].terminate().await?;
    must_wait_for(&cluster.members[0], "members", "does not respond").await?;
    ctl.fails("upgrade finalise", "does not respond").await?;

    let (action, alarm) = (AlarmAction::Activate.into(), AlarmType::Nospace.into());
    let request = AlarmRequest { action, alarm, member_id: cluster.id(0, 0).await? };
    let raise = async || Ok(cluster.client(0).maintenance.clone().alarm(request).await?);
    eventually("the alarm is raised", raise).await?;
    cluster.members[2].set_flag("auto-finalise-delay", "1h");
    cluster.members[2].start().await?;
    must_wait_for(&cluster.members[0], "alarm", "alarm list").await?;
    ctl.succeeds("alarm disarm").await?;
    must_wait_for(&cluster.members[0], "delay", "to serve for another 3").await?;

    let client = cluster.client(0);
    finalise(&cluster.members[0]).await?;
    until("the probation begins", async || Ok(client.machines().await?.on_probation)).await?;
    client.roll_back_machine(None).await?;
    let status = wait_until_complete(&cluster.members[1]).await?;
    ensure!(outdated(&status) == json!([["kv", "its successor was rolled back"]]), "{status}");
    ensure!(active_machine(&cluster.members[0]).await? == OUTDATED_MACHINE);
    ctl.doctor_says(&format!("MEND  state machine {OUTDATED_MACHINE} is outdated")).await?;
    let is_quiet =
        async || Ok(metric(&cluster.members[0].address, "instar_upgrade_waiting").await? == 0.0);
    until("the metric shows no wait", is_quiet).await?;
    Ok(Verdict::Passed)
}

/// Nothing has changed yet, and `upgrade status`, `doctor` and the metric say why.
async fn must_wait_for(member: &Member, reason: &str, detail: &str) -> Result<()> {
    let says_detail = async || {
        let status = wait_until_it_waits_for(member, reason).await?;
        ensure!(status["detail"].as_str().is_some_and(|it| it.contains(detail)), "{status}");
        Ok(status)
    };
    let status = eventually("the status names the cause", says_detail).await?;
    ensure!(status["environment"] == Environment::PREVIOUS.name(), "{status}");
    let ctl = Ctl::instarctl()?.of(member);
    eventually("doctor names it", async || ctl.doctor_says("the upgrade waits for").await).await?;
    let series = format!("instar_upgrade_waiting{{reason=\"{reason}\"}}");
    until(&series, async || Ok(metric(&member.address, &series).await? == 1.0)).await
}

pub async fn upgrade_replaces_standard_modules_and_nothing_of_the_users(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_instar!(ctx);
    needs_program!("xz");
    let mut cluster = held(&ctx, 1, "cluster")?;
    Release::previous()?.unpack(HOLDERS_ARCHIVE, &ctx.directory).await?;
    Ctl::instarctl()?.restore_exactly(&cluster, &ctx.directory.join(BACKUP)).await?;
    cluster.start_all().await?;
    fixture::log_in(&mut cluster).await?;
    let ctl =
        Ctl::instarctl()?.of(&cluster.members[0]).in_directory(&ctx.directory).with_long_timeouts();
    // These have the names and versions of released components, and one more custom section.
    for name in ["kv", "rate-limit"] {
        let own = [&pinned_guest(name, &ctx.directory).await?[..], b"\0\x04\x03own"].concat();
        fs::write(ctx.directory.join(format!("{name}.wasm")), own)?;
    }
    ctl.succeeds("module deploy rate-limit.wasm").await?;
    ctl.activate_machine(&ctx.directory.join("kv.wasm")).await?;
    let before = cluster.client(0).modules().await?.modules;
    ctl.succeeds("upgrade finalise").await?;
    wait_until_it_waits_for(&cluster.members[0], "operator").await?;
    ctl.succeeds("machine finalise").await?;

    let member = &mut cluster.members[0];
    let expected = json!([
        ["kv", "it is not the built-in state machine of a release"],
        ["queue", "it is disabled"],
        ["rate-limit", "its digest is not that of a known build"],
    ]);
    let status = wait_until_complete(member).await?;
    ensure!(outdated(&status) == expected, "{status}");
    ensure!(active_machine(member).await? == "kv 1.0.3");
    for (old, new) in before.iter().zip(member.client().modules().await?.modules) {
        let is_standard = ["counter", "tickets"].contains(&new.name.as_str());
        ensure!((old.digest != new.digest) == is_standard, "{new:?}");
        ensure!(
            (&old.grants, &old.settings, old.enabled) == (&new.grants, &new.settings, new.enabled),
            "{new:?}"
        );
    }
    ctl.succeeds("module activate queue").await?;
    ctl.doctor_says("no upgrade replaces it: it was disabled during the upgrade").await?;
    ctl.succeeds("module disable queue").await?;
    must_roll_back_only_the_upgrade(member, &ctl).await?;
    Ok(Verdict::Passed)
}

async fn must_roll_back_only_the_upgrade(member: &mut Member, ctl: &Ctl) -> Result<()> {
    member.terminate().await?;
    let denies_uploads = make_public(member);
    member.start().await?;
    member.token =
        Some(member.client().authenticate(tests::ctl::ROOT.0, tests::ctl::ROOT.1).await?);
    ctl.succeeds("module rollback tickets").await?;
    if denies_uploads {
        ctl.fails("module rollback directory --yes", "--machine-upgrades").await?;
        ctl.fails("machine rollback", "--machine-upgrades").await?;
        ctl.fails("machine finalise", "--machine-upgrades").await?;
    }
    ctl.succeeds("upgrade finalise").await?;
    let status = wait_until_complete(member).await?;
    ensure!(
        outdated(&status)[3] == json!(["tickets", "its successor was rolled back"]),
        "{status}"
    );
    ctl.doctor_says("`instarctl module install counter --as tickets` updates").await?;
    ctl.doctor_says("ok    module queue").await?;
    let added =
        member.client().call_json("tickets", "add", json!({ "key": "/tickets/next" })).await?;
    ensure!(added["value"] == 2, "{added}");
    Ok(())
}

/// Like the first release, this peer does not know the request for its version. It answers only the
/// request that checks a new connection.
async fn answer_as_the_first_release(socket: TcpStream) -> Result<()> {
    let mut connection = h2::server::handshake(socket).await?;
    while let Some((request, mut response)) = connection.accept().await.transpose()? {
        let head = http::Response::builder().header("content-type", "application/grpc");
        if !request.uri().path().ends_with("/Digests") {
            response.send_response(head.header("grpc-status", "12").body(())?, true)?;
            continue;
        }
        let mut body = response.send_response(head.body(())?, false)?;
        body.send_data(vec![0; 5].into(), false)?;
        body.send_trailers([("grpc-status".parse()?, "0".parse()?)].into_iter().collect())?;
    }
    Ok(())
}

pub async fn running_member_rejects_a_peer_that_is_too_old(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = plan(&ctx, 1, "cluster").start().await?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    let mut peer = JoinSet::new();
    peer.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((socket, _)) = listener.accept().await {
            connections.spawn(answer_as_the_first_release(socket));
        }
    });
    let member = &mut cluster.members[0];
    member.client().member_add(&url, true).await?;
    let is_named =
        async || Ok(status(member).await?.to_string().contains("is rejected: upgrade it"));
    until("the status names the peer", is_named).await?;
    member.wait_logged("stop all members and start them all with this release").await?;
    member.client().put("it", "serves").await?;
    Ok(Verdict::Passed)
}
