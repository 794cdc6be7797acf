//! Fixed sequences of requests that cover etcd's semantics. Each starts on an empty store.

use bytes::Bytes;
use instar_apply::machine::trial::requests::{
    IntoKind, Keys, compact, encoded, grant, hash_kv, operations, stream, time_to_live, txn,
    watch_page,
};
use prost::Message;
use proto::authpb::Permission;
use proto::authpb::permission::Type;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::compare::CompareResult::{Equal, Greater, Less, NotEqual};
use proto::etcdserverpb::compare::TargetUnion;
use proto::etcdserverpb::request_op::Request::{
    RequestDeleteRange, RequestPut, RequestRange, RequestTxn,
};
use proto::etcdserverpb::{self as pb, AlarmType, DeleteRangeRequest, PutRequest, RangeRequest};
use proto::instar::kv::auth_check::Right;
use proto::instar::kv::request::Kind;
use proto::instar::kv::{self, Asker, Identity};

/// The log indices that each step may use. State machines may need different numbers of maintenance
/// entries, and the next request must still have the same index on both.
pub const INDICES_PER_STEP: u64 = 1_000;
/// etcd's default for `--max-txn-ops`.
pub const TXN_OPERATIONS: u32 = 128;

pub enum Step {
    /// A request that is routed by `admit`, and whether etcd rejects it.
    Request { request: Bytes, is_rejected: bool },
    /// A query of the host, which does not pass through `admit`.
    Query(Bytes),
    /// Applies the commands of `next-task` until there are none.
    Maintenance,
}

#[derive(Default)]
pub struct Script {
    pub steps: Vec<Step>,
    /// The caller of the following requests.
    caller: Asker,
}

impl Script {
    fn accept(&mut self, request: impl IntoKind) {
        let request = encoded(request, &self.caller);
        self.steps.push(Step::Request { request, is_rejected: false });
    }

    fn reject(&mut self, request: impl IntoKind) {
        let request = encoded(request, &self.caller);
        self.steps.push(Step::Request { request, is_rejected: true });
    }

    fn query(&mut self, query: Kind) {
        self.steps.push(Step::Query(encoded(query, &Asker { identity: None, by_host: true })));
    }

    /// The log index of the last step.
    fn index(&self) -> u64 {
        self.steps.len() as u64 * INDICES_PER_STEP
    }

    fn log_in(&mut self, user: &str, auth_revision: u64) {
        self.caller.identity = Some(Identity { user: user.to_owned(), auth_revision });
    }

    /// Writes revisions 2 to 7, with an overwritten and a deleted key.
    fn write_history(&mut self, keys: Keys<'_>) {
        for (name, value) in [("a", "3"), ("c", "1"), ("b", "2"), ("a", "4"), ("d", "5")] {
            self.accept(keys.put(name, value));
        }
        self.accept(keys.delete("d"));
    }
}

