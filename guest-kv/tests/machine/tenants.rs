//! Tenants: their limits, the owners of leases, and the counted usage against a recount.
//!
//! `INSTAR_SEED` sets the seed and `INSTAR_TENANT_OPERATIONS` the length of the randomised run.

use std::collections::{BTreeMap, BTreeSet};

use guest_kv::tables::{KEY, META, Tables};
use prost::Message;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthUserGrantRoleRequest, CompactionRequest, Compare,
    LeaseGrantRequest, LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, PutRequest, RangeRequest, TxnRequest,
};
use proto::instar::kv::request::Kind;
use proto::instar::kv::{Also, Asker, EstimateWrite, LeaseExpiry, WriteEstimate, lease_expiry};
use proto::instar::v1::change_tenant_request::Action;
use proto::instar::v1::{
    ChangeTenantRequest, ListTenantsRequest, ListTenantsResponse, Tenant, TenantLimits,
};
use proto::mvccpb::KeyValue;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::auth::{
    add_user, apply, auth_user, by_host, encode_as, rejection, store_with_auth, user,
};
use crate::store::{Store, delete_range, etcd, op, put};
use crate::{length, number};

const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
const NO_LEASE: &str = "etcdserver: requested lease not found";

fn change(action: Action, name: &str, limits: TenantLimits) -> Kind {
    Kind::ChangeTenant(ChangeTenantRequest {
        action: action.into(),
        name: name.to_owned(),
        limits: Some(limits),
        ..Default::default()
    })
}

fn grant_role(user: &str, role: &str) -> Kind {
    let (user, role) = (user.to_owned(), role.to_owned());
    etcd(|r| r.auth_user_grant_role = Some(AuthUserGrantRoleRequest { user, role }))
}

fn write(key: &str, bytes: usize, lease: i64) -> Kind {
    etcd(|r| r.put = Some(PutRequest { lease, ..put(key, &"v".repeat(bytes)) }))
}

fn delete(key: &str, end: &str) -> Kind {
    etcd(|r| r.delete_range = Some(delete_range(key, end)))
}

fn grant(id: i64) -> Kind {
    etcd(|r| r.lease_grant = Some(LeaseGrantRequest { ttl: 60, id }))
}

fn revoke(id: i64) -> Kind {
    etcd(|r| r.lease_revoke = Some(LeaseRevokeRequest { id }))
}

fn compact(revision: i64) -> Kind {
    etcd(|r| r.compaction = Some(CompactionRequest { revision, physical: false }))
}

/// A store with the tenants red and blue, each with a user of its name.
fn store_with_tenants(limits: TenantLimits) -> Store {
    let mut store = store_with_auth();
    for name in ["red", "blue"] {
        for step in [change(Action::Create, name, limits), add_user(name), grant_role(name, name)] {
            store.must("root", step);
        }
    }
    store
}

impl Store {
    fn caller(&self, name: &str) -> Asker {
        user(name, auth_user(self, name).auth_revision)
    }

    /// The message with which a user's command is rejected.
    fn refusal(&mut self, name: &str, kind: Kind) -> Option<String> {
        let caller = self.caller(name);
        rejection(apply(self, kind, &caller)).map(|(_, message)| message)
    }

    /// Returns the revision.
    #[track_caller]
    fn must(&mut self, name: &str, kind: Kind) -> i64 {
        let caller = self.caller(name);
        let outcome = apply(self, kind, &caller);
        assert!(outcome.response.is_ok(), "{outcome:?}");
        outcome.revision as i64
    }

    fn tenants(&self) -> Vec<Tenant> {
        let list = encode_as(Kind::ListTenants(ListTenantsRequest::default()), &by_host());
        ListTenantsResponse::decode(&self.query_bytes(&list).unwrap().1[..]).unwrap().tenants
    }

    fn estimate(&self, kind: Kind) -> WriteEstimate {
        let query = EstimateWrite { request: encode_as(kind, &Asker::default()).into() };
        let query = [query.encode_to_vec(), by_host().encode_to_vec()].concat();
        WriteEstimate::decode(&self.query_bytes(&query).unwrap().1[..]).unwrap()
    }

