//! Tests of state machines that override rules of this one.

use guest_kv::Rejection;
use guest_kv::custom::{DeleteRange, Put, Rules, Store};
use guest_kv::tables::Tables;
use guest_kv::testing::TestStore;
use prost::Message;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{
    AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, TxnRequest,
};
use proto::instar::kv::request::Kind;
use proto::instar::kv::{Asker, Identity, Request};

use crate::store::{delete_range, etcd, op, put};

/// A key with the value `final` cannot be overwritten, and a delete removes at most one key.
struct Strict;

impl Rules for Strict {
    const VERSION: &str = "1.0.0+strict";

    fn check_put(store: &Store<'_, impl Tables>, put: &Put<'_>) -> Result<(), Rejection> {
        match store.get(put.key, |old| old.value == b"final") {
            Some(true) => Err(Rejection::failed_precondition(store.user().unwrap_or("final"))),
            _ => Ok(()),
        }
    }

    fn check_delete(
        store: &Store<'_, impl Tables>,
        delete: &DeleteRange<'_>,
    ) -> Result<(), Rejection> {
        match store.count(delete.key, delete.range_end) {
            0 | 1 => Ok(()),
            keys => Err(Rejection::invalid_argument(format!("{keys} keys"))),
        }
    }
}

guest_kv::export_machine!(Strict);

/// Returns the message of the rejection, if there is one.
fn apply(store: &mut TestStore<Strict>, kind: Kind, user: &str) -> Option<String> {
    let identity = Identity { user: user.to_owned(), auth_revision: u64::MAX };
    let caller = Asker { identity: Some(identity), by_host: false };
    let command = [Request { kind: Some(kind) }.encode_to_vec(), caller.encode_to_vec()].concat();
    store.apply(&command).response.err().map(|rejection| rejection.message)
}

#[test]
fn rules_reject_puts_and_deletes() {
    let mut store = TestStore::<Strict>::default();
    for (key, value) in [("a", "draft"), ("a", "final"), ("b", "draft")] {
        assert_eq!(store.put(key, value), Ok(()));
    }
    assert_eq!(store.put("a", "later"), Err(Rejection::failed_precondition("final")));
    let all = etcd(|r| r.delete_range = Some(delete_range("a", "\0")));
    assert_eq!(apply(&mut store, all, "").as_deref(), Some("2 keys"));
    assert_eq!(store.delete("b"), Ok(()));
    assert_eq!((store.get("a"), store.get("b")), (Some(b"final".to_vec()), None));
}

#[test]
fn rules_see_only_the_branches_that_a_transaction_takes() {
    let mut store = TestStore::<Strict>::default();
    assert_eq!(store.put("a", "final"), Ok(()));
    let puts = |key| vec![op(Op::RequestPut(put(key, "later")))];
    let nested = |success, failure| {
        let inner = TxnRequest { compare: Vec::new(), success, failure };
        let success = [puts("first"), vec![op(Op::RequestTxn(inner))]].concat();
        etcd(|r| r.txn = Some(TxnRequest { success, ..Default::default() }))
    };
    assert_eq!(apply(&mut store, nested(puts("a"), puts("b")), "").as_deref(), Some("final"));
    assert_eq!(store.get("first"), None);
    assert_eq!(apply(&mut store, nested(puts("b"), puts("a")), ""), None);
    assert_eq!(store.get("b"), Some(b"later".to_vec()));
}

#[test]
fn permissions_are_checked_before_rules() {
    let mut store = TestStore::<Strict>::default();
    assert_eq!(store.put("a", "final"), Ok(()));
    let user = |name: &str| {
        let add = AuthUserAddRequest { name: name.to_owned(), ..Default::default() };
        etcd(|r| r.auth_user_add = Some(add))
    };
    let grant = AuthUserGrantRoleRequest { user: "root".to_owned(), role: "root".to_owned() };
    for kind in [
        user("root"),
        user("guest"),
        etcd(|r| r.auth_user_grant_role = Some(grant)),
        etcd(|r| r.auth_enable = Some(AuthEnableRequest {})),
    ] {
        assert_eq!(apply(&mut store, kind, ""), None);
    }
    let mut overwrite = |user| apply(&mut store, etcd(|r| r.put = Some(put("a", "later"))), user);
    assert_eq!(overwrite("guest").as_deref(), Some("etcdserver: permission denied"));
    assert_eq!(overwrite("root").as_deref(), Some("root"));
}
