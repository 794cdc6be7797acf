//! Everything that the decision of a starting member depends on, and its possible results.

use std::time::Duration;

use bytes::Bytes;
use instar_config::{AutoJoin, ClusterState, Url};
use instar_raft::joining::place::NoPlace;
use instar_raft::joining::record::Record;
use instar_raft::joining::survey::Answer;
use instar_storage::Earlier;

use crate::server::refusals::{JoinError, Refused};

#[derive(Debug, Clone)]
pub struct Facts {
    pub flags: Flags,
    pub disk: Disk,
    /// The files that were set aside at an earlier start.
    pub set_aside: Option<Record>,
    /// Whether `--wal-dir` has a log of a member that was in this data directory.
    pub has_earlier_log: bool,
    /// Whether the files of a new member could be written.
    pub is_writable: bool,
    /// The other members of `--initial-cluster`, and those that the files name.
    pub peers: Vec<Peer>,
    /// Who answers at this member's own peer URLs.
    pub own_address: Answer,
    /// A member that is not in `--initial-cluster`, and has called this one as its peer.
    pub caller: Option<u64>,
    pub archive: Archive,
    /// Without `--auto-join`: what the latest member list says about this member.
    pub added: Option<Result<Joined, JoinError>>,
    /// The member whose place the leader has refused, because it still answers.
    pub still_answers: Option<u64>,
    /// The data incarnation with which this member asks to join.
    pub incarnation: [u8; 16],
    /// For how long it has asked and listened.
    pub waited: Duration,
}

#[derive(Debug, Clone)]
pub struct Flags {
    pub name: String,
    pub peer_urls: Vec<String>,
    /// The IDs that follow from `--initial-cluster`.
    pub cluster_id: u64,
    pub member_id: u64,
    pub state: ClusterState,
    pub auto_join: Option<AutoJoin>,
    pub forces_new_cluster: bool,
    pub election_timeout: Duration,
}

#[derive(Debug, Clone)]
pub enum Disk {
    Empty,
    /// The record is read only with `--force-new-cluster`.
    Usable(Record),
    /// The link to the log on the disk of `--wal-dir` is dangling.
    LogDiskMissing,
    Unusable(Fault, Record),
}

/// Why a member cannot go on under its ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Its log or its identity is lost, or its leader has found the log outdated.
    Damaged,
    /// A peer has said that the ID was removed, or belongs to another data directory. That peer may be
    /// of another cluster with the same IDs.
    Disowned,
    RemovedByForce,
    /// It was admitted, but has received nothing.
    NeverJoined,
}

#[derive(Debug, Clone)]
pub struct Peer {
    pub name: String,
    pub urls: Vec<Url>,
    /// Whether the files name it as a voter.
    pub is_voter: bool,
    pub answer: Answer,
}

/// What the archive has of a cluster with the ID in the flags. Only founding depends on it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Archive {
    /// Also without an archive.
    Nothing,
    /// With the reason.
    Unknown(String),
    HasCluster,
}

/// The identity that a joining member takes on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Joined {
    pub cluster_id: u64,
    pub member_id: u64,
    /// The state machine that the cluster's log starts with. Empty if the peer does not know it.
    pub first_machine: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Start with the files as they are.
    Serve,
    /// Start as the only member.
    Force,
    Found,
    /// Take the ID that an operator has added.
    Enter(Joined),
    /// Ask the leader for a place.
    Join(Join),
    /// Change nothing, and decide again when a fact changes.
    Wait(Wait),
    Exit(Exit),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Join {
    /// The index of the peer whose answer is the leader's.
    pub peer: usize,
    /// The member that it replaces, or 0.
    pub member_id: u64,
    /// This happens only after the leader has agreed.
    pub files: OldFiles,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OldFiles {
    None,
    /// They have nothing from a cluster.
    Delete,
    SetAside(Earlier),
}

/// What a member waits for. `explain` has the messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Wait {
    /// Requests are in flight, or it still listens for callers.
    Answers,
    LogDisk,
    /// Other members know of data, but have no leader.
    Quorum,
    /// It has or had data, and no member that it knows of says anything about a cluster.
    Cluster,
    /// It could found the cluster, once all initial members can.
    InitialMembers,
    /// It would found the cluster, but for this sign that one exists.
    NotFounding(Sign),
    /// Leaders of two clusters answer, and either could be meant.
    OneCluster,
    /// The leader does not know its name, and it may not ask to be added.
    Addition,
    Place(NoPlace),
    /// The cluster that answers is not known to continue its data.
    OwnCluster,
    /// It would take the place of its successor, but cannot confirm that it has that one's address.
    OwnAddress,
    /// Another member is about to force a new cluster too.
    OneForcedMember,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sign {
    FlagExisting,
    FlagReplica,
    SetAside,
    EarlierLog,
    Caller(u64),
    Archive,
    /// The archive cannot be listed.
    ArchiveUnknown,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Exit {
    /// With the error that has made the files unusable, or the disk unwritable.
    Disk,
    Join(JoinError),
    Refused(Refused),
}

impl Facts {
    pub fn answers(&self) -> impl Iterator<Item = &Answer> + Clone {
        self.peers.iter().map(|peer| &peer.answer)
    }

    pub fn has_pending_answers(&self) -> bool {
        self.answers().any(|answer| matches!(answer, Answer::Pending))
    }
}