    fn leases_seen_by(&self, name: &str) -> Vec<i64> {
        let list = encode_as(Kind::LeaseLeases(LeaseLeasesRequest {}), &self.caller(name));
        let listed = LeaseLeasesResponse::decode(&self.query_bytes(&list).unwrap().1[..]).unwrap();
        listed.leases.iter().map(|lease| lease.id).collect()
    }
}

#[test]
fn a_full_tenant_can_still_update_and_delete_and_stops_nobody_else() {
    let mut store = store_with_tenants(TenantLimits { bytes: 10_000, ..Default::default() });
    for number in 0..9 {
        store.must("red", write(&format!("/red/{number}"), 1_000, 0));
    }
    assert_eq!(store.refusal("red", write("/red/more", 1_000, 0)).unwrap(), NO_SPACE);
    store.must("blue", write("/blue/more", 1_000, 0));
    // Kubernetes adds a deletion timestamp first.
    store.must("red", write("/red/0", 2_000, 0));
    assert_eq!(store.refusal("red", write("/red/1", 3_000, 0)).unwrap(), NO_SPACE);
    store.must("root", write("/red/by-root", 5_000, 0));
    store.must("red", write("/red/0", 1_500, 0));
    store.must("red", delete("/red/by", "/red/c"));
    let replace = [
        Op::RequestDeleteRange(delete_range("/red/0", "/red/2")),
        Op::RequestPut(put("/red/new", "v")),
    ];
    let success = replace.map(op).to_vec();
    store.must("red", etcd(|r| r.txn = Some(TxnRequest { success, ..Default::default() })));
    store.must("red", write("/red/more", 1_000, 0));
}

#[test]
fn history_stops_a_tenant_until_it_is_compacted() {
    let mut store =
        store_with_tenants(TenantLimits { history_bytes: 10_000, ..Default::default() });
    let passed = (0..20).take_while(|_| store.refusal("red", write("/red/k", 1_000, 0)).is_none());
    assert_eq!(passed.count(), 11);
    assert_eq!(store.refusal("red", write("/red/other", 1, 0)).unwrap(), NO_SPACE);
    let revision = store.must("blue", write("/blue/k", 1, 0));
    store.must("root", compact(revision));
    store.must("red", write("/red/other", 1, 0));
}

#[test]
fn keys_and_leases_have_limits() {
    let mut store = store_with_tenants(TenantLimits { keys: 1, leases: 1, ..Default::default() });
    store.must("red", grant(1));
    store.must("red", write("/red/a", 1, 1));
    assert_eq!(store.refusal("red", write("/red/b", 1, 0)).unwrap(), NO_SPACE);
    assert_eq!(store.refusal("red", grant(2)).unwrap(), NO_SPACE);
    store.must("red", revoke(1));
    store.must("red", grant(2));
    store.must("red", write("/red/b", 1, 0));
}

#[test]
fn lease_of_another_tenant_does_not_exist() {
    let mut store = store_with_tenants(TenantLimits::default());
    store.must("red", grant(1));
    store.must("blue", grant(2));
    store.must("ann", grant(3));
    assert_eq!(store.leases_seen_by("red"), [1]);
    assert_eq!(store.leases_seen_by("root"), [1, 2, 3]);
    for lease in [1, 99] {
        assert_eq!(store.refusal("blue", revoke(lease)).unwrap(), NO_LEASE);
        assert_eq!(store.refusal("blue", write("/blue/k", 1, lease)).unwrap(), NO_LEASE);
    }
    let time_to_live = |id| {
        let request = Kind::LeaseTimeToLive(LeaseTimeToLiveRequest { id, keys: true });
        store.query_bytes(&encode_as(request, &store.caller("blue"))).map_err(|it| it.message)
    };
    assert_eq!(time_to_live(1), time_to_live(99));
    // A lease without an owner keeps etcd's rules.
    store.must("blue", write("/blue/k", 1, 3));
    store.must("ann", revoke(1));
}

