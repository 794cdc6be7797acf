//! Publishes this member's name, client URLs and other attributes in the membership.

use std::sync::Arc;
use std::time::Duration;

use instar_config::logging;
use tokio::sync::Notify;

use super::peer_service::PeerHandler;
use super::reconfigure::changer::MembershipChanger;
use super::transport::client::Peers;
use super::types::{Member, MemberAttributes};

/// The longest pause before a member retries publishing its name and URLs.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(20);
/// The retry interval once only attributes that readiness does not wait for are missing.
const REPUBLISH_INTERVAL: Duration = Duration::from_secs(1);
const PLACEMENT_REFUSED: &str = "--zone and --leader-priority have no effect until the upgrade is \
    finalised, because earlier releases would drop them: run `instarctl upgrade finalise`";

pub struct Publisher {
    pub own: MemberAttributes,
    pub peers: Arc<Peers>,
    pub changer: Arc<MembershipChanger>,
    pub handler: Arc<dyn PeerHandler>,
    pub request_timeout: Duration,
}

impl Publisher {
    /// Retries until the membership has this member's attributes. An older leader drops attributes
    /// that it does not know; a later leader will store them, and readiness does not wait for that.
    ///
    /// Notifies `published` once the name, client URLs and data incarnation are stored.
    pub async fn run(self, published: Arc<Notify>) {
        let status = self.peers.status();
        let own_id = self.peers.own_id();
        let mut has_warned = false;
        loop {
            let leader_id = status.leader.id();
            let applied_index = status.indices.applied();
            let membership = status.members.latest();
            let environment = self.handler.environment();
            let known = membership.get_node(&own_id).map(Member::attributes);
            let mut own = self.own.clone();
            if !environment.is_some_and(|it| it.rules().has_placement) {
                own.placement = known.map(|it| it.placement.clone()).unwrap_or_default();
            }
            if !known.is_some_and(|known| has_identity(known, &own)) {
                self.send(leader_id, own).await;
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
            let is_refused = environment.is_some() && own.placement != self.own.placement;
            if is_refused && !std::mem::replace(&mut has_warned, true) {
                tracing::warn!("{PLACEMENT_REFUSED}");
            }
            let applied = status.members.applied();
            let applied = applied.stored.get_node(&own_id).map(Member::attributes);
            if !known.is_some_and(|known| has_rest(known, &own)) {
                self.send(leader_id, own).await;
            } else if applied.is_some_and(|applied| has_rest(applied, &self.own)) {
                return;
            }
            tokio::time::sleep(REPUBLISH_INTERVAL).await;
        }
    }

    /// Times out, because the leader may change, and this member is not ready until one responds.
    async fn send(&self, leader_id: Option<u64>, own: MemberAttributes) {
        // Wait until the snapshot is installed: a membership change restarts replication, so the leader would
        // send it again.
        if self.peers.is_installing() {
            return;
        }
        let own_id = self.peers.own_id();
        let own = Member::new(own);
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
    (&known.environments, &known.placement) == (&own.environments, &own.placement)
}
