//! Assigns a history ID (`instar_raft::history`) to a new, restored or upgraded cluster. The ID
//! distinguishes a cluster from its restored copies.
//!
//! Invariant: a restored cluster serves no client and fires no timer before its history has begun, because
//! those would get revisions that the old history has used.

use std::sync::Arc;
use std::time::Duration;

use instar_apply::host_table;
use instar_apply::machine::environment;
use instar_config::{Environment, logging};
use instar_env::tick;
use instar_raft::history;
use instar_raft::status::MemberStatus;
use instar_storage::Views;

use super::Node;

/// How often a member of a cluster without a history checks whether it can begin one.
const INTERVAL: Duration = Duration::from_millis(100);

/// Runs on the Raft runtime until the history has an ID.
pub async fn begin(node: Arc<Node>, views: Views) {
    while let current = node.status.members.applied().history
        && current.is_none_or(|history| history.id == 0)
    {
        let has_term = history::term_to_begin(current, node.status.leader.term()).is_none();
        if node.status.leader.leads() && has_term && (current.is_some() || is_served(&views)) {
            let skip = current.filter(|it| it.skips_revisions).map(|_| history::skip_now());
            let command = history::begin_command(false, skip);
            if let Err(error) = node.own_handle().propose_for_host(command).await {
                logging::debug!(%error, "the history has not begun yet");
            }
        }
        tick::sleep(INTERVAL).await;
    }
}

/// Waits until the history of a restored cluster has begun on this member.
pub(crate) async fn wait_begun(status: &MemberStatus) {
    while let applied_index = status.indices.applied()
        && history::is_pending(status.members.applied().history)
    {
        status.indices.wait_applied(applied_index + 1).await;
    }
}

/// Whether the cluster has left the environments of earlier releases, some of which have no history. A
/// state that cannot be read is being repaired, and is read again later.
fn is_served(views: &Views) -> bool {
    let slots = host_table::slots(&*views.latest());
    slots.is_ok_and(|slots| environment::of(&slots) >= Environment::PREVIOUS)
}
