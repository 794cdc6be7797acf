//! Ordinary mistakes around a repair, none of which may cost data or split the cluster.

use std::fs;

use anyhow::{Result, ensure};
use proto::AlarmKind;
use proto::etcdserverpb::AlarmRequest;
use proto::etcdserverpb::alarm_request::AlarmAction;
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, Member};
use tests::ctl::{Ctl, text};
use tests::needs_instar;
use tests::wait::{eventually, until};

use super::auto_join::{must_be_whole, spec};
use super::{must_fail_with, wait_unready, wipe};

const LIST: &str = "--initial-cluster=";

/// A member on a new host, with the list of the first one.
fn new_member(cluster: &mut Cluster, host: &str, flags: &[&str]) -> Result<Member> {
    let mut member = cluster.new_member(host)?;
    member.flags.extend(cluster.members[0].flags.iter().rfind(|it| it.starts_with(LIST)).cloned());
    member.flags.extend(flags.iter().map(ToString::to_string));
    Ok(member)
}

fn list_only_itself(member: &mut Member) {
    member.flags.push(format!("{LIST}{}={}", member.name, member.peer_url()));
}

pub async fn leftover_force_flag_is_ignored_beside_a_quorum(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = super::spec(&ctx, 3).start().await?;
    cluster.wait_equal().await?;
    let member = &mut cluster.members[0];
    member.terminate().await?;
    member.flags.push("--force-new-cluster".to_owned());
    member.start().await?;
    ensure!(member.log().contains("ignoring --force-new-cluster"), "{}", member.log());
    must_be_whole(&cluster).await?;
    let ctl = Ctl::instarctl()?.of(&cluster.members[1]);
    ctl.doctor_says("still runs with --force-new-cluster").await?;
    Ok(Verdict::Passed)
}

pub async fn nothing_is_founded_while_a_cluster_shows(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = spec(&ctx).start().await?;
    let member = &mut cluster.members[0];
    let usual_flags = member.flags.clone();
    member.terminate().await?;
    list_only_itself(member);
    member.start().await?;
    Ctl::instarctl()?.of(member).doctor_says("lacks the voters").await?;
    wipe(member)?;
    member.spawn()?;
    wait_unready(member, &["not founding", "of a running cluster has contacted it"]).await?;
    member.kill();

    cluster.kill_all();
    let member = &mut cluster.members[0];
    member.flags.push("--initial-cluster-state=existing".to_owned());
    member.spawn()?;
    wait_unready(member, &["not founding", "--initial-cluster-state=existing"]).await?;
    member.kill();
    member.flags = usual_flags;
    cluster.start_all().await?;
    must_be_whole(&cluster).await?;
    Ok(Verdict::Passed)
}

pub async fn archive_keeps_an_empty_member_from_founding(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let archive = ctx.directory.join("archive");
    let spec = super::spec(&ctx, 1).flag("auto-join", true).flag("archive-unencrypted", true);
    let spec = spec.flag("archive-url", text(&archive)).flag("archive-interval", "100ms");
    let mut cluster = spec.start().await?;
    let member = &mut cluster.members[0];
    let ctl = Ctl::instarctl()?.of(member);
    eventually("the archive has a base", async || ctl.succeeds("archive base").await).await?;
    wipe(member)?;
    member.spawn()?;
    wait_unready(member, &["its archive has data of this cluster"]).await?;
    fs::remove_dir_all(&archive)?;
    member.wait_ready().await?;
    Ok(Verdict::Passed)
}

pub async fn removed_member_does_not_replace_its_successor(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = spec(&ctx).start().await?;
    cluster.wait_equal().await?;
    cluster.members[2].terminate().await?;
    cluster.remove(0, cluster.id(0, 2).await?).await?;
    let mut removed = cluster.members.remove(2);
    let (first, second) = (&cluster.members[0], &cluster.members[1]);
    let list = format!("{LIST}m0={},m1={}", first.peer_url(), second.peer_url());
    let mut successor = new_member(&mut cluster, "other-host", &["--name=m2", &list])?;
    successor.start().await?;
    let id = successor.client().status().await?.header.unwrap_or_default().member_id;
    successor.terminate().await?;

    removed.spawn()?;
    must_fail_with(&mut removed, "permanently removed").await?;
    ensure!(!removed.data_directory.join("member.set-aside").exists(), "its files were moved");
    successor.start().await?;
    ensure!(successor.client().status().await?.header.unwrap_or_default().member_id == id);
    Ok(Verdict::Passed)
}

pub async fn only_wanted_members_are_added_and_in_their_role(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = super::spec(&ctx, 1).flag("auto-join", true).start().await?;
    let mut replica = new_member(&mut cluster, "replica", &["--auto-join-replica"])?;
    replica.start().await?;
    let voter = &mut cluster.members[0];
    voter.terminate().await?;
    voter.flags.push("--auto-join-replace-only".to_owned());
    voter.start().await?;

    let mut staging = new_member(&mut cluster, "staging", &[])?;
    staging.spawn()?;
    wait_unready(&staging, &["this member runs with --auto-join-replace-only"]).await?;
    wipe(&mut replica)?;
    replica.start().await?;
    let members = cluster.client(0).cluster_status().await?.members;
    ensure!(members.len() == 2 && members.iter().any(|it| it.is_replica), "{members:?}");
    Ok(Verdict::Passed)
}

