//! Publishes this member's name, client URLs and other attributes in the membership.

use std::sync::Arc;
use std::time::Duration;

use instar_config::logging;
use tokio::sync::Notify;

use super::reconfigure::changer::MembershipChanger;
use super::transport::client::Peers;
use super::types::Member;

/// The longest pause before a member retries publishing its name and URLs.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(20);
/// The retry interval once only attributes that an older leader does not know are missing.
const REPUBLISH_INTERVAL: Duration = Duration::from_secs(1);

/// Retries until the membership has this member's attributes. An older leader drops attributes
/// that it does not know; a later leader will store them, and readiness does not wait for that.
///
/// Notifies `published` once the name, client URLs and data incarnation are stored.
pub async fn publish(
    own: Member,
    peers: Arc<Peers>,
    changer: Arc<MembershipChanger>,
    request_timeout: Duration,
    published: Arc<Notify>,
) {
    loop {
        let (leader_id, applied_index) =
            (peers.status().leader_id(), peers.status().applied_index());
        let membership = peers.status().membership();
        let known = membership.get_node(&peers.own_id()).map(Member::attributes);
        let is_published = known.is_some_and(|known| {
            let own = own.attributes();
            (&known.name, &known.client_urls, &known.data_incarnation)
                == (&own.name, &own.client_urls, &own.data_incarnation)
        });
        if is_published {
            published.notify_one();
            if known.is_some_and(|it| it.environments == own.attributes().environments) {
                return;
            }
        }
        let publishing = async {
            match leader_id {
                Some(leader_id) if leader_id == peers.own_id() => {
                    changer.set_attributes(peers.own_id(), own.clone()).await;
                }
                Some(leader_id) => {
                    if let Err(error) = peers.publish(leader_id, &own).await {
                        logging::debug!(error = %error, "cannot publish this member yet");
                    }
                }
                None => {}
            }
        };
        // Time out, because the leader may change, and this member is not ready until one
        // responds.
        drop(tokio::time::timeout(request_timeout, publishing).await);
        if is_published {
            tokio::time::sleep(REPUBLISH_INTERVAL).await;
            continue;
        }
        // Both the success of a request and the end of what made it fail show up as one of these.
        tokio::select! {
            () = peers.status().wait_leader(|id| id != leader_id) => {}
            () = peers.status().wait_applied(applied_index + 1) => {}
            () = tokio::time::sleep(PUBLISH_INTERVAL) => {}
        }
    }
}
