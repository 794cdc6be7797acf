//! The built-in state machine's decoder of requests, through a sequence of them.
//!
//! A second store gets each of etcd's requests as prost encodes it again, and must respond alike.
//! A rejected request must write nothing, and the tables must stay consistent.

use guest_kv::memory::{MemoryAnswer, MemoryTables};
use guest_kv::{Admission, Answered, Entry, Outcome, Progress, Rejection, RequestLimits};
use prost::Message;
use proto::etcdserverpb::request_op::Request as Operation;
use proto::etcdserverpb::{self as pb, InternalRaftRequest};
use proto::instar::kv;

use super::Target;
use crate::input::{field, join, parts};

pub const TARGET: Target = Target { name: "requests", max_bytes: 1024, seeds, check };

/// Field numbers in `InternalRaftRequest`. A part's kind selects one. With any higher kind, the
/// part is a whole `instar.kv.Request`.
const KINDS: [u32; 25] = [
    3, 4, 5, 6, 7, 8, 9, 10, 11, 1000, 1011, 1013, 1100, 1101, 1102, 1103, 1104, 1105, 1106, 1107,
    1200, 1201, 1202, 1203, 1204,
];
/// AuthStatus, UserList and RoleList. They have no fields, but the machine reads field 1 as a name,
/// and rejects it unless it is UTF-8. prost would drop it.
const WITHOUT_FIELDS: [u32; 3] = [1013, 1106, 1107];
const WHOLE: u8 = KINDS.len() as u8;
/// Set in the kind of a request that the host has not marked as its own.
const ANONYMOUS: u8 = 0x80;

fn kind(number: u32) -> u8 {
    KINDS.iter().position(|known| *known == number).expect("a kind of request") as u8
}

fn seeds() -> Vec<Vec<u8>> {
    let put = pb::PutRequest { key: "a".into(), value: "v".into(), lease: 7, ..Default::default() };
    let (key, range_end) = ("a".into(), "c".into());
    let range = pb::RangeRequest { key, range_end, limit: 3, sort_order: 1, ..Default::default() };
    let delete = pb::DeleteRangeRequest { key: "b".into(), range_end: "c".into(), prev_kv: true };
    let list = |operation| vec![pb::RequestOp { request: Some(operation) }];
    let inner = pb::TxnRequest {
        compare: vec![pb::Compare { key: "a".into(), result: 1, ..Default::default() }],
        success: list(Operation::RequestPut(put.clone())),
        failure: list(Operation::RequestDeleteRange(delete.clone())),
    };
    let txn = pb::TxnRequest {
        compare: Vec::new(),
        success: list(Operation::RequestTxn(inner)),
        failure: list(Operation::RequestRange(range.clone())),
    };
    let (put, range) = (put.encode_to_vec(), range.encode_to_vec());
    let grant: (u8, &[u8]) = (kind(8), b"\x08\x3c\x10\x07");
    let (root, user_and_role) =
        (field(1, b"root"), [field(1, b"root"), field(2, b"root")].concat());
    let permission = [field(1, b"root"), field(2, &field(2, b"a"))].concat();
    let identity = kv::Identity { user: "root".into(), auth_revision: 9 };
    let caller = kv::Asker { identity: Some(identity), by_host: false }.encode_to_vec();
    vec![
        join(&[grant, (kind(4), &put), (kind(3), &range), (kind(5), &delete.encode_to_vec())]),
        join(&[grant, (kind(4), &put), (kind(6), &txn.encode_to_vec()), (kind(7), b"\x08\x03")]),
        join(&[
            grant,
            (kind(4), &put),
            (WHOLE, &field(3, &field(1, &range))),
            (kind(9), b"\x08\x07"),
        ]),
        join(&[(kind(10), b"\x08\x01\x10\x01\x18\x01"), (WHOLE, &field(4, b""))]),
        join(&[
            (kind(1100), &root),
            (kind(1200), &root),
            (kind(1203), &permission),
            (kind(1104), &user_and_role),
            (kind(1000), b""),
            (WHOLE | ANONYMOUS, &[field(1, &field(3, &range)), caller].concat()),
        ]),
    ]
}

fn check(input: &[u8]) -> bool {
    let (mut tables, mut second) = (MemoryTables::default(), MemoryTables::default());
    let mut is_accepted = true;
    for (index, (kind, message)) in (1..).zip(parts(input)) {
        let caller = kv::Asker { identity: None, by_host: kind & ANONYMOUS == 0 }.encode_to_vec();
        let requests = match KINDS.get(usize::from(kind & !ANONYMOUS)) {
            Some(number) => {
                let request = field(*number, message);
                let decoded = InternalRaftRequest::decode(&request[..]).ok();
                let decoded = decoded.filter(|_| !WITHOUT_FIELDS.contains(number));
                let canonical = decoded.map_or_else(|| request.clone(), |it| it.encode_to_vec());
                [field(1, &request), field(1, &canonical)]
            }
            None => [message.to_vec(), message.to_vec()],
        };
        let [request, canonical] = requests.map(|request| [request, caller.clone()].concat());
        let served = serve(&mut tables, index, &request);
        assert_eq!(served, serve(&mut second, index, &canonical));
        is_accepted &= served.query.is_ok() || served.outcome.response.is_ok();
    }
    assert!(tables.has_rows_of(&second));
    let mut cursor = Vec::new();
    while let Progress::More(next) = guest_kv::check(&tables, &cursor).expect("consistent tables") {
        cursor = next;
    }
    is_accepted
}

#[derive(Debug, PartialEq)]
struct Served {
    admission: Result<Admission, Rejection>,
    query: Result<(Answered, Vec<u8>), Rejection>,
    outcome: Outcome,
}

/// Passes a request to every export, also to those that the host would not choose for it.
fn serve(tables: &mut MemoryTables, index: u64, request: &[u8]) -> Served {
    let admission = guest_kv::admit(request, RequestLimits { operations: 8 });
    let mut answer = MemoryAnswer::new(tables);
    let query = guest_kv::query(tables, &mut answer, request).map(|it| (it, answer.bytes));
    let writes = tables.writes();
    let outcome = guest_kv::apply(tables, Entry { index, time_ms: index, command: request });
    assert!(outcome.response.is_ok() || tables.writes() == writes, "a rejected request wrote");
    if let Some(command) = guest_kv::next_task(tables) {
        let step = guest_kv::apply(tables, Entry { index, time_ms: index, command: &command });
        step.response.expect("the machine accepts its own task");
    }
    Served { admission, query, outcome }
}
