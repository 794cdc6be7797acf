//! The take-over's messages. Whatever its peers report, a member keeps its own promises, and accepts
//! a copied state only if it is complete.

use std::fs;

use futures_util::stream;
use host::takeover::parsers::{Step, next_step, receive_state};
use instar_storage::Identity;
use instar_storage::takeover::TakeoverDir;
use instar_storage::testing::scratch;
use prost::Message;
use proto::instar::log::membership::Voters;
use proto::instar::peer::state_part::Part;
use proto::instar::peer::takeover_status::Phase;
use proto::instar::peer::{AcceptedState, StatePart, TakeoverRecord, TakeoverStatus};
use xxhash_rust::xxh3::xxh3_64;

use super::block_on;
use crate::input::{join, parts};

/// The kind of part that stands for the checksum of the earlier ones. Any other is a `StatePart`.
const VALID_CHECKSUM: u8 = 1;

pub fn statuses() -> Vec<Vec<u8>> {
    let configs = vec![Voters { member_ids: vec![1, 2, 3] }];
    let status = |member_id, phase: Phase, record: &TakeoverRecord| {
        let (phase, configs, record) = (phase.into(), configs.clone(), Some(record.clone()));
        let position =
            TakeoverStatus { etcd_term: 2, last_term: 2, last_index: 8, ..Default::default() };
        TakeoverStatus { member_id, phase, configs, record, ..position }.encode_to_vec()
    };
    let none = TakeoverRecord::default();
    let voted = TakeoverRecord { term: 3, voted_for: 2, ..none.clone() };
    let state = AcceptedState { term: 3, configs: configs.clone(), last_term: 2, last_index: 8 };
    let accepted = TakeoverRecord { accepted: Some(state), ..voted.clone() };
    let clusters = [
        (Phase::Waiting, &none, &none),
        (Phase::Checked, &none, &none),
        (Phase::Fenced, &none, &voted),
        (Phase::Fenced, &voted, &accepted),
        (Phase::Fenced, &accepted, &accepted),
    ];
    clusters
        .map(|(phase, own, peer)| {
            join(&[(0, &status(1, phase, own)), (0, &status(2, phase, peer))])
        })
        .into()
}

/// The first part is this member's status, and the others are its peers'.
pub fn check_statuses(input: &[u8]) -> bool {
    let all: Result<Vec<_>, _> = parts(input).map(|(_, it)| TakeoverStatus::decode(it)).collect();
    let Some((own, peers)) = all.as_ref().ok().and_then(|all| all.split_first()) else {
        return false;
    };
    // The exchange drops these.
    let peers: Vec<_> = peers.iter().filter(|it| it.member_id != own.member_id).cloned().collect();
    let record = own.record.clone().unwrap_or_default();
    let required_phase = match next_step(own, &peers) {
        Step::Wait => own.phase(),
        Step::DryRun => Phase::Waiting,
        Step::Fence => Phase::Checked,
        Step::Vote { term, .. } => {
            assert!(term >= record.term, "the term falls");
            Phase::Fenced
        }
        Step::Propose(state) => {
            assert_eq!((state.term, own.member_id), (record.term, record.voted_for));
            Phase::Fenced
        }
        Step::Fetch { winner, state } => {
            assert_eq!((state.term, winner), (record.term, record.voted_for));
            Phase::Fenced
        }
        Step::Finish => {
            assert!(record.accepted.is_some(), "it finishes without a state");
            Phase::Fenced
        }
    };
    assert_eq!(own.phase(), required_phase);
    true
}

pub fn states() -> Vec<Vec<u8>> {
    let encoded = |part| StatePart { part: Some(part) }.encode_to_vec();
    let (machine, chunk) =
        (encoded(Part::FirstMachine("wasm".into())), encoded(Part::Chunk("rows".into())));
    vec![join(&[(0, &machine), (0, &chunk), (0, &chunk), (VALID_CHECKSUM, b"")])]
}

pub fn check_state(input: &[u8]) -> bool {
    let (mut sent, mut content) = (Vec::new(), Vec::new());
    for (kind, bytes) in parts(input) {
        let part = match (kind, StatePart::decode(bytes)) {
            (VALID_CHECKSUM, _) => Some(Part::Checksum(xxh3_64(&content))),
            (_, Ok(message)) => message.part,
            (_, Err(_)) => return false,
        };
        if let Some(Part::FirstMachine(bytes) | Part::Chunk(bytes)) = &part {
            content.extend_from_slice(bytes);
        }
        sent.push(part);
    }
    let directory = scratch();
    fs::create_dir_all(directory.path().join("member/takeover")).expect("a directory");
    let staged = TakeoverDir::lock(directory.path(), None).expect("a free directory").staged(1);
    let identity = Identity { cluster_id: 1, member_id: 2, incarnation: [3; 16] };
    let messages = stream::iter(sent.iter().map(|part| Ok(StatePart { part: part.clone() })));
    let is_accepted = block_on(receive_state(messages, identity, &staged)).is_ok();

    let (machine, state, is_complete) = read(&sent);
    assert_eq!(is_accepted, is_complete);
    if is_accepted {
        assert_eq!(staged.first_machine().expect("the machine"), machine);
        assert_eq!(fs::read(staged.state_file()).expect("the state"), state);
    }
    is_accepted
}

/// The machine, the state file, and whether their checksum follows.
fn read(parts: &[Option<Part>]) -> (Vec<u8>, Vec<u8>, bool) {
    let [Some(Part::FirstMachine(machine)), rest @ ..] = parts else { return Default::default() };
    let (mut state, mut rest) = (Vec::new(), rest);
    while let [Some(Part::Chunk(chunk)), after @ ..] = rest {
        state.extend_from_slice(chunk);
        rest = after;
    }
    let checksum = xxh3_64(&[&machine[..], &state[..]].concat());
    (machine.to_vec(), state, rest.first() == Some(&Some(Part::Checksum(checksum))))
}