#[test]
fn deletion_ends_only_when_nothing_is_left() {
    let mut store = store_with_tenants(TenantLimits::default());
    let step = |action| change(action, "red", TenantLimits::default());
    store.must("red", write("/red/a", 1, 0));
    store.must("red", grant(1));
    assert!(store.refusal("red", step(Action::SetLimits)).unwrap().contains("permission denied"));
    store.must("root", step(Action::BeginDeletion));
    assert!(store.refusal("red", write("/red/b", 1, 0)).is_some());
    assert!(store.refusal("red", grant(2)).is_some());
    for cleanup in [delete("/red/", "/red0"), revoke(1)] {
        assert!(store.refusal("root", step(Action::FinishDeletion)).is_some());
        store.must("root", cleanup);
    }
    store.must("root", step(Action::FinishDeletion));
    store.must("root", change(Action::Release, "blue", TenantLimits::default()));
    let left = store.tables.table(META).filter(|(key, _)| key.starts_with(b"tenant"));
    assert_eq!(
        Vec::from_iter(left.map(|(key, _)| String::from_utf8_lossy(key))),
        ["tenantDeleted//red/"]
    );
    store.must("blue", write("/blue/kept", 1, 0));
}

#[test]
fn overlapping_prefixes_and_a_second_tenant_of_a_user_are_rejected() {
    let mut store = store_with_tenants(TenantLimits::default());
    for prefix in ["/", "/red/", "/red/dark/"] {
        let (action, name) = (Action::Create.into(), "dark".to_owned());
        let create = ChangeTenantRequest { action, name, prefix: prefix.into(), limits: None };
        assert!(store.refusal("root", Kind::ChangeTenant(create)).unwrap().contains("overlap"));
    }
    assert!(store.refusal("root", grant_role("red", "blue")).is_some());
    assert_eq!(store.tenants().len(), 2);
}

#[test]
fn history_of_the_request_itself_counts() {
    let mut store =
        store_with_tenants(TenantLimits { history_bytes: 10_000, ..Default::default() });
    let keys = Vec::from_iter((0..20).map(|number| format!("/red/{number}")));
    for key in &keys {
        store.must("red", write(key, 1_000, 0));
    }
    let touch = |count: usize| {
        let keep =
            |key: &String| op(Op::RequestPut(PutRequest { ignore_value: true, ..put(key, "") }));
        let success = keys[..count].iter().map(keep).collect();
        etcd(|r| r.txn = Some(TxnRequest { success, ..Default::default() }))
    };
    assert_eq!(store.refusal("red", touch(20)).unwrap(), NO_SPACE);
    assert_eq!(store.estimate(touch(20)).exceeded_limit, "history");
    store.must("red", touch(9));
    assert_eq!(store.refusal("red", touch(2)).unwrap(), NO_SPACE);
}

#[test]
fn estimate_grows_with_the_rows_that_a_write_touches() {
    let mut store = store_with_tenants(TenantLimits::default());
    store.must("red", grant(1));
    for number in 0..100 {
        store.must("red", write(&format!("/red/{number}"), 5_000, 1));
    }
    let compare = |target, end: &'static str| {
        let compare = vec![Compare {
            target,
            key: "/red/0".into(),
            range_end: end.into(),
            ..Default::default()
        }];
        etcd(|r| r.txn = Some(TxnRequest { compare, ..Default::default() }))
    };
    let (by_revision, by_value) = (2, 3);
    let writes = [
        compare(by_revision, ""),
        compare(by_revision, "/red0"),
        compare(by_value, ""),
        delete("/red/", "/red0"),
        revoke(1),
    ];
    assert_eq!(writes.map(|it| store.estimate(it).work_bytes >> 10), [0, 25, 10, 200, 200]);
    assert!(store.estimate(compare(by_value, "/red0")).work_bytes > 1_000_000);
}

