//! Puts one member of three into each `ServingState`, and checks every decision that depends on it.

use std::fs;
use std::future::ready;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};
use proto::instar::v1::ServingState;
use tests::case::{TestContext, Verdict};
use tests::client::within;
use tests::cluster::{Cluster, Fsync, PEER_PORT, Packets, Program, require_dynamic_server};
use tests::ctl::Ctl;
use tests::needs_instar;
use tests::volume::Volume;
use tests::wait::until;

use super::{
    ATTEMPT_TIMEOUT, commands, drop_large_packets, random_text, roles, spec, wait_for_state,
    with_all_endpoints,
};
use crate::damage::damage_state;
use crate::machines::init_with_twin;
use crate::maintenance::corrupt;
use crate::raw::http;

const VOLUME_MIB: u64 = 128;
/// The clusters that run at once. They mostly wait for timeouts.
const CLUSTERS: usize = 3;

/// A cluster, and the indexes of its members.
pub struct Scene {
    pub cluster: Cluster,
    pub leader: usize,
    /// The member in the state. It is the leader for `CannotCommit`.
    pub subject: usize,
    pub third: usize,
    volumes: Vec<Volume>,
}

pub async fn commands_beside_a_full_follower(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    check(&ctx, ServingState::DiskFull).await?;
    Ok(Verdict::Passed)
}

/// Without its leader's entries, a member cannot check a password.
pub async fn full_follower_gives_its_reason_to_a_user(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut scene = Scene::start(&ctx, ServingState::DiskFull).await?;
    scene.enter(ServingState::DiskFull).await?;
    let [leader, subject] = [scene.leader, scene.subject].map(|at| &scene.cluster.members[at]);
    let ctl = Ctl::instarctl()?;
    for command in ["user add root:secret", "user grant-role root root", "auth enable"] {
        ctl.at(&leader.address).succeeds(command).await?;
    }
    let own = ctl.at(&subject.address).flags("--user=root:secret --command-timeout=3s");
    let commands = ["endpoint status", "endpoint health", "put a b"];
    for output in try_join_all(commands.map(|command| own.run(command))).await? {
        ensure!(!output.succeeded() && output.stderr.contains("more free space"), "{output:?}");
    }
    Ok(Verdict::Passed)
}

/// A restarted member needs some seconds to find that its disk is still full.
pub async fn restart_does_not_hide_a_full_follower(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut scene = Scene::start(&ctx, ServingState::DiskFull).await?;
    scene.enter(ServingState::DiskFull).await?;
    let ctl = Ctl::instarctl()?.of(&scene.cluster.members[scene.leader]);
    let member = &mut scene.cluster.members[scene.subject];
    member.kill();
    scene.volumes[scene.subject].fill()?;
    member.spawn()?;
    let mut statuses = Vec::new();
    until("the member reports its full disk again", async || {
        let status = ctl.succeeds("upgrade status").await?;
        let is_reported = status.contains("(disk_full)");
        statuses.push(status);
        Ok(is_reported)
    })
    .await?;
    for status in statuses {
        ensure!(status.matches(" has instar/").count() == 2, "it could be finalised: {status}");
    }
    Ok(Verdict::Passed)
}

pub async fn commands_beside_each_state(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    // `DiskStalled` needs it. Among the failures below, the runner would not see that the case is skipped.
    require_dynamic_server()?;
    // No fault holds a member in `CatchingUp` or `Compiling`. They share their decisions with `Stalled`.
    let states = ServingState::ALL
        .into_iter()
        .filter(|it| ![ServingState::CatchingUp, ServingState::Compiling].contains(it));
    let checks = states.map(async |state| {
        let ctx = TestContext { directory: ctx.directory.join(state.label()), ..ctx.clone() };
        let failure = check(&ctx, state).await.err();
        failure.map(|error| format!("beside a member in {state:?}: {error:#}"))
    });
    let failures: Vec<_> =
        stream::iter(checks).buffer_unordered(CLUSTERS).filter_map(ready).collect().await;
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(Verdict::Passed)
}

