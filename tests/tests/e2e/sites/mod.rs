//! Clusters that span sites: replicas, leader priorities, and the loss of a zone.

mod priorities;
mod replicas;
mod zones;

use anyhow::Result;
use tests::case::{Case, TestContext};
use tests::cluster::{Cluster, ClusterSpec, Program};
use tests::wait::until;

use crate::slow::write_until_purged;

pub const CASES: &[Case] = &tests::cases![
    replicas::replica_serves_the_whole_api_until_it_is_promoted: main,
    replicas::cut_off_replica_says_so_and_holds_nothing_back,
    replicas::replica_takes_over_after_the_loss_of_all_voters,
    replicas::full_or_diverged_replica_stops_only_itself,
    priorities::leader_stays_while_the_preferred_one_misses_a_voter: slow,
    priorities::leader_goes_home_unless_an_operator_has_moved_it: early long,
    zones::cluster_survives_the_loss_and_return_of_a_zone: early slow,
];

/// A cluster with links, a short log, and one voter for each of these zones. `a` has the highest
/// leader priority, and `b` the next.
fn in_zones(ctx: &TestContext, zones: &[&str]) -> Result<Cluster> {
    let spec = ClusterSpec::new(Program::Instar, zones.len(), &ctx.directory)
        .with_links()
        .flag("leader-priority", "a=2,b=1")
        .flag("snapshot-count", 100)
        .flag("snapshot-catchup-entries", 100);
    let mut cluster = spec.prepare()?;
    for (member, zone) in cluster.members.iter_mut().zip(zones) {
        member.flags.push(format!("--zone={zone}"));
    }
    Ok(cluster)
}

/// Writes until a member has purged all entries that it has now, and one more.
async fn purge_log(cluster: &Cluster, at: usize) -> Result<()> {
    let index = cluster.client(at).status().await?.raft_index;
    write_until_purged(cluster, at, index + 1).await
}

/// Waits until one of these members leads.
async fn wait_for_leader(cluster: &Cluster, among: &[usize]) -> Result<()> {
    let leads = async || Ok(among.contains(&cluster.leader().await?));
    until(&format!("one of {among:?} leads"), leads).await
}
