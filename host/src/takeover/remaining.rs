//! After a take-over, looks for members that still run etcd.
//!
//! Such a member has no quorum, but its clients stay connected to it and cannot renew their leases.
//! While a voter still runs etcd, lease timers are therefore paused, for at most
//! `limits::TAKEOVER_LEASE_HOLD` after this process started. Every member pauses its timers, so a
//! change of leader makes no difference. The pause can only lengthen a lease.

use std::sync::Arc;

use futures_util::future::join_all;
use instar_etcd::majority::label;
use instar_raft::{MemberRecord, MemberStatus, MembershipStatus};
use instar_storage::host_table::{HOST_TABLE, TAKEN_OVER_ROW};
use instar_storage::{Tables, Views};
use tokio::time::{Instant, sleep};

use super::forward::EtcdPeers;
use super::notice::Notice;
use crate::limits;

/// Ends once every member has run Instar, and at once in a cluster that was not taken over.
pub async fn watch(status: Arc<MemberStatus>, views: Views, peers: EtcdPeers) {
    let is_taken_over = views.latest().get(HOST_TABLE, TAKEN_OVER_ROW, &mut |_| ());
    match is_taken_over {
        Ok(true) => {
            let hold = |is_held| status.quorum_clock.set_stopped(is_held);
            follow(|| on_etcd(&status.members, &peers), hold).await;
        }
        Ok(false) => {}
        Err(error) => status.exit.storage_failed(&error),
    }
}

/// The members that run etcd. `None` if none can, because all have run Instar.
async fn on_etcd(membership: &MembershipStatus, peers: &EtcdPeers) -> Option<Vec<MemberRecord>> {
    let members = membership.applied().without_data();
    if members.is_empty() {
        return None;
    }
    let found = join_all(members.into_iter().map(|member| if_on_etcd(member, peers))).await;
    Some(found.into_iter().flatten().collect())
}

async fn if_on_etcd(member: MemberRecord, peers: &EtcdPeers) -> Option<MemberRecord> {
    for url in &member.peer_urls {
        if peers.members(url).await.is_some() {
            return Some(member);
        }
    }
    None
}

async fn follow<F>(on_etcd: impl Fn() -> F, hold_leases: impl Fn(bool))
where
    F: Future<Output = Option<Vec<MemberRecord>>>,
{
    let until = Instant::now() + limits::TAKEOVER_LEASE_HOLD;
    let mut notice = Notice::default();
    while let Some(members) = on_etcd().await {
        // etcd's learners renew no leases.
        let is_held = Instant::now() < until && members.iter().any(|member| !member.is_learner);
        hold_leases(is_held);
        let names: Vec<String> = members.iter().map(|it| label(it.id, &it.name)).collect();
        let leases = if is_held { "; no lease expires meanwhile" } else { "" };
        let text = match names.join(", ") {
            names if names.is_empty() => names,
            names => format!(
                "etcd still runs on {names}, and cannot serve its clients; stop it now, and start \
                 Instar there{leases}"
            ),
        };
        if notice.is_due(&text) {
            tracing::warn!("{text}");
        }
        sleep(limits::ETCD_POLL_INTERVAL).await;
    }
    hold_leases(false);
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use super::*;

    /// For how long leases are held if one member runs etcd for `runs_etcd`, and Instar much later.
    async fn held(is_learner: bool, runs_etcd: Duration) -> Duration {
        let (peer_urls, client_urls) = (Vec::new(), Vec::new());
        let member =
            MemberRecord { id: 1, peer_urls, client_urls, is_learner, ..Default::default() };
        let (start, released) = (Instant::now(), Cell::new(None));
        let on_etcd = || {
            let found = Vec::from_iter((start.elapsed() < runs_etcd).then(|| member.clone()));
            std::future::ready((start.elapsed() < runs_etcd * 2).then_some(found))
        };
        let hold = |is_held: bool| {
            released.set(released.get().or(Some(start.elapsed())).filter(|_| !is_held));
        };
        follow(on_etcd, hold).await;
        released.get().expect("leases are held for good")
    }

    #[tokio::test(start_paused = true)]
    async fn leases_are_held_while_a_voter_runs_etcd_and_no_longer_than_the_limit() {
        let (brief, limit) = (limits::ETCD_POLL_INTERVAL * 10, limits::TAKEOVER_LEASE_HOLD);
        assert_eq!(held(false, brief).await, brief);
        assert_eq!(held(false, limit * 2).await, limit);
        assert_eq!(held(true, brief).await, Duration::ZERO);
    }
}