#[test]
fn deleted_tenant_holds_nothing_and_its_successor_reads_none_of_its_history() {
    // The operator may write under the prefix before the successor exists, or delete the keys by hand.
    for (end, is_seeded) in [(Action::FinishDeletion, true), (Action::Release, false)] {
        let mut store = store_with_tenants(TenantLimits::default());
        let step = |action| change(action, "red", TenantLimits::default());
        store.must("blue", grant(1));
        let old = store.must("red", write("/red/secret", 1, 0));
        store.must("root", delete("/red/", "/red0"));
        store.must("root", step(end));
        if is_seeded {
            for (name, request) in [("red", grant(2)), ("red", revoke(1)), ("nobody", grant(2))] {
                assert!(store.refusal(name, request).unwrap().contains("permission denied"));
            }
            store.must("root", write("/red/seed", 1, 0));
        }
        for step in [step(Action::Create), add_user("new"), grant_role("new", "red")] {
            store.must("root", step);
        }
        let at =
            |revision| RangeRequest { key: "/red/secret".into(), revision, ..Default::default() };
        let reads = |name, revision| {
            store
                .query_bytes(&encode_as(
                    etcd(|r| r.range = Some(at(revision))),
                    &store.caller(name),
                ))
                .is_ok()
        };
        assert_eq!(
            [reads("new", old), reads("new", old + 1), reads("root", old)],
            [false, true, true]
        );
        let success = vec![op(Op::RequestRange(at(old))), op(Op::RequestPut(put("/red/k", "")))];
        let txn = etcd(|r| r.txn = Some(TxnRequest { success, ..Default::default() }));
        assert!(store.refusal("new", txn).unwrap().contains("compacted"));
    }
}

/// Auto-compaction keeps a number of its own rounds in periodic mode, and a number of revisions otherwise.
#[test]
fn history_stays_near_a_recount_under_long_retention() {
    let seed = number("INSTAR_SEED", rand::random());
    println!("INSTAR_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    for is_periodic in [true, false] {
        let limit = 200_000;
        let mut store =
            store_with_tenants(TenantLimits { history_bytes: limit, ..Default::default() });
        let (kept, mut rounds, mut compacted) = (random.random_range(25..100), Vec::new(), 0);
        for round in 0..800_usize {
            for _ in 0..random.random_range(0..3) {
                store.must("red", write("/red/status", random.random_range(0..1_500), 0));
            }
            rounds.push(store.must("blue", write("/blue/beat", 1, 0)));
            let target = if is_periodic {
                rounds[round.saturating_sub(kept)]
            } else {
                rounds[round] - 2 * kept as i64
            };
            if target > compacted {
                compacted = target;
                store.must("root", compact(target));
                store.finish_compaction();
            }
            let (_, _, real) = recount(&store, b"/red/", compacted);
            let counted = store.tenants()[1].usage.unwrap().history_bytes;
            assert!(
                (real..real + limit / 10).contains(&counted),
                "round {round}: {counted} for {real}"
            );
        }
    }
}

/// Live bytes and keys under a prefix, and the bytes of the versions that died after a revision.
fn recount(store: &Store, prefix: &[u8], after: i64) -> (u64, u64, u64) {
    let mut live = BTreeMap::new();
    let mut history = 0;
    for (row_key, row) in store.tables.table(KEY) {
        let key = KeyValue::decode(row).unwrap().key;
        if !key.starts_with(prefix) {
            continue;
        }
        let revision = i64::from_be_bytes(row_key[..8].try_into().unwrap());
        let bytes = (row_key.len() + row.len()) as u64;
        let is_tombstone = row_key.len() == 18;
        let dead = if is_tombstone {
            bytes + live.remove(&key).unwrap_or(0)
        } else {
            live.insert(key, bytes).unwrap_or(0)
        };
        history += if revision > after { dead } else { 0 };
    }
    (live.values().sum(), live.len() as u64, history)
}

struct Run {
    store: Store,
    random: StdRng,
    /// Each lease's grantor, and the index of its grant.
    leases: BTreeMap<i64, (&'static str, u64)>,
    revision: i64,
    /// Changes up to this revision need not count as history.
    forgotten: i64,
}

impl Run {
    fn key(&mut self, tenant: &str) -> String {
        format!("/{tenant}/{:04}", self.random.random_range(0..3_000))
    }

    fn operation(&mut self, tenant: &str) -> Op {
        let key = self.key(tenant);
        match self.random.random_range(0..12) {
            0 => Op::RequestDeleteRange(delete_range(&key, "")),
            1 => Op::RequestDeleteRange(delete_range(&key, &format!("{}9", &key[..key.len() - 1]))),
            _ => {
                let lease = self.random.random_range(-40..8).max(0);
                Op::RequestPut(PutRequest {
                    lease,
                    ..put(&key, &"v".repeat(self.random.random_range(0..300)))
                })
            }
        }
    }

