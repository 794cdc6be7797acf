//! Raft's messages. An accepted one loses nothing in conversion, and has the form that openraft
//! assumes without checking it.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::stream;
use instar_raft::parsers::*;
use instar_storage::testing::scratch;
use instar_storage::{AppliedId, AppliedState, DiskBudget};
use prost::Message;
use proto::instar::log::entry::Payload;
use proto::instar::log::{self, LeaderId, LogId, Vote};
use proto::instar::peer as pb;
use proto::instar::peer::change_membership_request::Change;
use proto::instar::peer::snapshot_request::Part;
use xxhash_rust::xxh3::xxh3_64;

use super::block_on;
use crate::input::{join, parts};

const LEADER: Option<LeaderId> = Some(LeaderId { term: 3, member_id: 1 });
const VOTE: Option<Vote> = Some(Vote { leader: LEADER, committed: true });
const SNAPSHOT_INDEX: u64 = 9;
const TIME_LEFT: Duration = Duration::from_secs(7);

fn log_id(index: u64) -> Option<LogId> {
    Some(LogId { leader: LEADER, index })
}

fn member(id: u64) -> log::Member {
    log::Member { id, name: "m".into(), peer_urls: vec!["unix://m".into()], ..Default::default() }
}

fn membership() -> log::Membership {
    let configs = [vec![1], vec![1, 2]].map(|member_ids| log::membership::Voters { member_ids });
    log::Membership { configs: configs.into(), members: [1, 2, 3].map(member).into() }
}

fn command() -> log::Command {
    log::Command { request: "put".into(), time_ms: 5, only_in_term: 3, ..Default::default() }
}

pub fn appends() -> Vec<Vec<u8>> {
    let payloads = [
        Payload::Blank(log::Blank {}),
        Payload::Command(command()),
        Payload::Membership(membership()),
    ];
    let entry = |(index, payload)| log::Entry { log_id: log_id(index), payload: Some(payload) };
    let heartbeat = pb::AppendRequest {
        vote: VOTE,
        previous: log_id(4),
        leader_commit: log_id(4),
        ..Default::default()
    };
    let append = pb::AppendRequest {
        entries: (5..).zip(payloads).map(entry).collect(),
        ..heartbeat.clone()
    };
    vec![heartbeat.encode_to_vec(), append.encode_to_vec()]
}

pub fn check_append(input: &[u8]) -> bool {
    let Ok(message) = pb::AppendRequest::decode(input) else { return false };
    let Ok(request) = append_request(message.clone()) else { return false };
    assert_eq!(Some(vote_to_pb(&request.vote)), message.vote);
    assert_eq!(request.prev_log_id.as_ref().map(log_id_to_pb), message.previous);
    assert_eq!(request.leader_commit.as_ref().map(log_id_to_pb), message.leader_commit);
    assert_eq!(request.entries.len(), message.entries.len());
    // This overflows if the index is the last one.
    let after = |id: LogId| (id.leader.expect("a leader").term, id.index + 1);
    let (mut least_term, mut index) = message.previous.map_or((0, 0), after);
    for entry in &request.entries {
        let stored = entry_to_pb(entry);
        assert_eq!(entry_to_pb(&entry_from_pb(stored.clone()).expect("a valid entry")), stored);
        let next = after(stored.log_id.expect("a log ID"));
        assert!(next.0 >= least_term && next.1 == index + 1, "the entries do not ascend");
        (least_term, index) = next;
        if let Some(Payload::Membership(log::Membership { configs, members })) = stored.payload {
            assert!(!configs.is_empty() && configs.iter().all(|it| !it.member_ids.is_empty()));
            let mut voters = configs.iter().flat_map(|it| &it.member_ids);
            assert!(voters.all(|id| members.iter().any(|member| member.id == *id)));
        }
    }
    true
}

pub fn append_responses() -> Vec<Vec<u8>> {
    use pb::append_response::{Appended, Result};
    let results = [
        Result::Appended(Appended { log_id: log_id(7) }),
        Result::Conflict(LogId { leader: LEADER, index: 4 }),
        Result::HigherVote(Vote { leader: LEADER, committed: false }),
    ];
    results
        .map(|it| pb::AppendResponse { result: Some(it), ..Default::default() }.encode_to_vec())
        .into()
}

pub fn check_append_response(input: &[u8]) -> bool {
    let Ok(message) = pb::AppendResponse::decode(input) else { return false };
    let Ok(result) = append_result(message) else { return false };
    assert_eq!(append_response(result).result, message.result);
    true
}

pub fn votes() -> Vec<Vec<u8>> {
    vec![
        pb::VoteRequest { vote: VOTE, last_log_id: log_id(7), ..Default::default() }
            .encode_to_vec(),
    ]
}

pub fn check_vote(input: &[u8]) -> bool {
    let Ok(message) = pb::VoteRequest::decode(input) else { return false };
    let Ok(request) = vote_request(message.clone()) else { return false };
    assert_eq!(Some(vote_to_pb(&request.vote)), message.vote);
    assert_eq!(request.last_log_id.as_ref().map(log_id_to_pb), message.last_log_id);
    true
}