impl Scene {
    pub async fn start(ctx: &TestContext, state: ServingState) -> Result<Self> {
        let spec = spec(ctx, Program::Instar, 3).with_disks().flag("machine-upgrades", true);
        let mut cluster = spec.flag("bcrypt-cost", 4).prepare()?;
        let mut volumes = Vec::new();
        for member in cluster.members.iter().filter(|_| state == ServingState::DiskFull) {
            volumes.push(Volume::mount(&member.data_directory, VOLUME_MIB)?);
        }
        if state == ServingState::Stalled {
            init_with_twin(&cluster.members)?;
        }
        cluster.start_all().await?;
        let [leader, follower, third] = roles(&cluster).await?;
        let subject = if state == ServingState::CannotCommit { leader } else { follower };
        cluster.client(leader).put("key", "before").await?;
        Ok(Self { cluster, leader, subject, third, volumes })
    }

    /// A new state does not compile until it has a fault here.
    pub async fn enter(&mut self, state: ServingState) -> Result<()> {
        let Self { cluster, subject, .. } = self;
        let client = cluster.client(self.leader);
        let (own, all) = (cluster.hosts(&[*subject])?, cluster.hosts(&[0, 1, 2])?);
        let to_peers = Packets::between(&own, &all).on_port(PEER_PORT);
        cluster.wait_equal().await?;
        match state {
            ServingState::Serving => {}
            ServingState::NoLeader => cluster.drop_packets(&to_peers)?,
            ServingState::DiskStalled => {
                // After a fast write, the Raft thread would make the next one itself, and hang.
                let member = &cluster.members[*subject];
                member.set_fsync(Fsync::Slow(ATTEMPT_TIMEOUT / 50))?;
                member.client().put("slow", "").await?;
                member.client().put("slow", "").await?;
                member.set_fsync(Fsync::Hung)?;
            }
            ServingState::DiskFull => {
                self.volumes[*subject].fill()?;
                for _ in 0..24 {
                    client.put("filler", &random_text(1_000_000)).await?;
                }
            }
            ServingState::NoEntries => drop_large_packets(cluster, *subject)?,
            ServingState::CannotCommit => {
                // The other follower alone is no quorum, so the leader stays.
                cluster.members[self.third].kill();
                drop_large_packets(cluster, *subject)?;
            }
            ServingState::Corrupt => {
                let member = &mut cluster.members[*subject];
                member.terminate().await?;
                corrupt(&member.data_directory)?;
                member.start().await?;
            }
            ServingState::Damaged => {
                // The repair needs a new connection.
                cluster.drop_packets(&to_peers.opening())?;
                damage_state(&cluster.members[*subject]).await?;
            }
            ServingState::Stalled => {
                let member = &mut cluster.members[*subject];
                member.terminate().await?;
                fs::remove_file(member.data_directory.join("member/first-machine"))?;
                member.spawn()?;
            }
            ServingState::CatchingUp | ServingState::Compiling | ServingState::Unknown => {
                unreachable!("no fault leads here")
            }
        }
        // Most faults show only under a write, which they may hold up.
        drop(within(ATTEMPT_TIMEOUT, client.put("key", &random_text(3_000))).await);
        wait_for_state(&cluster.members[*subject], state).await
    }
}

async fn check(ctx: &TestContext, state: ServingState) -> Result<()> {
    let mut scene = Scene::start(ctx, state).await?;
    let base = Ctl::instarctl()?.in_directory(&ctx.directory);
    let ctl = with_all_endpoints(&base, &scene.cluster);
    commands::prepare(&ctl).await?;
    let machine = scene.cluster.client(scene.leader).machines().await?.active;
    scene.enter(state).await?;
    check_reports(&scene, state).await?;
    if state == ServingState::Corrupt {
        let client = scene.cluster.client(scene.leader);
        until("the alarm is raised", async || Ok(!client.alarms().await?.is_empty())).await?;
    }
    // As in etcd, the alarm CORRUPT stops all writes.
    let takes_writes = !matches!(state, ServingState::Corrupt | ServingState::CannotCommit);
    // A member that is cut off cannot know that the others serve, so it keeps its clients.
    let healthy = [scene.leader, scene.third].map(|at| scene.cluster.members[at].address.clone());
    let ctl = if state == ServingState::NoLeader { base.at(&healthy.join(",")) } else { ctl };
    commands::run_all(&ctl, &machine, takes_writes).await?;
    if state != ServingState::CannotCommit {
        change_membership(&mut scene, state).await?;
    }
    Ok(())
}