    fn step(&mut self) {
        let name = ["red", "blue"][self.random.random_range(0..2)];
        let id = self.random.random_range(1..8);
        let mut caller = self.store.caller(name);
        let mut also = Also::default();
        let kind = match self.random.random_range(0..100) {
            0..6 => grant(id),
            6 => revoke(id),
            7 if self.leases.contains_key(&id) => {
                caller = by_host();
                let lease = lease_expiry::Lease { id, granted_index: self.leases[&id].1 };
                Kind::LeaseExpiry(LeaseExpiry { leases: vec![lease] })
            }
            8 => compact(self.revision - self.random.random_range(0..20)),
            9..20 => {
                if let Some(task) = guest_kv::next_task(&self.store.tables) {
                    assert!(self.store.apply_bytes(&task).response.is_ok());
                }
                return;
            }
            20 => return self.write_unseen(),
            choice => {
                if choice < 30 {
                    // A module may write under any prefix.
                    also.operations = vec![op(self.operation("red")), op(self.operation("blue"))];
                }
                let success = Vec::from_iter((0..choice % 6).map(|_| op(self.operation(name))));
                etcd(|r| r.txn = Some(TxnRequest { success, ..Default::default() }))
            }
        };
        if matches!(&kind, Kind::Etcd(request) if request.compaction.is_some()) {
            caller = by_host();
        }
        let outcome = self
            .store
            .apply_bytes(&[encode_as(kind.clone(), &caller), also.encode_to_vec()].concat());
        self.revision = outcome.revision as i64;
        if let (Kind::Etcd(request), Ok(_)) = (kind, outcome.response) {
            if request.lease_grant.is_some() {
                self.leases.insert(id, (name, self.store.index));
            }
            self.forgotten = self.forgotten.max(request.compaction.map_or(0, |it| it.revision));
        }
        let existing = BTreeSet::from_iter(self.store.leases_seen_by("root"));
        self.leases.retain(|id, _| existing.contains(id));
    }

    /// Writes that no tenant's row counts, as when authentication is off or etcd serves a backup.
    fn write_unseen(&mut self) {
        self.store.must("root", etcd(|r| r.auth_disable = Some(AuthDisableRequest {})));
        for _ in 0..20 {
            let key = self.key("red");
            self.revision = self.store.apply(write(&key, 10, 0)).revision as i64;
        }
        self.forgotten = self.revision;
        let enabled = self.store.apply(etcd(|r| r.auth_enable = Some(AuthEnableRequest {})));
        assert_eq!(rejection(enabled), None);
    }

    fn compare(&mut self) {
        self.store.finish_compaction();
        for tenant in self.store.tenants() {
            let usage = tenant.usage.unwrap();
            let (bytes, keys, history) = recount(&self.store, &tenant.prefix, self.forgotten);
            let leases = self.leases.values().filter(|(name, _)| *name == tenant.name).count();
            assert_eq!((usage.bytes, usage.keys, usage.leases), (bytes, keys, leases as u64));
            assert!(usage.history_bytes >= history && !tenant.is_counting, "{tenant:?}, {history}");
        }
    }
}

#[test]
fn counted_usage_equals_a_recount() {
    let seed = number("INSTAR_SEED", rand::random());
    let operations = length("INSTAR_TENANT_OPERATIONS", 6_000);
    println!("INSTAR_SEED={seed}, {operations} operations");
    let limits = TenantLimits { bytes: 300_000, leases: 3, ..Default::default() };
    let store = store_with_tenants(limits);
    let random = StdRng::seed_from_u64(seed);
    let mut run = Run { store, random, leases: BTreeMap::new(), revision: 1, forgotten: 0 };
    for done in 1..=operations {
        run.step();
        if done % 1_000 == 0 {
            // No backup has this row.
            run.store.tables.delete(META, b"tenantsChecked");
        }
        if done % 150 == 0 {
            run.compare();
        }
    }
    run.compare();
    run.store.check().expect("invariants hold");
    run.store.must("root", compact(run.revision));
    assert!(run.store.tenants().iter().all(|it| it.usage.unwrap().history_bytes == 0));
}
