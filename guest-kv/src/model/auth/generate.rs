//! Generates random requests and callers over a small set of users, roles and keys.

use bytes::Bytes;
use proto::authpb::{Permission, UserAddOptions};
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{
    AlarmRequest, AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest,
    AuthRoleGetRequest, AuthRoleGrantPermissionRequest, AuthRoleListRequest,
    AuthRoleRevokePermissionRequest, AuthStatusRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGetRequest,
    AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserRevokeRoleRequest, CompactionRequest,
    Compare, DeleteRangeRequest, HashKvRequest, HashRequest, InternalRaftRequest,
    LeaseGrantRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, PutRequest,
    RangeRequest, RequestOp, TxnRequest,
};
use proto::instar::kv::auth_check::Right;
use proto::instar::kv::request::Kind;
use proto::instar::kv::{
    Asker, AuthCheck, AuthUserQuery, Identity, KeyRange, RangeStreamStep, Request,
};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

/// All keys and range ends are drawn from this set.
pub const KEYS: [&[u8]; 8] = [b"\0", b"a", b"a\0", b"b", b"b\0", b"c", b"d", b"\xff"];
const USERS: [&str; 5] = ["", "ann", "bob", "root", "\u{e9}ve"];
const ROLES: [&str; 5] = ["", "one", "root", "two", "\u{e9}"];
/// Password hashes, base64-encoded and decoded.
const PASSWORDS: [(&str, &[u8]); 3] = [("", b""), ("JDJhJDEw", b"$2a$10"), ("YQ==", b"a")];

/// Decodes one of the hashes in `PASSWORDS`.
pub fn decoded_hash(hashed: &str) -> Bytes {
    let known = PASSWORDS.iter().find(|(base64, _)| *base64 == hashed);
    Bytes::from_static(known.map_or(b"", |(_, password)| *password))
}

/// Returns a random request and its caller. `revision` is the current auth revision.
pub fn request(rng: &mut StdRng, revision: u64) -> (Request, Asker) {
    let kind = match rng.random_range(0..100) {
        0..40 => change(rng),
        40..50 => query(rng),
        50..60 => check(rng),
        60..80 => etcd(|r| match rng.random_range(0..4) {
            0 => r.range = Some(range(rng)),
            1 => r.put = Some(put(rng)),
            2 => r.delete_range = Some(delete_range(rng)),
            _ => r.txn = Some(txn(rng, 0)),
        }),
        _ => other(rng),
    };
    (Request { kind: Some(kind) }, caller(rng, revision))
}

fn caller(rng: &mut StdRng, revision: u64) -> Asker {
    let identity = rng.random_bool(0.9).then(|| Identity {
        user: user(rng),
        auth_revision: match rng.random_range(0..20) {
            0 => 0,
            1 => revision - 1,
            2 => revision + 1,
            _ => revision,
        },
    });
    Asker { identity, by_host: rng.random_bool(0.3) }
}

fn etcd(set: impl FnOnce(&mut InternalRaftRequest)) -> Kind {
    let mut request = InternalRaftRequest::default();
    set(&mut request);
    Kind::Etcd(request)
}

fn user(rng: &mut StdRng) -> String {
    USERS.choose(rng).copied().unwrap_or_default().to_owned()
}

fn role(rng: &mut StdRng) -> String {
    ROLES.choose(rng).copied().unwrap_or_default().to_owned()
}

fn key(rng: &mut StdRng) -> Bytes {
    Bytes::from_static(KEYS.choose(rng).copied().unwrap_or_default())
}

fn range_end(rng: &mut StdRng) -> Bytes {
    if rng.random_bool(0.4) { Bytes::new() } else { key(rng) }
}

fn hashed_password(rng: &mut StdRng) -> String {
    PASSWORDS.choose(rng).map_or("", |(base64, _)| base64).to_owned()
}

fn change(rng: &mut StdRng) -> Kind {
    etcd(|r| match rng.random_range(0..100) {
        0..10 => r.auth_enable = Some(AuthEnableRequest {}),
        10..12 => r.auth_disable = Some(AuthDisableRequest {}),
        12..25 => {
            let options =
                rng.random_bool(0.5).then(|| UserAddOptions { no_password: rng.random_bool(0.3) });
            r.auth_user_add = Some(AuthUserAddRequest {
                name: user(rng),
                options,
                hashed_password: hashed_password(rng),
                ..Default::default()
            });
        }
        25..28 => r.auth_user_delete = Some(AuthUserDeleteRequest { name: user(rng) }),
        28..33 => {
            r.auth_user_change_password = Some(AuthUserChangePasswordRequest {
                name: user(rng),
                hashed_password: hashed_password(rng),
                ..Default::default()
            });
        }
        33..50 => {
            let (user, mut role) = (user(rng), role(rng));
            // The root role bypasses all checks, so grant it rarely.
            if role == "root" && user != "root" && rng.random_bool(0.9) {
                role = "one".to_owned();
            }
            r.auth_user_grant_role = Some(AuthUserGrantRoleRequest { user, role });
        }
        50..55 => {
            let (name, role) = (user(rng), role(rng));
            r.auth_user_revoke_role = Some(AuthUserRevokeRoleRequest { name, role });
        }
        55..65 => r.auth_role_add = Some(AuthRoleAddRequest { name: role(rng) }),
        65..67 => r.auth_role_delete = Some(AuthRoleDeleteRequest { role: role(rng) }),
        67..90 => {
            let perm_type = rng.random_range(0..4);
            let (key, range_end) = (key(rng), range_end(rng));
            let perm = rng.random_bool(0.98).then_some(Permission { perm_type, key, range_end });
            r.auth_role_grant_permission =
                Some(AuthRoleGrantPermissionRequest { name: role(rng), perm });
        }
        _ => {
            let (role, key, range_end) = (role(rng), key(rng), range_end(rng));
            r.auth_role_revoke_permission =
                Some(AuthRoleRevokePermissionRequest { role, key, range_end });
        }
    })
}

