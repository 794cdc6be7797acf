//! The logs for rules of `admit` and `react`. Each comment says what happens under the earlier value.

use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{AlarmType, DeleteRangeRequest};

use super::guests::{Guests, small_module_1};
use super::steps::{
    HOSTILE, SMALL, act_as, add_module, add_probe, commit, enable_auth, put, react_with, txn,
};
use crate::tests::fake_log::Log;

/// `admit` runs, and fails, on a put that the user may not make.
pub fn checks_permissions(log: &mut Log, guests: &Guests) {
    add_module(log, HOSTILE, &guests.hostile());
    enable_auth(log);
    act_as(log, "app");
    log.put("/p/key", "admit:panic");
}

/// The put is nested too deeply for the host to decode, so it succeeds without `admit`.
pub fn rejects_undecodable_requests(log: &mut Log, guests: &Guests) {
    add_module(log, HOSTILE, &guests.hostile());
    let innermost = Op::RequestPut(put("/p/key", "admit:panic"));
    commit(log, [(0..60).fold(innermost, |inner, _| Op::RequestTxn(txn([inner])))]);
}

/// The transaction changes a key twice, so the host reads all previous values, and finds none. A read
/// at the revision of the empty store, 0, would return the new value of `/p/once` as its previous one.
pub fn reads_committed_state(log: &mut Log, _: &Guests) {
    add_module(log, SMALL, &small_module_1());
    let once = Op::RequestPut(put("/p/once", ""));
    let created = txn([Op::RequestPut(put("/p/twice", ""))]);
    let delete = DeleteRangeRequest { key: "/p/twice".into(), ..DeleteRangeRequest::default() };
    let deleted = txn([Op::RequestDeleteRange(delete)]);
    commit(log, [once, Op::RequestTxn(created), Op::RequestTxn(deleted)]);
}

/// Under NOSPACE the lease of the reaction is rejected, and the delete with it.
pub fn isolates_reactions(log: &mut Log, guests: &Guests) {
    log.put("/p/key", "value");
    add_probe(log, guests);
    react_with(log, r#"[{"op":"grant","ttl":60}]"#);
    log.alarm(AlarmAction::Activate, AlarmType::Nospace);
    log.delete("/p/key", "");
}

/// It is a fault that `react` writes what the request writes.
pub fn allows_repeated_writes(log: &mut Log, guests: &Guests) {
    add_probe(log, guests);
    react_with(log, r#"[{"op":"put","key":"/p/key","value":"same"}]"#);
    log.put("/p/key", "same");
}