pub async fn member_waits_for_its_disks_and_asks_the_members_that_it_knows(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = spec(&ctx).start().await?;
    let [logs, unmounted] = ["logs", "unmounted"].map(|name| ctx.directory.join(name));
    let id = cluster.id(0, 2).await?;
    let member = &mut cluster.members[2];
    member.terminate().await?;
    member.flags.push(format!("--wal-dir={}", text(&logs)));
    list_only_itself(member);
    member.start().await?;
    member.terminate().await?;

    fs::rename(&logs, &unmounted)?;
    member.spawn()?;
    wait_unready(member, &["waiting for the disk of the log"]).await?;
    ensure!(!logs.exists(), "it has written to the mount point");
    fs::rename(&unmounted, &logs)?;
    member.wait_ready().await?;
    ensure!(cluster.id(0, 2).await? == id, "a late disk has cost it its ID");

    let member = &mut cluster.members[2];
    member.terminate().await?;
    fs::remove_dir_all(&logs)?;
    member.spawn()?;
    wait_unready(member, &["delete the link member/log.wal"]).await?;
    fs::remove_file(member.data_directory.join("member/log.wal"))?;
    member.wait_ready().await?;
    ensure!(cluster.id(0, 2).await? != id, "it has kept its ID without its log");
    must_be_whole(&cluster).await?;
    Ok(Verdict::Passed)
}

pub async fn alarm_ends_with_its_member(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = spec(&ctx).start().await?;
    let (client, member_id) = (cluster.client(0), cluster.id(0, 2).await?);
    wipe(&mut cluster.members[2])?;
    for kind in [AlarmKind::Stalled, AlarmKind::Corrupt] {
        let action = AlarmAction::Activate.into();
        let request = AlarmRequest { action, member_id, alarm: kind.number() };
        let raise = async || Ok(client.maintenance.clone().alarm(request).await?);
        eventually("the alarm is raised", raise).await?;
    }
    ensure!(client.alarms().await?.len() == 2);
    cluster.members[2].spawn()?;
    until("the alarms are gone", async || Ok(client.alarms().await?.is_empty())).await?;
    client.put("key", "value").await?;
    Ok(Verdict::Passed)
}

pub async fn member_is_replaced_from_another_address_only_after_a_delay(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = spec(&ctx).start().await?;
    cluster.wait_equal().await?;
    let id = cluster.id(0, 2).await?;
    let mut absent = cluster.members.remove(2);
    absent.terminate().await?;
    let (first, second) = (&cluster.members[0], &cluster.members[1]);
    let list = format!("{LIST}m0={},m1={}", first.peer_url(), second.peer_url());
    let mut staging = new_member(&mut cluster, "staging", &["--name=m2", &list])?;
    staging.spawn()?;
    for (refusal, next_delay) in [("absent for 300s", "never"), ("delay=never", "1s")] {
        wait_unready(&staging, &[refusal]).await?;
        ensure!(cluster.client(0).members().await?.iter().any(|it| it.id == id));
        cluster.kill_all();
        for member in &mut cluster.members {
            member.set_flag("auto-join-new-address-delay", next_delay);
        }
        cluster.start_all().await?;
    }
    staging.wait_ready().await?;
    staging.name.clone_from(&absent.name);
    cluster.members.push(staging);
    must_be_whole(&cluster).await?;
    Ok(Verdict::Passed)
}

pub async fn added_member_needs_no_token(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let spec = super::spec(&ctx, 1).flag("auto-join", true).flag("initial-cluster-token", "own");
    let mut cluster = spec.start().await?;
    let added = cluster.grow(0, false).await?;
    cluster.members[added].wait_logged("cannot replace itself later").await?;
    must_be_whole(&cluster).await?;
    Ok(Verdict::Passed)
}

pub async fn restore_over_old_files_stops_the_start(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = super::spec(&ctx, 1).start().await?;
    let [backup, old] = ["backup", "old"].map(|name| ctx.directory.join(name));
    let directory = cluster.members[0].data_directory.clone();
    Ctl::instarctl()?.of(&cluster.members[0]).save(&backup).await?;
    cluster.client(0).put("later", "value").await?;
    cluster.members[0].terminate().await?;
    fs::rename(&directory, &old)?;
    Ctl::instarctl()?.restore(&cluster, &backup, &[]).await?;
    Ctl::new("cp").succeeds(&["-a", &text(&directory.join("member")), &text(&old)]).await?;
    let member = &mut cluster.members[0];
    member.set_flag("data-dir", &text(&old));
    member.spawn()?;
    must_fail_with(member, "files of two histories: a restored backup").await?;
    Ok(Verdict::Passed)
}