pub fn proposals() -> Vec<Vec<u8>> {
    let (commands, timeouts_ms) = (vec![command(); 3], vec![1, u32::MAX]);
    vec![pb::ProposeRequest { identity: None, commands, timeouts_ms }.encode_to_vec()]
}

pub fn check_proposals(input: &[u8]) -> bool {
    let Ok(message) = pb::ProposeRequest::decode(input) else { return false };
    let proposals = proposals_from_pb(message.clone(), TIME_LEFT);
    let latest = Instant::now() + TIME_LEFT;
    assert!(proposals.iter().all(|it| it.deadline <= latest), "it would outlive its client");
    let requests = proposals.iter().map(|it| &it.command.request);
    assert!(requests.eq(message.commands.iter().map(|it| &it.request)));
    true
}

pub fn changes() -> Vec<Vec<u8>> {
    let request = |change| pb::ChangeMembershipRequest { identity: None, change: Some(change) };
    let changes = [Change::Add(member(4)), Change::RemoveMemberId(2)];
    let response =
        pb::ChangeMembershipResponse { outcome: 1, members: vec![member(4)], log_index: 8 };
    changes
        .map(|it| request(it).encode_to_vec())
        .into_iter()
        .chain([response.encode_to_vec()])
        .collect()
}

/// Reads the input both as a request and as a response.
pub fn check_change(input: &[u8]) -> bool {
    let request = pb::ChangeMembershipRequest::decode(input).ok().and_then(|it| it.change);
    let change = request.map(change_from_pb);
    assert_eq!(change.as_ref().map(change_to_pb).map(change_from_pb), change);
    let attempt = pb::ChangeMembershipResponse::decode(input).ok().map(attempt_from_pb);
    assert_eq!(attempt.clone().map(attempt_to_pb).map(attempt_from_pb), attempt);
    change.is_some() || attempt.is_some()
}

pub fn snapshots() -> Vec<Vec<u8>> {
    let header = pb::SnapshotHeader {
        vote: VOTE,
        last_log_id: log_id(SNAPSHOT_INDEX),
        ..Default::default()
    };
    let stored = log::StoredMembership {
        log_id: log_id(7),
        membership: Some(membership()),
        removed_member_ids: vec![4],
        history: Some(log::History { id: 5, ..Default::default() }),
        first_entries: Vec::from_iter(log_id(7)),
    };
    vec![join(&[(0, &header.encode_to_vec()), (20, &stored.encode_to_vec())])]
}

/// A transfer of a snapshot that is valid, except perhaps for its membership. The first part is the
/// header, whose size is added to the true one. The second is the membership, and its kind is the
/// size of the chunks.
pub fn check_snapshot(input: &[u8]) -> bool {
    let [(_, header), (chunk_bytes, membership)] = parts(input).collect::<Vec<_>>()[..] else {
        return false;
    };
    let Ok(mut header) = pb::SnapshotHeader::decode(header) else { return false };
    let file = snapshot_file(membership);
    let is_true = header.size_bytes == 0 && header.last_log_id == log_id(SNAPSHOT_INDEX);
    header.size_bytes = header.size_bytes.wrapping_add(file.len() as u64);
    let part =
        |chunk| pb::SnapshotRequest { part: Some(Part::Chunk(Bytes::copy_from_slice(chunk))) };
    let chunks = stream::iter(file.chunks(usize::from(chunk_bytes) + 1).map(part).map(Ok));

    let directory = scratch();
    let files = || std::fs::read_dir(directory.path()).expect("a directory").count();
    let (partials, budget) = (Partials::new(directory.path().to_owned()), DiskBudget::default());
    let may_resume = header.snapshot_id != 0;
    let received = block_on(async {
        receive_snapshot(&partials, partials.claim(1).await, &budget, header, chunks).await
    });
    if may_resume {
        block_on(partials.discard(Duration::ZERO));
    }
    let is_accepted = received.is_ok();
    assert!(is_true || !is_accepted, "the header does not describe the snapshot");
    assert_eq!(files(), usize::from(is_accepted));
    drop(received);
    assert_eq!(files(), 0, "a file is left behind");
    is_accepted
}

/// A snapshot of one empty table.
fn snapshot_file(membership: &[u8]) -> Vec<u8> {
    let applied = Some(AppliedId { term: 3, leader_id: 1, index: SNAPSHOT_INDEX });
    let membership = Bytes::copy_from_slice(membership);
    let state = AppliedState { applied, membership, ..AppliedState::default() }.encode();
    let mut file = b"INSTARSN\x02\0\0\0".to_vec();
    file.extend((state.len() as u32).to_le_bytes());
    file.extend(state);
    file.extend(b"\x01\0\0\0\x01\0\0\0\x03\0\0\0one\xff\xff\xff\xff\0\0\0\0\0\0\0\0");
    file.extend(xxh3_64(&file).to_le_bytes());
    file
}