fn query(rng: &mut StdRng) -> Kind {
    etcd(|r| match rng.random_range(0..5) {
        0 => r.auth_status = Some(AuthStatusRequest {}),
        1 => r.auth_user_list = Some(AuthUserListRequest {}),
        2 => r.auth_role_list = Some(AuthRoleListRequest {}),
        3 => r.auth_user_get = Some(AuthUserGetRequest { name: user(rng) }),
        _ => r.auth_role_get = Some(AuthRoleGetRequest { role: role(rng) }),
    })
}

fn check(rng: &mut StdRng) -> Kind {
    let right = match rng.random_range(0..5) {
        0 => return Kind::AuthUser(AuthUserQuery { name: user(rng), with_tenant: false }),
        1 => Right::BeKnown(true),
        2 => Right::Administer(true),
        3 => Right::Read(KeyRange { key: key(rng), range_end: range_end(rng) }),
        _ => Right::RenewLease(lease(rng)),
    };
    Kind::AuthCheck(AuthCheck { right: Some(right) })
}

fn other(rng: &mut StdRng) -> Kind {
    let id = lease(rng);
    match rng.random_range(0..10) {
        0 | 1 => etcd(|r| r.lease_grant = Some(LeaseGrantRequest { ttl: 10, id })),
        2 => etcd(|r| r.lease_revoke = Some(LeaseRevokeRequest { id })),
        3 => {
            // Never activate an alarm: it would mask the permission errors under test.
            let action = if rng.random_bool(0.5) { 0 } else { 2 };
            etcd(|r| r.alarm = Some(AlarmRequest { action, ..Default::default() }))
        }
        4 => etcd(|r| r.compaction = Some(CompactionRequest { revision: 1, physical: false })),
        5 => Kind::HashKv(HashKvRequest { revision: 0 }),
        6 => Kind::Hash(HashRequest {}),
        7 => Kind::LeaseTimeToLive(LeaseTimeToLiveRequest { id, keys: rng.random_bool(0.7) }),
        8 => Kind::LeaseLeases(LeaseLeasesRequest {}),
        _ => {
            let range = Some(range(rng));
            Kind::RangeStreamStep(RangeStreamStep { range, ..Default::default() })
        }
    }
}

fn lease(rng: &mut StdRng) -> i64 {
    rng.random_range(1..4)
}

fn range(rng: &mut StdRng) -> RangeRequest {
    RangeRequest { key: key(rng), range_end: range_end(rng), ..Default::default() }
}

fn put(rng: &mut StdRng) -> PutRequest {
    PutRequest {
        key: key(rng),
        lease: if rng.random_bool(0.5) { lease(rng) } else { 0 },
        prev_kv: rng.random_bool(0.3),
        ..Default::default()
    }
}

fn delete_range(rng: &mut StdRng) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: key(rng),
        range_end: if rng.random_bool(0.8) { Bytes::new() } else { range_end(rng) },
        prev_kv: rng.random_bool(0.3),
    }
}

fn txn(rng: &mut StdRng, depth: u32) -> TxnRequest {
    let ops = |rng: &mut StdRng| {
        let count = rng.random_range(0..3);
        (0..count).map(|_| op(rng, depth)).collect()
    };
    let compare = rng.random_bool(0.4).then(|| Compare {
        key: key(rng),
        range_end: range_end(rng),
        ..Default::default()
    });
    TxnRequest { compare: compare.into_iter().collect(), success: ops(rng), failure: ops(rng) }
}

fn op(rng: &mut StdRng, depth: u32) -> RequestOp {
    let request = match rng.random_range(0..4) {
        0 => Op::RequestPut(put(rng)),
        1 => Op::RequestDeleteRange(delete_range(rng)),
        2 if depth < 2 => Op::RequestTxn(txn(rng, depth + 1)),
        _ => Op::RequestRange(range(rng)),
    };
    RequestOp { request: Some(request) }
}
