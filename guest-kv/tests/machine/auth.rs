//! Auth tests: randomised runs against the reference model, and cases that the model does not
//! cover.
//!
//! `INSTAR_SEED` sets the seed and `INSTAR_AUTH_OPERATIONS` the length; `INSTAR_CAMPAIGN`
//! multiplies the default length.

use guest_kv::model::{self, NativeSubject};
use guest_kv::tables::{META, Tables};
use guest_kv::{Outcome, RequestLimits, Route};
use prost::Message;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{
    AlarmRequest, AlarmType, AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest,
    AuthRoleDeleteRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserDeleteRequest, AuthUserGrantRoleRequest, CompactionRequest, LeaseGrantRequest,
    RangeRequest,
};
use proto::instar::kv::request::Kind;
use proto::instar::kv::{Also, Asker, AuthUser, AuthUserQuery, Identity, RangeStreamStep, Request};

use crate::store::{Store, all_at, etcd, op, put};
use crate::{length, number};

fn run_model(seed_offset: u64, page_rows: u32) {
    let seed = number("INSTAR_SEED", rand::random());
    let operations = length("INSTAR_AUTH_OPERATIONS", 50_000);
    println!("INSTAR_SEED={seed}, {operations} operations");
    let seed = seed.wrapping_add(seed_offset);
    if let Err(failure) = model::auth::run(seed, operations, || NativeSubject::new(page_rows)) {
        panic!("{failure}");
    }
}

#[test]
fn auth_matches_model() {
    run_model(0, 1000);
}

#[test]
fn auth_matches_model_with_small_pages() {
    run_model(1 << 32, 3);
}

pub fn by_host() -> Asker {
    Asker { by_host: true, ..Default::default() }
}

pub fn user(name: &str, auth_revision: u64) -> Asker {
    Asker { identity: Some(Identity { user: name.to_owned(), auth_revision }), by_host: false }
}

pub fn encode_as(kind: Kind, caller: &Asker) -> Vec<u8> {
    [Request { kind: Some(kind) }.encode_to_vec(), caller.encode_to_vec()].concat()
}

pub fn apply(store: &mut Store, kind: Kind, caller: &Asker) -> Outcome {
    store.apply_bytes(&encode_as(kind, caller))
}

pub fn rejection(outcome: Outcome) -> Option<(u32, String)> {
    outcome.response.err().map(|rejection| (rejection.code, rejection.message))
}

pub fn error(code: u32, message: &str) -> Option<(u32, String)> {
    Some((code, message.to_owned()))
}

pub fn add_user(name: &str) -> Kind {
    etcd(|r| {
        r.auth_user_add = Some(AuthUserAddRequest { name: name.to_owned(), ..Default::default() });
    })
}

/// A store with authentication enabled and two users: root, and ann, who may read all keys and
/// write those with the prefix `a`.
pub fn store_with_auth() -> Store {
    let mut store = Store::default();
    let grant = |user: &str, role: &str| {
        let (user, role) = (user.to_owned(), role.to_owned());
        etcd(|r| r.auth_user_grant_role = Some(AuthUserGrantRoleRequest { user, role }))
    };
    let permit = |perm_type: i32, key: &str, range_end: &str| {
        let (key, range_end) = (key.to_owned().into(), range_end.to_owned().into());
        let perm = Some(proto::authpb::Permission { perm_type, key, range_end });
        let grant = AuthRoleGrantPermissionRequest { name: "own".to_owned(), perm };
        etcd(|r| r.auth_role_grant_permission = Some(grant))
    };
    let steps = [
        add_user("root"),
        grant("root", "root"),
        add_user("ann"),
        etcd(|r| r.auth_role_add = Some(AuthRoleAddRequest { name: "own".to_owned() })),
        permit(0, "\0", "\0"),
        permit(1, "a", "b"),
        grant("ann", "own"),
        etcd(|r| r.auth_enable = Some(AuthEnableRequest {})),
    ];
    for step in steps {
        let outcome = store.apply(step);
        assert_eq!(outcome.response, Ok(Vec::new()));
        assert_eq!((outcome.revision, outcome.events), (1, Vec::new()));
    }
    store.check().expect("invariants hold");
    store
}

