//! Members and connections that are half alive. Each case runs on hosts in network namespaces, whose
//! switch drops or delays single packets. Members use the default timing flags.
//!
//! - `each_lost_connection_is_replaced`: Loses each connection between three members in turn, in each direction, and
//!   compares the longest pause with etcd's.
//! - `commands_beside_each_state`: Puts a member into each serving state, and runs the commands of `instarctl` and the
//!   membership changes. Until you add it to the case, a new state does not compile, and a new command fails the case.
//!   No fault holds a member in `catching_up`, so only the unit test of the decision covers that state.
//!
//! The simulator loses single connections and large writes too, and checks that a healthy majority commits within 20 s.

mod clients;
mod commands;
mod connections;
mod harness;
mod states;
mod undisturbed;

use std::time::Duration;

use anyhow::Result;
use proto::instar::v1::ServingState;
use rand::distr::{Alphanumeric, SampleString};
use tests::case::{Case, TestContext, on_hosts};
use tests::cluster::{Cluster, ClusterSpec, Member, Packets, Program};
use tests::ctl::Ctl;
use tests::wait::until;

use self::clients::{
    etcd_client_leaves_a_full_follower, instarctl_leaves_a_member_without_a_quorum,
    older_clients_retry_a_refused_write,
};
use self::connections::{
    dead_host_loses_its_watchers, doctor_names_a_closed_peer_port,
    each_lost_connection_is_replaced, leader_that_cannot_commit_lets_another_lead,
    lost_connection_for_entries_is_replaced, new_leader_replaces_a_lost_connection,
};
use self::harness::faults_hit_only_their_packets;
use self::states::{
    commands_beside_a_full_follower, commands_beside_each_state,
    full_follower_gives_its_reason_to_a_user, restart_does_not_hide_a_full_follower,
};
use self::undisturbed::{packet_loss_deposes_no_leader, slow_link_is_not_redialled};
use crate::metrics::metric;
use crate::progress;

pub const CASES: &[Case] = &on_hosts(tests::cases![
    progress::faults_hit_only_their_packets: slow,
    progress::lost_connection_for_entries_is_replaced,
    progress::new_leader_replaces_a_lost_connection,
    progress::each_lost_connection_is_replaced: alone slow,
    progress::leader_that_cannot_commit_lets_another_lead: early long,
    progress::doctor_names_a_closed_peer_port: early long,
    progress::dead_host_loses_its_watchers: early slow,
    progress::etcd_client_leaves_a_full_follower: early long,
    progress::older_clients_retry_a_refused_write: compiling slow,
    progress::instarctl_leaves_a_member_without_a_quorum: early,
    progress::commands_beside_a_full_follower: early long,
    progress::full_follower_gives_its_reason_to_a_user: slow,
    progress::restart_does_not_hide_a_full_follower: slow,
    progress::commands_beside_each_state: early slow,
    progress::slow_link_is_not_redialled: early slow,
    progress::packet_loss_deposes_no_leader: early slow,
]);

/// The largest packet that passes a link with a wrong MTU.
const SMALL_PACKET_BYTES: u16 = 1_400;
/// For a request that a fault may hold up.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// What a leader logs when it dials the connection for entries again.
const REDIALS: &str = "the peer answers heartbeats, but gets no entries";
const CANNOT_COMMIT: &str = "this leader cannot commit";

fn spec(ctx: &TestContext, program: Program, members: usize) -> ClusterSpec {
    let directory = ctx.directory.join(format!("{program:?}"));
    ClusterSpec::new(program, members, &directory).with_hosts().with_server_defaults()
}

/// The leader and the two followers.
async fn roles(cluster: &Cluster) -> Result<[usize; 3]> {
    let leader = cluster.leader().await?;
    Ok([leader, (leader + 1) % 3, (leader + 2) % 3])
}

/// Compression saves little of it.
fn random_text(bytes: usize) -> String {
    Alphanumeric.sample_string(&mut rand::rng(), bytes)
}

/// Gives the links between a member and the first three a wrong MTU.
fn drop_large_packets(cluster: &Cluster, at: usize) -> Result<()> {
    let packets = Packets::between(&cluster.hosts(&[at])?, &cluster.hosts(&[0, 1, 2])?);
    cluster.drop_packets(&packets.larger_than(SMALL_PACKET_BYTES))
}

async fn wait_for_state(member: &Member, state: ServingState) -> Result<()> {
    let series = format!("instar_serving_state{{state=\"{}\"}}", state.label());
    let is_in_state = async || Ok(metric(&member.address, &series).await.is_ok_and(|it| it == 1.0));
    until(&format!("{} is in the state {state:?}", member.name), is_in_state).await
}

fn with_all_endpoints(ctl: &Ctl, cluster: &Cluster) -> Ctl {
    ctl.at(&cluster.addresses().join(","))
}
