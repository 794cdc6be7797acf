//! Tests of alarm rows, responses and blocked requests. The end-to-end tests compare responses with
//! etcd's.

use crate::store::{Store, delete_range, etcd, op, put};
use guest_kv::Outcome;
use guest_kv::tables::{ALARM, LEASE, STATE, Tables};
use prost::Message;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, LeaseCheckpoint, LeaseCheckpointRequest,
    LeaseGrantRequest, LeaseRevokeRequest, RangeRequest, TxnRequest,
};
use proto::instar::kv;
use proto::instar::kv::request::Kind;

fn send_alarm(
    store: &mut Store,
    action: AlarmAction,
    member_id: u64,
    kind: AlarmType,
) -> Vec<AlarmMember> {
    let alarm = AlarmRequest { action: action.into(), member_id, alarm: kind.into() };
    let outcome = store.apply(etcd(|r| r.alarm = Some(alarm)));
    assert_eq!(outcome.events, []);
    let body = outcome.response.expect("alarm request succeeds");
    store.check().expect("invariants hold");
    AlarmResponse::decode(&body[..]).expect("an AlarmResponse").alarms
}

fn raise(store: &mut Store, kind: AlarmType) {
    send_alarm(store, AlarmAction::Activate, 7, kind);
}

fn member(member_id: u64, kind: AlarmType) -> AlarmMember {
    AlarmMember { member_id, alarm: kind.into() }
}

fn list(store: &Store, kind: AlarmType) -> Vec<AlarmMember> {
    let alarm = AlarmRequest { alarm: kind.into(), ..Default::default() };
    let (_, body) = store.query(etcd(|r| r.alarm = Some(alarm))).expect("a list");
    AlarmResponse::decode(&body[..]).expect("an AlarmResponse").alarms
}

fn grant(store: &mut Store, id: i64) -> Outcome {
    store.apply(etcd(|r| r.lease_grant = Some(LeaseGrantRequest { ttl: 10, id })))
}

fn revoke(store: &mut Store, id: i64) -> Outcome {
    store.apply(etcd(|r| r.lease_revoke = Some(LeaseRevokeRequest { id })))
}

fn rejection(outcome: Outcome) -> Option<(u32, String)> {
    outcome.response.err().map(|rejection| (rejection.code, rejection.message))
}

#[test]
fn alarm_rows_match_etcd() {
    let mut store = Store::default();
    let id = 0x8e9e_05c5_2164_694d;
    for _ in 0..2 {
        let raised = send_alarm(&mut store, AlarmAction::Activate, id, AlarmType::Nospace);
        assert_eq!(raised, [member(id, AlarmType::Nospace)]);
    }
    let row = member(id, AlarmType::Nospace).encode_to_vec();
    assert_eq!(store.tables.table(ALARM).collect::<Vec<_>>(), [(&row[..], &b""[..])]);
    assert_eq!(send_alarm(&mut store, AlarmAction::Activate, id, AlarmType::None), []);
    raise(&mut store, AlarmType::Corrupt);

    let corrupt = [member(7, AlarmType::Corrupt)];
    assert_eq!(list(&store, AlarmType::Corrupt), corrupt);
    assert_eq!(list(&store, AlarmType::None).len(), 2);
    assert_eq!(send_alarm(&mut store, AlarmAction::Get, 0, AlarmType::Corrupt), corrupt);
    // Deactivation needs an exact match of member and type; there are no wildcards.
    for (member_id, kind) in
        [(0, AlarmType::Nospace), (id, AlarmType::Corrupt), (id, AlarmType::None)]
    {
        assert_eq!(send_alarm(&mut store, AlarmAction::Deactivate, member_id, kind), []);
    }
    assert_eq!(list(&store, AlarmType::None).len(), 2);
    for (member_id, kind) in [(id, AlarmType::Nospace), (7, AlarmType::Corrupt)] {
        let disarmed = send_alarm(&mut store, AlarmAction::Deactivate, member_id, kind);
        assert_eq!(disarmed, [member(member_id, kind)]);
    }
    assert_eq!(store.tables.table(ALARM).count(), 0);
    // The derived state equals that of an empty store.
    assert_eq!(store.tables.get(STATE, b"state", <[u8]>::to_vec), None);
}