pub fn auth_user(store: &Store, name: &str) -> AuthUser {
    let query = Kind::AuthUser(AuthUserQuery { name: name.to_owned(), with_tenant: false });
    let (_, body) = store.query(query).expect("AuthUser needs no permission");
    AuthUser::decode(&body[..]).expect("an AuthUser")
}

#[test]
fn put_reads_no_extra_rows_while_auth_is_disabled() {
    let reads_of_a_put = |store: &mut Store| {
        let before = store.tables.reads();
        store.put("a", "1");
        store.tables.reads() - before
    };
    let mut store_with_auth = store_with_auth();
    let disable = etcd(|r| r.auth_disable = Some(AuthDisableRequest {}));
    assert_eq!(rejection(apply(&mut store_with_auth, disable, &by_host())), None);
    assert_eq!(reads_of_a_put(&mut store_with_auth), reads_of_a_put(&mut Store::default()));
}

/// etcd checks the caller's identity first, then alarms, then key permissions.
#[test]
fn alarms_are_checked_between_caller_and_keys() {
    let mut store = store_with_auth();
    let alarm = AlarmRequest {
        action: AlarmAction::Activate.into(),
        member_id: 1,
        alarm: AlarmType::Corrupt.into(),
    };
    let raise = || etcd(|r| r.alarm = Some(alarm));
    let empty = error(3, "etcdserver: user name is empty");
    let denied = error(7, "etcdserver: permission denied");
    let corrupt = error(15, "etcdserver: corrupt cluster");
    let revision = auth_user(&store, "ann").auth_revision;
    assert_eq!(rejection(store.apply(raise())), empty);
    assert_eq!(rejection(apply(&mut store, raise(), &user("ann", revision))), denied);
    assert_eq!(rejection(apply(&mut store, raise(), &by_host())), None);

    let put_b = || etcd(|r| r.put = Some(put("b", "1")));
    let compact = || {
        let compaction = CompactionRequest { revision: 1, physical: false };
        etcd(|r| r.compaction = Some(compaction))
    };
    let grant = || etcd(|r| r.lease_grant = Some(LeaseGrantRequest { ttl: 10, id: 1 }));
    assert_eq!(rejection(store.apply(put_b())), corrupt);
    assert_eq!(rejection(store.apply(grant())), empty);
    assert_eq!(rejection(store.apply(compact())), empty);
    let ann = user("ann", revision);
    assert_eq!(rejection(apply(&mut store, put_b(), &ann)), corrupt);
    assert_eq!(rejection(apply(&mut store, grant(), &ann)), corrupt);
    assert_eq!(rejection(apply(&mut store, compact(), &ann)), denied);
    assert_eq!(rejection(apply(&mut store, compact(), &user("root", 1))), corrupt);
}

#[test]
fn stream_ends_when_read_permission_is_lost() {
    let mut store = store_with_auth();
    for key in 0..25 {
        let put = etcd(|r| r.put = Some(put(&format!("a{key:02}"), "x")));
        assert_eq!(rejection(apply(&mut store, put, &by_host())), None);
    }
    let step = || {
        let range = Some(all_at(0));
        Kind::RangeStreamStep(RangeStreamStep { range, target_bytes: 1000, ..Default::default() })
    };
    assert_eq!(store.query(step()).map_err(|rejected| rejected.code), Err(3));
    let ann = user("ann", auth_user(&store, "ann").auth_revision);
    let (first, _) = store.query_bytes(&encode_as(step(), &ann)).expect("a message");
    let next = first.next.expect("a next message");
    let (last, _) = store.query_bytes(&next).expect("another message");
    assert_eq!(last.next, None);
    let name = "ann".to_owned();
    let delete = etcd(|r| r.auth_user_delete = Some(AuthUserDeleteRequest { name }));
    assert_eq!(rejection(apply(&mut store, delete, &by_host())), None);
    let rejected = store.query_bytes(&next).expect_err("ann was deleted");
    assert_eq!(rejected.message, "etcdserver: revision of auth store is old");
}

