//! The types that openraft is instantiated with, and their protobuf encoding.
//!
//! openraft's serde format is not stable, so everything that is stored or sent uses the
//! `instar.log` messages. Conversions to protobuf cannot fail. Conversions from it check every
//! field.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use instar_config::{Environment, Placement};
use openraft::entry::EntryPayload;
use openraft::impls::leader_id_adv;
use openraft::raft::AppendEntriesRequest;
use openraft::{OptionalSend, RaftTypeConfig};
use prost::Message;
use proto::instar::log as pb;
use thiserror::Error;

/// Instar's instantiation of openraft.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type D = Command;
    /// Outcomes bypass openraft: see `waiters`.
    type R = ();
    type NodeId = u64;
    type Node = Member;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<u64, Member>;
    type Payload = EntryPayload<Command, Membership>;
    type Entry = openraft::Entry<LeaderId, Self::Payload>;
    type AsyncRuntime = openraft::impls::TokioRuntime;
    type Responder<T>
        = openraft::impls::ProgressResponder<Self, T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

pub type LeaderId = leader_id_adv::LeaderId<u64, u64>;
pub type LogId = openraft::LogId<LeaderId>;
pub type Vote = openraft::Vote<LeaderId>;
pub type Membership = openraft::Membership<u64, Member>;
pub type StoredMembership = openraft::StoredMembership<LeaderId, Membership>;
pub type Entry = openraft::alias::EntryOf<TypeConfig>;

/// Identifies a command's waiter: one request of one process incarnation of one member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ProposalId {
    pub member_id: u64,
    pub incarnation: u64,
    pub request_id: u64,
}

/// The payload of a normal log entry.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Command {
    pub origin: ProposalId,
    /// Replicated time in milliseconds, stamped by the leader.
    pub time_ms: u64,
    /// The leader's wall clock, for modules.
    pub wall_time_ms: u64,
    /// Whether the leader refused writes for lack of disk space, for modules.
    pub disks_are_full: bool,
    /// The memory of the smallest member in the leader's membership, for modules.
    pub least_memory_mib: Option<NonZeroU32>,
    pub request: Bytes,
    /// The only term in which the command takes effect, or 0 for any term.
    pub only_in_term: u64,
    /// The request is a `HostCommand`, which the host executes instead of the state machine.
    pub for_host: bool,
}

impl Command {
    /// A command that the host executes itself.
    pub fn of_host(kind: proto::instar::log::host_command::Kind) -> Self {
        let request = proto::instar::log::HostCommand { kind: Some(kind) }.encode_to_vec().into();
        Self { request, for_host: true, ..Self::default() }
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "command of {} bytes at {} ms", self.request.len(), self.time_ms)
    }
}

/// A command that is waiting to enter the log.
#[derive(Debug)]
pub struct Proposal {
    pub command: Command,
    /// When its waiter times out. The command must not be proposed after that.
    pub deadline: Instant,
}

/// A member's attributes. Reference-counted, because openraft clones them on every metrics update.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Member(Arc<MemberAttributes>);

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MemberAttributes {
    /// Empty until the member has published itself.
    pub name: String,
    pub peer_urls: Vec<String>,
    /// Whether it stays a learner. Any other member becomes a voter as soon as it has caught up.
    pub is_learner: bool,
    /// Empty until the member has published itself.
    pub client_urls: Vec<String>,
    /// Identifies the member's data directory. Empty until the member has published itself.
    pub data_incarnation: Bytes,
    /// The execution environments that it supports. For an added member, empty until it has
    /// published itself.
    pub environments: Vec<String>,
    /// Whether it is a learner that serves the whole API.
    pub is_replica: bool,
    pub placement: Placement,
    /// Its memory limit, or else its host's memory. `None` until it has published that.
    pub memory_mib: Option<NonZeroU32>,
}

impl Member {
    pub fn new(attributes: MemberAttributes) -> Self {
        Self(Arc::new(attributes))
    }

    /// A member of a new cluster. Until it publishes itself it is assumed to run this binary, so
    /// that a majority is enough to settle the execution environment. An older binary that starts
    /// later stalls at that entry.
    pub fn initial(name: String, peer_urls: Vec<String>) -> Self {
        let environments = Environment::supported_names();
        Self::new(MemberAttributes { name, peer_urls, environments, ..MemberAttributes::default() })
    }

    pub fn attributes(&self) -> &MemberAttributes {
        &self.0
    }
}

/// A member's leader priority. 0 if it is not a member.
pub fn priority(membership: &StoredMembership, id: u64) -> u32 {
    membership.get_node(&id).map_or(0, |member| member.attributes().placement.leader_priority)
}

