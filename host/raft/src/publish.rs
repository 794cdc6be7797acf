//! Publishes this member's name, client URLs and other attributes in the membership.

use std::sync::Arc;
use std::time::Duration;

use instar_config::logging;
use tokio::sync::Notify;

use super::reconfigure::changer::MembershipChanger;
use super::transport::client::Peers;
use super::types::{Member, MemberAttributes};

/// The longest pause before a member retries publishing its name and URLs.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(20);
/// The retry interval once only attributes that readiness does not wait for are missing.
const REPUBLISH_INTERVAL: Duration = Duration::from_secs(1);

pub struct Publisher {
    pub own: MemberAttributes,
    pub peers: Arc<Peers>,
    pub changer: Arc<MembershipChanger>,
    pub request_timeout: Duration,
}

impl Publisher {
    /// Retries until the membership has this member's attributes, and again if it loses the member's memory.
    ///
    /// Notifies `published` once the name, client URLs and data incarnation are stored.
    pub async fn run(self, published: Arc<Notify>) {
        let status = self.peers.status();
        let own_id = self.peers.own_id();
        loop {
            let leader_id = status.leader.id();
            let applied_index = status.indices.applied();
            let membership = status.members.latest();
            let known = membership.get_node(&own_id).map(Member::attributes);
            if !known.is_some_and(|known| has_identity(known, &self.own)) {
                self.send(leader_id).await;
                // Both the success of a request and the end of what made it fail show up as one of
                // these.
                tokio::select! {
                    () = status.leader.wait_for(|id| id != leader_id) => {}
                    () = status.indices.wait_applied(applied_index + 1) => {}
                    () = tokio::time::sleep(PUBLISH_INTERVAL) => {}
                }
                continue;
            }
            published.notify_one();
            let applied = status.members.applied();
            let applied = applied.stored.get_node(&own_id).map(Member::attributes);
            if !known.is_some_and(|known| has_rest(known, &self.own)) {
                self.send(leader_id).await;
            } else if applied.is_some_and(|applied| has_rest(applied, &self.own)) {
                // A member that has applied this membership with an older release lacks the field, and writes its
                // next membership without the field if it leads.
                let has_no_memory = |it: &Member| {
                    it.attributes().memory_mib.is_none() && self.own.memory_mib.is_some()
                };
                status.members.wait_for(|it| it.get_node(&own_id).is_some_and(has_no_memory)).await;
            }
            tokio::time::sleep(REPUBLISH_INTERVAL).await;
        }
    }

    /// Times out, because the leader may change, and this member is not ready until one responds.
    async fn send(&self, leader_id: Option<u64>) {
        // Wait until the snapshot is installed: a membership change restarts replication, so the leader would
        // send it again.
        if self.peers.is_installing() {
            return;
        }
        let own_id = self.peers.own_id();
        let own = Member::new(self.own.clone());
        let publishing = async {
            match leader_id {
                Some(leader_id) if leader_id == own_id => {
                    self.changer.set_attributes(own_id, own).await;
                }
                Some(leader_id) => {
                    if let Err(error) = self.peers.publish(leader_id, &own).await {
                        logging::debug!(error = %error, "cannot publish this member yet");
                    }
                }
                None => {}
            }
        };
        drop(tokio::time::timeout(self.request_timeout, publishing).await);
    }
}

fn has_identity(known: &MemberAttributes, own: &MemberAttributes) -> bool {
    (&known.name, &known.client_urls, &known.data_incarnation)
        == (&own.name, &own.client_urls, &own.data_incarnation)
}

fn has_rest(known: &MemberAttributes, own: &MemberAttributes) -> bool {
    (&known.environments, &known.placement, known.memory_mib)
        == (&own.environments, &own.placement, own.memory_mib)
}