#[test]
fn nospace_rejects_only_requests_that_add_data() {
    let mut store = Store::default();
    store.put("a", "1");
    assert_eq!(rejection(grant(&mut store, 1)), None);
    raise(&mut store, AlarmType::Nospace);
    let no_space = Some((8, "etcdserver: mvcc: database space exceeded".to_owned()));
    assert_eq!(rejection(store.apply(etcd(|r| r.put = Some(put("b", "2"))))), no_space);
    let put_op = || op(Op::RequestPut(put("b", "2")));
    assert_eq!(rejection(store.txn(vec![put_op()])), no_space);
    // A put also counts in a branch that is not taken, or in a nested transaction.
    let otherwise = TxnRequest { failure: vec![put_op()], ..Default::default() };
    let nested = vec![op(Op::RequestTxn(otherwise.clone()))];
    assert_eq!(rejection(store.apply(etcd(|r| r.txn = Some(otherwise)))), no_space);
    assert_eq!(rejection(store.txn(nested)), no_space);
    assert_eq!(rejection(grant(&mut store, 2)), no_space);
    assert_eq!(rejection(revoke(&mut store, 1)), None);

    let range = RangeRequest { key: "a".into(), ..Default::default() };
    let delete = || op(Op::RequestDeleteRange(delete_range("a", "")));
    assert_eq!(rejection(store.txn(vec![op(Op::RequestRange(range)), delete()])), None);
    assert_eq!(
        rejection(store.apply(etcd(|r| r.delete_range = Some(delete_range("a", ""))))),
        None
    );
    assert_eq!(rejection(store.compact(2)), None);
    assert!(store.finish_compaction() > 0);
    send_alarm(&mut store, AlarmAction::Deactivate, 7, AlarmType::Nospace);
    store.put("b", "2");
}

#[test]
fn corrupt_alarm_rejects_writes() {
    let mut store = Store::default();
    store.put("a", "1");
    store.put("a", "2");
    assert_eq!(rejection(grant(&mut store, 1)), None);
    let granted_index = store.index;
    store.compact(3);
    raise(&mut store, AlarmType::Nospace);
    raise(&mut store, AlarmType::Corrupt);
    let corrupt = Some((15, "etcdserver: corrupt cluster".to_owned()));
    assert_eq!(rejection(store.apply(etcd(|r| r.put = Some(put("b", "2"))))), corrupt);
    assert_eq!(
        rejection(store.apply(etcd(|r| r.delete_range = Some(delete_range("a", ""))))),
        corrupt
    );
    assert_eq!(
        rejection(store.txn(vec![op(Op::RequestDeleteRange(delete_range("a", "")))])),
        corrupt
    );
    assert_eq!(rejection(store.compact(3)), corrupt);
    assert_eq!(rejection(grant(&mut store, 2)), corrupt);
    assert_eq!(rejection(revoke(&mut store, 1)), corrupt);
    let expired = kv::lease_expiry::Lease { id: 1, granted_index };
    let expiry = || Kind::LeaseExpiry(kv::LeaseExpiry { leases: vec![expired] });
    assert_eq!(rejection(store.apply(expiry())), corrupt);
    // Lease checkpoints are still applied, as in etcd.
    let checkpoint = LeaseCheckpoint { id: 1, remaining_ttl: 5 };
    let checkpoint = LeaseCheckpointRequest { checkpoints: vec![checkpoint] };
    assert_eq!(rejection(store.apply(etcd(|r| r.lease_checkpoint = Some(checkpoint)))), None);
    // An earlier compaction still finishes, and reads are served.
    assert!(store.finish_compaction() > 0);
    let range = RangeRequest { key: "a".into(), ..Default::default() };
    assert!(store.query(etcd(|r| r.range = Some(range))).is_ok());
    send_alarm(&mut store, AlarmAction::Deactivate, 7, AlarmType::Corrupt);
    assert_eq!(rejection(store.apply(expiry())), None);
    assert_eq!(store.tables.table(LEASE).count(), 0);
}

#[test]
fn alarms_survive_restart() {
    let mut store = Store::default();
    raise(&mut store, AlarmType::Nospace);
    store.tables = store.tables.durable_only();
    assert_eq!(guest_kv::rebuild(&mut store.tables, &[]), guest_kv::Progress::Done);
    store.check().expect("invariants hold");
    let outcome = store.apply(etcd(|r| r.put = Some(put("b", "2"))));
    assert_eq!(rejection(outcome).map(|(code, _)| code), Some(8));
}

#[test]
fn unknown_action_is_rejected() {
    let mut store = Store::default();
    let alarm = AlarmRequest { action: 9, ..Default::default() };
    assert_eq!(
        rejection(store.apply(etcd(|r| r.alarm = Some(alarm)))).map(|(code, _)| code),
        Some(3)
    );
}