/// The memory of the smallest member. One that is down counts too, because it will apply the same entries.
pub fn least_memory_mib(membership: &StoredMembership) -> Option<NonZeroU32> {
    membership.nodes().filter_map(|(_, member)| member.attributes().memory_mib).min()
}

/// A malformed peer message or log record.
#[derive(Debug, Error)]
pub enum DecodeError {
    #[error("invalid protobuf message: {0}")]
    NotProtobuf(#[from] prost::DecodeError),
    #[error("missing {0}")]
    Missing(&'static str),
    #[error("invalid membership: {0}")]
    Membership(String),
    #[error("entry {0} does not follow the entry before it")]
    Gap(u64),
}

impl From<DecodeError> for io::Error {
    fn from(error: DecodeError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// The entry's command, unless it is a blank entry or a membership change.
pub fn command(entry: &Entry) -> Option<&Command> {
    match &entry.payload {
        EntryPayload::Normal(command) => Some(command),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    }
}

/// The entry's membership, if it is a membership change.
pub fn membership(entry: &Entry) -> Option<&Membership> {
    match &entry.payload {
        EntryPayload::Membership(membership) => Some(membership),
        EntryPayload::Blank | EntryPayload::Normal(_) => None,
    }
}

/// An entry that carries a command.
#[cfg(any(test, feature = "testing"))]
pub fn command_entry(log_id: LogId, command: Command) -> Entry {
    Entry { log_id, payload: EntryPayload::Normal(command) }
}

/// The ID of a request's last entry, or its `prev_log_id` if it has no entries.
pub fn end_of(request: &AppendEntriesRequest<TypeConfig>) -> Option<LogId> {
    request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id)
}

pub fn leader_id_to_pb(leader: &LeaderId) -> pb::LeaderId {
    pb::LeaderId { term: leader.term, member_id: leader.node_id }
}

fn leader_id_from_pb(leader: Option<pb::LeaderId>) -> Result<LeaderId, DecodeError> {
    let leader = leader.ok_or(DecodeError::Missing("leader"))?;
    Ok(LeaderId { term: leader.term, node_id: leader.member_id })
}

pub fn log_id_to_pb(log_id: &LogId) -> pb::LogId {
    pb::LogId { leader: Some(leader_id_to_pb(&log_id.leader_id)), index: log_id.index }
}

pub fn log_id_from_pb(log_id: pb::LogId) -> Result<LogId, DecodeError> {
    Ok(LogId { leader_id: leader_id_from_pb(log_id.leader)?, index: log_id.index })
}

pub fn optional_log_id_from_pb(log_id: Option<pb::LogId>) -> Result<Option<LogId>, DecodeError> {
    log_id.map(log_id_from_pb).transpose()
}

pub fn vote_to_pb(vote: &Vote) -> pb::Vote {
    pb::Vote { leader: Some(leader_id_to_pb(&vote.leader_id)), committed: vote.committed }
}

pub fn vote_from_pb(vote: Option<pb::Vote>) -> Result<Vote, DecodeError> {
    let vote = vote.ok_or(DecodeError::Missing("vote"))?;
    Ok(Vote { leader_id: leader_id_from_pb(vote.leader)?, committed: vote.committed })
}

pub fn command_to_pb(command: &Command) -> pb::Command {
    let ProposalId { member_id, incarnation, request_id } = command.origin;
    pb::Command {
        origin: Some(pb::Origin { member_id, incarnation, request_id }),
        time_ms: command.time_ms,
        wall_time_ms: command.wall_time_ms,
        disks_are_full: command.disks_are_full,
        least_memory_mib: command.least_memory_mib.map_or(0, NonZeroU32::get),
        request: command.request.clone(),
        only_in_term: command.only_in_term,
        for_host: command.for_host,
    }
}

pub fn command_from_pb(command: pb::Command) -> Command {
    let origin = command.origin.unwrap_or_default();
    Command {
        origin: ProposalId {
            member_id: origin.member_id,
            incarnation: origin.incarnation,
            request_id: origin.request_id,
        },
        time_ms: command.time_ms,
        wall_time_ms: command.wall_time_ms,
        disks_are_full: command.disks_are_full,
        least_memory_mib: NonZeroU32::new(command.least_memory_mib),
        request: command.request,
        only_in_term: command.only_in_term,
        for_host: command.for_host,
    }
}

pub fn member_to_pb(id: u64, member: &Member) -> pb::Member {
    let it = member.attributes().clone();
    pb::Member {
        id,
        name: it.name,
        peer_urls: it.peer_urls,
        client_urls: it.client_urls,
        is_learner: it.is_learner,
        data_incarnation: it.data_incarnation,
        environments: it.environments,
        is_replica: it.is_replica,
        zone: it.placement.zone,
        leader_priority: it.placement.leader_priority,
        memory_mib: it.memory_mib.map_or(0, NonZeroU32::get),
    }
}

pub fn member_from_pb(member: pb::Member) -> (u64, Member) {
    let attributes = MemberAttributes {
        name: member.name,
        peer_urls: member.peer_urls,
        is_learner: member.is_learner,
        client_urls: member.client_urls,
        data_incarnation: member.data_incarnation,
        environments: member.environments,
        is_replica: member.is_replica,
        placement: Placement { zone: member.zone, leader_priority: member.leader_priority },
        memory_mib: NonZeroU32::new(member.memory_mib),
    };
    (member.id, Member::new(attributes))
}

pub fn membership_to_pb(membership: &Membership) -> pb::Membership {
    let voters =
        |ids: &BTreeSet<u64>| pb::membership::Voters { member_ids: ids.iter().copied().collect() };
    pb::Membership {
        configs: membership.get_joint_config().iter().map(voters).collect(),
        members: membership.nodes().map(|(id, member)| member_to_pb(*id, member)).collect(),
    }
}

pub fn membership_from_pb(membership: pb::Membership) -> Result<Membership, DecodeError> {
    // openraft does not check this.
    if membership.configs.is_empty() || membership.configs.iter().any(|it| it.member_ids.is_empty())
    {
        return Err(DecodeError::Missing("voters"));
    }
    let configs = membership
        .configs
        .into_iter()
        .map(|voters| voters.member_ids.into_iter().collect::<BTreeSet<u64>>())
        .collect();
    let members: BTreeMap<u64, Member> =
        membership.members.into_iter().map(member_from_pb).collect();
    Membership::new(configs, members).map_err(|error| DecodeError::Membership(error.to_string()))
}

pub fn stored_membership_to_pb(stored: &StoredMembership) -> pb::StoredMembership {
    pb::StoredMembership {
        log_id: stored.log_id().as_ref().map(log_id_to_pb),
        membership: Some(membership_to_pb(stored.membership())),
        removed_member_ids: Vec::new(),
        ..pb::StoredMembership::default()
    }
}

/// Returns the default value, which has no voters, if there is no membership yet.
pub fn stored_membership_from_pb(
    stored: pb::StoredMembership,
) -> Result<StoredMembership, DecodeError> {
    let log_id = optional_log_id_from_pb(stored.log_id)?;
    match stored.membership {
        Some(membership) if !membership.configs.is_empty() => {
            Ok(StoredMembership::new(log_id, membership_from_pb(membership)?))
        }
        _ => Ok(StoredMembership::default()),
    }
}

pub fn entry_to_pb(entry: &Entry) -> pb::Entry {
    let payload = match &entry.payload {
        EntryPayload::Blank => pb::entry::Payload::Blank(pb::Blank {}),
        EntryPayload::Normal(command) => pb::entry::Payload::Command(command_to_pb(command)),
        EntryPayload::Membership(membership) => {
            pb::entry::Payload::Membership(membership_to_pb(membership))
        }
    };
    pb::Entry { log_id: Some(log_id_to_pb(&entry.log_id)), payload: Some(payload) }
}

pub fn entry_from_pb(entry: pb::Entry) -> Result<Entry, DecodeError> {
    let log_id = log_id_from_pb(entry.log_id.ok_or(DecodeError::Missing("log id"))?)?;
    let payload = match entry.payload.ok_or(DecodeError::Missing("payload"))? {
        pb::entry::Payload::Blank(_) => EntryPayload::Blank,
        pb::entry::Payload::Command(command) => EntryPayload::Normal(command_from_pb(command)),
        pb::entry::Payload::Membership(membership) => {
            EntryPayload::Membership(membership_from_pb(membership)?)
        }
    };
    Ok(openraft::Entry { log_id, payload })
}

pub fn log_id_to_row(log_id: &LogId) -> Bytes {
    log_id_to_pb(log_id).encode_to_vec().into()
}

pub fn log_id_from_row(row: &Bytes) -> Result<LogId, DecodeError> {
    log_id_from_pb(pb::LogId::decode(row.clone())?)
}

pub fn vote_to_row(vote: &Vote) -> Bytes {
    vote_to_pb(vote).encode_to_vec().into()
}

pub fn vote_from_row(row: &Bytes) -> Result<Vote, DecodeError> {
    vote_from_pb(Some(pb::Vote::decode(row.clone())?))
}

pub fn entry_to_row(entry: &Entry) -> Bytes {
    entry_to_pb(entry).encode_to_vec().into()
}

pub fn entry_from_row(row: Bytes) -> Result<Entry, DecodeError> {
    entry_from_pb(pb::Entry::decode(row)?)
}