#[test]
fn module_writes_need_no_permission() {
    let mut store = store_with_auth();
    let ann = user("ann", auth_user(&store, "ann").auth_revision);
    let also = Also { operations: vec![op(Op::RequestPut(put("log", "ann")))] };
    let mut command = encode_as(etcd(|r| r.put = Some(put("a", "1"))), &ann);
    command.extend(also.encode_to_vec());
    assert_eq!(rejection(store.apply_bytes(&command)), None);
    assert_eq!(store.rows_of("log"), [(2, 1, false)]);
    let put_log = etcd(|r| r.put = Some(put("log", "ann")));
    let denied = error(7, "etcdserver: permission denied");
    assert_eq!(rejection(apply(&mut store, put_log, &ann)), denied);
}

#[test]
fn plaintext_passwords_and_long_names_are_not_admitted() {
    let admit = |add: AuthUserAddRequest| {
        let request = Request { kind: Some(etcd(|r| r.auth_user_add = Some(add))) };
        let limits = RequestLimits { operations: 128 };
        guest_kv::admit(&request.encode_to_vec(), limits).map(|it| it.route).map_err(|it| it.code)
    };
    let named = |name: String| AuthUserAddRequest { name, ..Default::default() };
    let plain = AuthUserAddRequest { password: "secret".to_owned(), ..named("ann".to_owned()) };
    assert_eq!(admit(plain), Err(3));
    // The maximum key length in a backup.
    assert_eq!(admit(named("n".repeat(32_768))), Ok(Route::Write));
    assert_eq!(admit(named("n".repeat(32_769))), Err(3));
}

/// The host sends this probe before it activates a state machine while authentication is enabled.
#[test]
fn auth_support_probe_is_admitted() {
    let query = Request { kind: Some(Kind::AuthUser(AuthUserQuery::default())) }.encode_to_vec();
    let admission = guest_kv::admit(&query, RequestLimits { operations: 128 });
    assert_eq!(admission.map(|it| it.route), Ok(Route::LocalRead));
}

#[test]
fn reads_of_a_request_do_not_grow_with_the_permissions() {
    let reads_with = |permissions: usize| {
        let mut store = store_with_auth();
        let mut change = |kind| assert_eq!(rejection(apply(&mut store, kind, &by_host())), None);
        for number in 0..10 {
            let name = format!("role{number}");
            change(etcd(|r| r.auth_role_add = Some(AuthRoleAddRequest { name: name.clone() })));
            for suffix in 0..permissions {
                let key = format!("c/{number}/{suffix}").into();
                let perm =
                    Some(proto::authpb::Permission { perm_type: 2, key, ..Default::default() });
                let grant = AuthRoleGrantPermissionRequest { name: name.clone(), perm };
                change(etcd(|r| r.auth_role_grant_permission = Some(grant)));
            }
            let grant = AuthUserGrantRoleRequest { user: "ann".to_owned(), role: name };
            change(etcd(|r| r.auth_user_grant_role = Some(grant)));
        }
        store.finish_compaction();
        store.check().expect("invariants hold");
        let ann = user("ann", auth_user(&store, "ann").auth_revision);
        let before = store.tables.reads();
        let mut write =
            |key: &str| rejection(apply(&mut store, etcd(|r| r.put = Some(put(key, ""))), &ann));
        assert_eq!(write(&format!("c/9/{}", permissions - 1)), None);
        assert_eq!(write("c/0/w"), error(7, "etcdserver: permission denied"));
        store.tables.reads() - before
    };
    assert_eq!(reads_with(300), reads_with(2));
}

fn change(store: &mut Store, kind: Kind) {
    assert_eq!(rejection(apply(store, kind, &by_host())), None);
}

