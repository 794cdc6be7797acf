//! Checks the identity that every peer message carries.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use proto::instar::peer as pb;
use tonic::Status;

use crate::raft::transport::client::Peers;
use crate::raft::transport::peer_state::CLUSTER_MISMATCH;

/// Checks the sender's identity. Each rejection tells the sender's operator what is wrong.
#[derive(Clone)]
pub struct IdentityCheck {
    peers: Arc<Peers>,
    request_timeout: Duration,
    /// The last other member that a message was addressed to, so that retries are not logged.
    wrong_recipient: Arc<AtomicU64>,
}

impl IdentityCheck {
    pub fn new(peers: Arc<Peers>, request_timeout: Duration) -> Self {
        Self { peers, request_timeout, wrong_recipient: Arc::default() }
    }

    /// Returns the sender's member ID, and records its clock value.
    pub fn admit(&self, identity: Option<&pb::Identity>) -> Result<u64, Status> {
        let identity = identity
            .ok_or_else(|| Status::invalid_argument("the message has no sender identity"))?;
        let (cluster_id, own_id) = (self.peers.cluster_id(), self.peers.own_id());
        let from = identity.from_member_id;
        if identity.cluster_id != cluster_id {
            return Err(Status::permission_denied(format!(
                "{CLUSTER_MISMATCH}: member {from:x} belongs to cluster {:x}, this member to \
                 {:x}; check --initial-cluster and --initial-cluster-token on both",
                identity.cluster_id, cluster_id
            )));
        }
        if identity.to_member_id != own_id {
            self.log_wrong_recipient(from, identity.to_member_id);
            return Err(Status::permission_denied(format!(
                "member {from:x} expected member {:x} at this address, but this is {:x}; check \
                 the peer URLs",
                identity.to_member_id, own_id
            )));
        }
        if from == own_id {
            return Err(Status::permission_denied(
                "this member connected to itself; check the peer URLs",
            ));
        }
        if self.peers.status().members.applied().removed.contains(&from) {
            // No other rejection uses this code: see `PeerError::eviction`.
            return Err(Status::not_found(format!(
                "member {from:x} has been permanently removed from the cluster"
            )));
        }
        // An unknown member may be new: it can become leader before this member learns of it.
        if let Some(member) = self.peers.status().members.latest().get_node(&from) {
            let known = &member.attributes().data_incarnation;
            if !known.is_empty() && *known != identity.data_incarnation {
                return Err(Status::data_loss(format!(
                    "member {from:x} has lost its data since it joined, including its votes and \
                     acknowledged entries; remove it from the cluster and add it as a new member"
                )));
            }
            self.peers.state(from).note_contact();
        }
        self.peers.timestamps().hear(from, identity.clock_ms);
        Ok(from)
    }

    /// etcd's wording, from which Bitnami's entrypoint learns that this member has been replaced.
    fn log_wrong_recipient(&self, from: u64, to: u64) {
        if self.wrong_recipient.swap(to, Ordering::Relaxed) != to {
            tracing::warn!(
                "local-member-id" = format!("{:x}", self.peers.own_id()),
                "remote-peer-id-header" = format!("{to:x}"),
                "remote-peer-id-from" = format!("{from:x}"),
                "ignored streaming request; ID mismatch"
            );
        }
    }

    /// The time left before the client behind this message times out. `None` if it may have
    /// already.
    pub fn time_left(&self, identity: Option<&pb::Identity>) -> Option<Duration> {
        let age = self.peers.timestamps().age(identity?.heard_clock_ms);
        self.request_timeout.checked_sub(age)
    }
}