/// Every place that shows a member's health agrees.
async fn check_reports(scene: &Scene, state: ServingState) -> Result<()> {
    let member = &scene.cluster.members[scene.subject];
    let serves = state == ServingState::Serving;
    for path in ["/readyz", "/health"] {
        let response = http(&member.address, "GET", path).await?;
        ensure!((response.status == "200") == serves, "{path}: {response:?}");
    }
    let ctl = Ctl::instarctl()?.flags("--command-timeout=3s");
    let own = ctl.at(&member.address);
    let (health, status) =
        tokio::try_join!(own.run("endpoint health"), own.json("endpoint status -w json"))?;
    ensure!(health.succeeded() == serves, "{health:?}");
    ensure!(status[0]["Status"]["errors"].is_null() == serves, "{status}");

    let through = &scene.cluster.members[scene.leader];
    let doctor = ctl.at(&through.address).run("doctor --production=false").await?.stdout;
    let names_member = |line: &str| line.starts_with("MEND") && line.contains(&member.name);
    ensure!(doctor.lines().any(names_member) != serves, "{doctor}");
    let listed = through.client().cluster_status().await?.members;
    let is_subject = |it: &&proto::instar::v1::MemberStatus| {
        it.member.as_ref().is_some_and(|it| it.name == member.name)
    };
    let reported = listed.iter().find(is_subject).context("the member is not listed")?.serving();
    let expected = if state == ServingState::NoLeader { ServingState::Unknown } else { state };
    ensure!(reported == expected, "Cluster.Status reports {reported:?}");
    if !state.stores_entries() {
        let machines = ctl.at(&through.address).succeeds("machine list").await?;
        ensure!(machines.contains("active on 2 of 3"), "{machines}");
    }
    Ok(())
}

/// Each change is made, or is refused because it would cost the quorum or the leader.
async fn change_membership(scene: &mut Scene, state: ServingState) -> Result<()> {
    let Scene { cluster, leader, subject, third, .. } = scene;
    let client = cluster.client(*leader);
    let (subject_id, third_id) =
        (cluster.id(*leader, *subject).await?, cluster.id(*leader, *third).await?);
    let helps_to_commit = state.stores_entries() && state != ServingState::NoLeader;
    let is_unhealthy = |status: tonic::Status| status.message() == "etcdserver: unhealthy cluster";

    client.member_update(subject_id, vec![cluster.members[*subject].peer_url()]).await?;
    let replica = client.add_replica("http://198.18.0.200:2380").await?.member;
    client.member_remove(replica.context("no replica")?.id).await?;
    if state == ServingState::Serving {
        client.move_leader(subject_id).await?;
    } else {
        let term = client.status().await?.raft_term;
        ensure!(client.move_leader(subject_id).await.is_err(), "the member was made the leader");
        ensure!(client.status().await?.raft_term == term, "the refusal has cost an election");
    }
    if helps_to_commit {
        let learner = cluster.add(*leader, true).await?;
        let id = cluster.id(*leader, learner).await?;
        ensure!(client.member_promote(id).await.is_err(), "a learner that never ran was promoted");
        client.member_remove(id).await?;
        client.member_remove(third_id).await?;
    } else {
        let added = client.member_add("http://198.18.0.201:2380", false).await;
        ensure!(added.is_err_and(is_unhealthy), "a voter was added");
        ensure!(
            client.member_remove(third_id).await.is_err_and(is_unhealthy),
            "a voter was removed"
        );
        client.member_remove(subject_id).await?;
    }
    if state != ServingState::Corrupt {
        client.put("key", "after").await?;
    }
    Ok(())
}