/// Adds a role that may read and write the keys under `team/NUMBER/`.
fn add_team(store: &mut Store, number: usize, user: Option<&str>) {
    let name = format!("team-{number}");
    change(store, etcd(|r| r.auth_role_add = Some(AuthRoleAddRequest { name: name.clone() })));
    let (key, range_end) = (format!("team/{number}/").into(), format!("team/{number}0").into());
    let perm = Some(proto::authpb::Permission { perm_type: 2, key, range_end });
    let grant = AuthRoleGrantPermissionRequest { name: name.clone(), perm };
    change(store, etcd(|r| r.auth_role_grant_permission = Some(grant)));
    if let Some(user) = user {
        let grant = AuthUserGrantRoleRequest { user: user.to_owned(), role: name };
        change(store, etcd(|r| r.auth_user_grant_role = Some(grant)));
    }
}

/// A store in which bob has the roles of this many teams, and whose index of permissions is complete.
fn store_with_teams(teams: usize) -> Store {
    let mut store = store_with_auth();
    change(&mut store, add_user("bob"));
    (0..teams).for_each(|number| add_team(&mut store, number, Some("bob")));
    store.finish_compaction();
    store.check().expect("invariants hold");
    store
}

/// Returns whether bob may put a key of the team and read it at a revision, and the rows that both read.
fn bob_uses(store: &mut Store, team: usize) -> (bool, u64) {
    let (bob, key) = (user("bob", auth_user(store, "bob").auth_revision), format!("team/{team}/a"));
    let before = store.tables.reads();
    let outcome = apply(store, etcd(|r| r.put = Some(put(&key, ""))), &bob);
    let revision = outcome.revision as i64;
    let get = RangeRequest { key: key.into(), revision, ..Default::default() };
    let may_read = store.query_bytes(&encode_as(etcd(|r| r.range = Some(get)), &bob)).is_ok();
    assert_eq!(outcome.response.is_ok(), may_read);
    (may_read, store.tables.reads() - before)
}

/// The index of 600 teams takes several steps to build.
#[test]
fn reads_of_a_request_do_not_grow_with_the_roles() {
    let (_, few) = bob_uses(&mut store_with_teams(10), 9);
    let mut store = store_with_teams(600);
    add_team(&mut store, 600, Some("bob"));
    add_team(&mut store, 601, None);
    assert_eq!(guest_kv::next_task(&store.tables), None);
    store.check().expect("invariants hold");
    for team in [0, 99, 599, 600] {
        assert_eq!(bob_uses(&mut store, team), (true, few), "team {team}");
    }
    assert!(!bob_uses(&mut store, 601).0);
}

/// A state machine before 1.0.8 updates the index of permissions, but not its copy by key.
#[test]
fn outdated_copy_of_the_index_is_not_used_and_is_made_again() {
    let mut store = store_with_teams(20);
    let copy = store.tables.table(META).filter(|(key, _)| key.starts_with(b"permittedAtKey"));
    let copy = Vec::from_iter(copy.map(|(key, value)| (key.to_vec(), value.to_vec())));
    let (_, reads) = bob_uses(&mut store, 8);
    let role = "team-9".to_owned();
    change(&mut store, etcd(|r| r.auth_role_delete = Some(AuthRoleDeleteRequest { role })));
    // The role returns with the same name, and without its permission.
    let role = "team-9".to_owned();
    change(&mut store, etcd(|r| r.auth_role_add = Some(AuthRoleAddRequest { name: role.clone() })));
    let grant = AuthUserGrantRoleRequest { user: "bob".to_owned(), role };
    change(&mut store, etcd(|r| r.auth_user_grant_role = Some(grant)));
    copy.iter().for_each(|(key, value)| store.tables.put(META, key, value));

    assert!(!bob_uses(&mut store, 9).0);
    assert!(bob_uses(&mut store, 8).0);
    assert_eq!(store.finish_compaction(), 1);
    store.check().expect("invariants hold");
    assert!(!bob_uses(&mut store, 9).0);
    assert_eq!(bob_uses(&mut store, 8), (true, reads));
}
