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
    /// What is recorded in `member.set-aside`, the directory to which an earlier start moved unusable data.
    pub set_aside: Option<Record>,
    /// Whether `--wal-dir` has a log of a member that was in this data directory.
    pub has_earlier_log: bool,
    /// Whether the files of a new member could be written.
    pub is_writable: bool,
    /// The other members of `--initial-cluster`, and the members that the data directory lists.
    pub peers: Vec<Peer>,
    /// The response from this member's own peer URLs. It shows whether they lead to this process or to
    /// another.
    pub own_address: Answer,
    /// The ID of a member that is not in `--initial-cluster`, and has contacted this member as a peer.
    pub caller: Option<u64>,
    pub archive: Archive,
    /// Without `--auto-join`: the result of looking this member up in the latest member list from a peer.
    pub added: Option<Result<Joined, JoinError>>,
    /// The ID of the member that the leader has refused to replace with this one, because that member still
    /// responds.
    pub still_answers: Option<u64>,
    /// The random ID of the data directory (its incarnation) with which this member asks to join.
    pub incarnation: [u8; 16],
    /// For how long this member has been querying its peers and listening for their requests.
    pub waited: Duration,
}

#[derive(Debug, Clone)]
pub struct Flags {
    pub name: String,
    pub peer_urls: Vec<String>,
    /// The cluster ID and the member ID that are computed from `--initial-cluster`.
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
    /// The member can start from its files. The record is empty unless `--force-new-cluster` is set.
    Usable(Record),
    /// The link to the log on the disk of `--wal-dir` is dangling.
    LogDiskMissing,
    Unusable(Fault, Record),
}

/// Why a member cannot go on under its ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The member's log or identity file is lost, or the leader has found the log outdated.
    Damaged,
    /// A peer has said that the ID was removed, or belongs to another data directory. That peer may be
    /// of another cluster with the same IDs.
    Disowned,
    RemovedByForce,
    /// The cluster has admitted the member, but the member has received no log entry.
    NeverJoined,
}

#[derive(Debug, Clone)]
pub struct Peer {
    pub name: String,
    pub urls: Vec<Url>,
    /// Whether the data directory lists this peer as a voter.
    pub is_voter: bool,
    pub answer: Answer,
}

/// Whether the archive has data of the cluster ID that follows from the flags. This affects only the decision
/// to create a new cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Archive {
    /// The archive has no data of this cluster, or no archive is configured.
    Nothing,
    /// The archive has not responded yet, or cannot be listed. The string is the reason.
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
    /// Start as the only member, for `--force-new-cluster`.
    Force,
    Found,
    /// Join under the member ID that an operator has added with `member add`.
    Enter(Joined),
    /// Ask the leader to add this member, or to replace another member with it.
    Join(Join),
    /// Change nothing, and decide again when a fact changes.
    Wait(Wait),
    Exit(Exit),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Join {
    /// The index of the peer through which the leader was found.
    pub peer: usize,
    /// The ID of the member to replace, or 0 to be added as a new member.
    pub member_id: u64,
    /// What to do with this member's existing files, once the leader has admitted the member.
    pub files: OldFiles,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OldFiles {
    None,
    /// Delete the files, which hold no data from a cluster.
    Delete,
    SetAside(Earlier),
}

/// What a member waits for. `explain` has the messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Wait {
    /// Requests to peers are in flight, or the member still listens for peers that may contact it.
    Answers,
    LogDisk,
    /// Other members have data, but no leader.
    Quorum,
    /// The member's files are unusable, and no peer reports a running cluster.
    Cluster,
    /// The member could create the cluster, and waits until all initial members can too.
    InitialMembers,
    /// The member does not create a cluster, because of this evidence that the cluster already exists.
    NotFounding(Sign),
    /// The leaders of two clusters respond, and the member could belong to either.
    OneCluster,
    /// The leader has no member of this name, and this member may only replace one. An operator must run
    /// `member add`.
    Addition,
    Place(NoPlace),
    /// A cluster responds, but is not known to have all of this member's data.
    OwnCluster,
    /// The cluster lists another ID at this member's peer URL. The member would replace that ID, but cannot
    /// confirm that the URL leads to this process.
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
    /// The member's files are unusable or its disk is unwritable, and it exits with that error.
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