/// All scenarios, with the names of their checks.
pub fn all(prefix: &str) -> Vec<(&'static str, Script)> {
    let scenarios: [(_, fn(&mut Script, Keys<'_>)); 9] = [
        ("put-and-delete", writes),
        ("range", ranges),
        ("txn", transactions),
        ("compaction", compaction),
        ("leases", leases),
        ("auth", auth),
        ("alarms", alarms),
        ("watch-pages", watch_pages),
        ("module-writes", module_writes),
    ];
    let written = scenarios.map(|(name, write)| {
        let mut script = Script::default();
        write(&mut script, Keys(prefix));
        (name, script)
    });
    written.into()
}

fn writes(script: &mut Script, keys: Keys<'_>) {
    script.accept(keys.get("a"));
    script.write_history(keys);
    script.accept(PutRequest { prev_kv: true, ..keys.put("a", "") });
    script.accept(PutRequest { prev_kv: true, ..keys.put("d", "again") });
    script.accept(PutRequest { ignore_value: true, ..keys.put("b", "") });
    script.accept(keys.put("zero\0byte", "\0"));
    script.reject(PutRequest::default());
    script.reject(PutRequest { ignore_value: true, ..keys.put("b", "given") });
    script.reject(PutRequest { ignore_value: true, ..keys.put("missing", "") });
    script.accept(keys.all());
    script.accept(keys.delete("missing"));
    script.reject(DeleteRangeRequest::default());
    script.accept(DeleteRangeRequest { range_end: keys.end(), prev_kv: true, ..keys.delete("b") });
    script.accept(keys.all());
    script.accept(hash_kv(0));
}

fn ranges(script: &mut Script, keys: Keys<'_>) {
    script.write_history(keys);
    for sort_target in 0..=4 {
        for sort_order in 0..=2 {
            // Without an order, libraries before 1.0.8 apply the limit before they sort.
            let limit = if sort_order == 0 && sort_target != 0 { 0 } else { 2 };
            script.accept(RangeRequest { sort_target, sort_order, limit, ..keys.all() });
        }
    }
    for revision in 1..=7 {
        script.accept(RangeRequest { revision, ..keys.all() });
    }
    script.accept(RangeRequest { serializable: true, ..keys.get("a") });
    script.accept(RangeRequest { range_end: "\0".into(), ..keys.get("b") });
    script.accept(RangeRequest { range_end: keys.key("a"), ..keys.get("c") });
    script.accept(RangeRequest { keys_only: true, ..keys.all() });
    script.accept(RangeRequest { count_only: true, ..keys.all() });
    script.accept(RangeRequest { min_mod_revision: 4, max_create_revision: 3, ..keys.all() });
    script.accept(RangeRequest { max_mod_revision: 4, min_create_revision: 4, ..keys.all() });
    script.reject(RangeRequest { revision: 8, ..keys.all() });
    script.reject(RangeRequest { sort_order: 9, ..keys.all() });
    script.reject(RangeRequest::default());
    for number in 0..30 {
        script.accept(keys.put(&format!("many/{number}"), "value"));
    }
    script.accept(stream(keys.all()));
    script.reject(stream(RangeRequest { sort_order: 2, ..keys.all() }));
}

fn transactions(script: &mut Script, keys: Keys<'_>) {
    script.write_history(keys);
    let put = |name| RequestPut(keys.put(name, "txn"));
    let get = || RequestRange(keys.all());
    for operand in [
        TargetUnion::Version(2),
        TargetUnion::CreateRevision(3),
        TargetUnion::ModRevision(4),
        TargetUnion::Value("4".into()),
        TargetUnion::Lease(0),
    ] {
        for result in [Equal, Greater, Less, NotEqual] {
            for name in ["a", "missing"] {
                let compare = vec![keys.compare(name, result, operand.clone())];
                script.accept(txn(compare, vec![put("then")], vec![put("else")]));
            }
        }
    }
    let exists = keys.compare("a", Greater, TargetUnion::Version(0));
    let all_exist = pb::Compare { range_end: keys.end(), ..exists.clone() };
    script.accept(txn(vec![all_exist], vec![get()], Vec::new()));
    let nested = RequestTxn(txn(vec![exists], vec![put("inner"), get()], vec![put("other")]));
    let delete = || RequestDeleteRange(keys.delete("a"));
    script.accept(txn(Vec::new(), vec![delete(), get(), nested], Vec::new()));
    script.reject(txn(Vec::new(), vec![put("b"), put("b")], Vec::new()));
    script.reject(txn(Vec::new(), vec![put("a"), delete()], Vec::new()));
    script.reject(txn(Vec::new(), vec![get(); TXN_OPERATIONS as usize + 1], Vec::new()));
    let unleased = RequestPut(PutRequest { lease: 9, ..keys.put("c", "") });
    script.reject(txn(Vec::new(), vec![put("partial"), unleased], Vec::new()));
    script.accept(keys.all());
    script.accept(hash_kv(0));
}

fn compaction(script: &mut Script, keys: Keys<'_>) {
    script.write_history(keys);
    script.reject(compact(8));
    for revision in [5, 7] {
        script.accept(compact(revision));
        script.reject(compact(revision));
        script.reject(RangeRequest { revision: revision - 1, ..keys.all() });
        script.accept(keys.put("during", "compaction"));
        script.steps.push(Step::Maintenance);
        script.query(Kind::CompactionStep(kv::CompactionStep::default()));
        script.accept(RangeRequest { revision, ..keys.all() });
        script.accept(hash_kv(0));
    }
    script.reject(hash_kv(3));
}

fn leases(script: &mut Script, keys: Keys<'_>) {
    let leased = |name, lease| PutRequest { lease, ..keys.put(name, "leased") };
    script.reject(leased("a", 1));
    script.accept(grant(1));
    script.accept(grant(2));
    let granted_index = script.index();
    script.reject(grant(2));
    script.reject(pb::LeaseGrantRequest { id: 3, ttl: i64::MAX });
    for (name, lease) in [("a", 1), ("b", 1), ("c", 1), ("b", 2), ("c", 0), ("d", 2)] {
        script.accept(leased(name, lease));
    }
    script.accept(PutRequest { ignore_lease: true, ..keys.put("a", "kept") });
    let checkpoints = vec![pb::LeaseCheckpoint { id: 1, remaining_ttl: 30 }];
    script.accept(pb::LeaseCheckpointRequest { checkpoints });
    script.accept(time_to_live(1));
    script.accept(Kind::LeaseLeases(pb::LeaseLeasesRequest {}));
    script.accept(pb::LeaseRevokeRequest { id: 1 });
    script.reject(pb::LeaseRevokeRequest { id: 1 });
    // The first expiry is for an earlier lease with this ID, and must do nothing.
    for granted_index in [1, granted_index] {
        let leases = vec![kv::lease_expiry::Lease { id: 2, granted_index }];
        script.accept(Kind::LeaseExpiry(kv::LeaseExpiry { leases }));
        script.accept(keys.all());
    }
    script.accept(Kind::LeaseLeases(pb::LeaseLeasesRequest {}));
}

/// Enables authentication, with the user `alice`, whose role `app` may read all keys and write `a`.
fn enable_auth(script: &mut Script, keys: Keys<'_>) {
    script.reject(pb::AuthEnableRequest {});
    for (user, role) in [("root", "root"), ("alice", "app")] {
        let name = user.to_owned();
        let hashed_password = "aGFzaA==".to_owned();
        let add = pb::AuthUserAddRequest { name, hashed_password, ..Default::default() };
        script.accept(add.clone());
        script.reject(add);
        script.accept(pb::AuthRoleAddRequest { name: role.into() });
        script.accept(pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() });
    }
    let name = "bob".to_owned();
    let password = "plain".to_owned();
    script.reject(pb::AuthUserAddRequest { name, password, ..Default::default() });
    for (kind, name, range_end) in [(Type::Read, "", keys.end()), (Type::Write, "a", Bytes::new())]
    {
        let perm = Some(Permission { perm_type: kind.into(), key: keys.key(name), range_end });
        script.accept(pb::AuthRoleGrantPermissionRequest { name: "app".into(), perm });
    }
    script.accept(pb::AuthEnableRequest {});
}

pub fn auth(script: &mut Script, keys: Keys<'_>) {
    /// Later than any auth revision of the scenario.
    const CURRENT: u64 = 100;
    let check = |right| Kind::AuthCheck(kv::AuthCheck { right: Some(right) });
    enable_auth(script, keys);
    script.query(Kind::AuthUser(kv::AuthUserQuery { name: "alice".into(), with_tenant: false }));
    script.reject(keys.put("a", "unauthenticated"));
    script.reject(keys.all());
    script.log_in("alice", 1);
    script.reject(keys.put("a", "old token"));
    script.log_in("alice", CURRENT);
    script.accept(keys.put("a", "permitted"));
    script.accept(keys.all());
    script.accept(check(Right::Read(kv::KeyRange { key: keys.key("a"), range_end: keys.end() })));
    script.reject(check(Right::Administer(true)));
    script.reject(keys.put("b", "denied"));
    script.reject(keys.delete("b"));
    script.reject(RangeRequest { range_end: "\0".into(), ..keys.all() });
    script.reject(txn(Vec::new(), Vec::new(), vec![RequestPut(keys.put("b", "denied"))]));
    script.reject(pb::AuthRoleAddRequest { name: "own".into() });
    script.reject(pb::AuthDisableRequest {});
    script.log_in("root", CURRENT);
    script.accept(check(Right::Administer(true)));
    script.accept(pb::AuthStatusRequest {});
    script.accept(pb::AuthUserListRequest {});
    script.accept(pb::AuthRoleListRequest {});
    script.accept(pb::AuthUserGetRequest { name: "alice".into() });
    script.accept(pb::AuthRoleGetRequest { role: "app".into() });
    script.reject(pb::AuthUserDeleteRequest { name: "root".into() });
    let name = "alice".to_owned();
    let hashed_password = "bmV3".to_owned();
    script.accept(pb::AuthUserChangePasswordRequest {
        name,
        hashed_password,
        ..Default::default()
    });
    let role = "app".to_owned();
    let key = keys.key("a");
    script.accept(pb::AuthRoleRevokePermissionRequest { role, key, range_end: Bytes::new() });
    script.log_in("alice", CURRENT);
    script.reject(keys.put("a", "revoked"));
    script.log_in("root", CURRENT);
    script.accept(pb::AuthUserRevokeRoleRequest { name: "alice".into(), role: "app".into() });
    script.accept(pb::AuthRoleDeleteRequest { role: "app".into() });
    script.accept(pb::AuthDisableRequest {});
    script.query(Kind::AuthUser(kv::AuthUserQuery { name: "alice".into(), with_tenant: false }));
    script.caller = Asker::default();
    script.accept(keys.put("b", "open"));
}

fn alarms(script: &mut Script, keys: Keys<'_>) {
    let alarm = |action: AlarmAction, alarm: AlarmType| pb::AlarmRequest {
        action: action.into(),
        member_id: 7,
        alarm: alarm.into(),
    };
    script.write_history(keys);
    script.accept(alarm(AlarmAction::Activate, AlarmType::Nospace));
    script.reject(keys.put("a", "no space"));
    script.reject(grant(1));
    script.accept(keys.delete("a"));
    script.accept(compact(3));
    script.accept(alarm(AlarmAction::Activate, AlarmType::Corrupt));
    script.reject(keys.delete("b"));
    for kind in [AlarmType::Corrupt, AlarmType::Nospace] {
        script.accept(alarm(AlarmAction::Get, AlarmType::None));
        script.accept(alarm(AlarmAction::Deactivate, kind));
    }
    script.accept(keys.put("a", "disarmed"));
}

fn watch_pages(script: &mut Script, keys: Keys<'_>) {
    script.write_history(keys);
    script.accept(DeleteRangeRequest { range_end: keys.end(), ..keys.delete("") });
    for revision in 1..=10 {
        script.query(watch_page(revision, 1));
        script.query(watch_page(revision, 1 << 20));
    }
    script.accept(compact(5));
    script.steps.push(Step::Maintenance);
    script.query(watch_page(2, 1 << 20));
}

fn module_writes(script: &mut Script, keys: Keys<'_>) {
    script.write_history(keys);
    script.accept(grant(1));
    script.accept(PutRequest { lease: 1, ..keys.put("leased", "") });
    let added = vec![RequestPut(keys.put("added", "1")), RequestDeleteRange(keys.delete("c"))];
    let also = kv::Also { operations: operations(added) }.encode_to_vec();
    for request in [
        keys.delete("missing").into_kind(),
        keys.put("a", "5").into_kind(),
        txn(Vec::new(), vec![RequestDeleteRange(keys.delete("b"))], Vec::new()).into_kind(),
        pb::LeaseRevokeRequest { id: 1 }.into_kind(),
    ] {
        let request = [&encoded(request, &script.caller)[..], &also].concat().into();
        script.steps.push(Step::Request { request, is_rejected: false });
        script.accept(keys.all());
    }
}
