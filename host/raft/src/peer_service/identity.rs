//! Checks the identity that every peer message carries.
//!
//! Each message names the data directories of both the sender and the receiver, by their random IDs (*data
//! incarnations*). The check therefore covers both directions: a member that has lost its data, and so has
//! forgotten its votes, can neither ask for a vote nor grant one.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use instar_env::Bug;
use parking_lot::Mutex;
use proto::instar::log::History;
use proto::instar::peer as pb;
use tonic::Status;

use crate::history;
use crate::transport::client::Peers;
use crate::transport::rejection::Rejection;

/// Checks the sender's identity. Each rejection tells the sender's operator what is wrong.
#[derive(Clone)]
pub struct IdentityCheck {
    peers: Arc<Peers>,
    request_timeout: Duration,
    /// The last other member that a message was addressed to, so that retries are not logged.
    wrong_recipient: Arc<AtomicU64>,
    /// Likewise, the last foreign history.
    foreign_history: Arc<Mutex<Option<History>>>,
}

impl IdentityCheck {
    pub fn new(peers: Arc<Peers>, request_timeout: Duration) -> Self {
        Self {
            peers,
            request_timeout,
            wrong_recipient: Arc::default(),
            foreign_history: Arc::default(),
        }
    }

    /// Returns the sender's member ID, and records its clock value.
    pub fn admit(&self, identity: Option<&pb::Identity>) -> Result<u64, Status> {
        let identity = identity
            .ok_or_else(|| Status::invalid_argument("the message has no sender identity"))?;
        let cluster_id = self.peers.cluster_id();
        let own_id = self.peers.own_id();
        let from = identity.from_member_id;
        if identity.cluster_id != cluster_id {
            return Err(Rejection::OtherCluster.into_status(&format!(
                "member {from:x} belongs to cluster {:x}, this member to \
                 {:x}; check --initial-cluster and --initial-cluster-token on both",
                identity.cluster_id, cluster_id
            )));
        }
        if identity.to_member_id != own_id {
            self.log_wrong_recipient(from, identity.to_member_id);
            // An old copy of a directory may know only members that have been replaced since. A
            // member that has not applied its own addition cannot tell the histories apart yet.
            let is_added = self.peers.status().members.applied().stored.get_node(&own_id).is_some();
            if is_added && self.check_history(identity).is_ok() {
                self.check_not_removed(from)?;
            }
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
        // First, because the membership of another history says nothing about the sender.
        self.check_history(identity)?;
        self.check_data(identity)?;
        self.peers.timestamps().hear(from, identity.clock_ms);
        Ok(from)
    }

    /// Like `admit`, for a request to the leader, which knows every member. A replica of an earlier
    /// cluster would otherwise get a read index, and serve its own data at that index.
    pub fn admit_member(&self, identity: Option<&pb::Identity>) -> Result<u64, Status> {
        let from = self.admit(identity)?;
        if self.peers.status().members.latest().get_node(&from).is_none() {
            return Err(Status::permission_denied(format!(
                "{from:x} is not a member of the cluster"
            )));
        }
        Ok(from)
    }

    fn check_history(&self, identity: &pb::Identity) -> Result<(), Status> {
        let Some((own, theirs)) = self.peers.history().zip(identity.history) else { return Ok(()) };
        if !history::are_foreign(&own, &theirs) || Bug::HistoryIgnored.is_planted() {
            return Ok(());
        }
        let reason = format!(
            "member {:x} has {}, but member {:x} has {}",
            identity.from_member_id,
            history::describe(&theirs),
            identity.to_member_id,
            history::describe(&own)
        );
        let applied = self.peers.status().members.applied();
        let is_removed = applied.removed.contains(&identity.from_member_id);
        let rejection = if is_removed && history::descends_from(&own, &theirs) {
            Rejection::RemovedByForce
        } else {
            Rejection::OtherHistory
        };
        self.peers.status().foreign_call.store(Some(Arc::new((Instant::now(), reason.clone()))));
        let mut logged = self.foreign_history.lock();
        if logged.replace(theirs) != Some(theirs) {
            tracing::warn!(
                reason,
                "ignoring a member of another history; stop the one that is not wanted"
            );
        }
        Err(rejection.into_status(&reason))
    }

    fn check_not_removed(&self, from: u64) -> Result<(), Status> {
        if self.peers.status().members.applied().removed.contains(&from) {
            return Err(Rejection::Removed.into_status(&format!(
                "member {from:x} has been permanently removed from the cluster"
            )));
        }
        Ok(())
    }

    /// Checks that the sender is still a member, and that both have the data that the other knows.
    fn check_data(&self, identity: &pb::Identity) -> Result<(), Status> {
        let from = identity.from_member_id;
        self.check_not_removed(from)?;
        let membership = self.peers.status().members.latest();
        // An unknown member may be new: it can become leader before this member learns of it.
        let known = membership.get_node(&from).map(|member| &member.attributes().data_incarnation);
        if known.is_some_and(|known| !known.is_empty() && *known != identity.data_incarnation) {
            return Err(Rejection::LostData.into_status(&format!(
                "member {from:x} has lost its data since it joined, including its votes and \
                 acknowledged entries; remove it from the cluster and add it as a new member"
            )));
        }
        let expected = &identity.expected_incarnation;
        let is_other = !expected.is_empty() && expected != self.peers.data_incarnation();
        if is_other && !Bug::LostMemberVotes.is_planted() {
            return Err(Status::permission_denied(format!(
                "member {:x} no longer has the data directory that member {from:x} knows",
                identity.to_member_id
            )));
        }
        if known.is_some() {
            let state = self.peers.state(from);
            state
                .check_release()
                .map_err(|error| Status::failed_precondition(error.to_string()))?;
            state.note_contact();
        }
        Ok(())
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
