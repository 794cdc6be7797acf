//! Tests of calls through a mount, alone and in transactions.

use bytes::Bytes;
use instar_config::{Environment, MODULE_NAME_SECTION};
use instar_runtime::{Export, Rejection};
use prost::Message;
use proto::authpb::{Permission, permission};
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{self as pb, AlarmType, InternalRaftRequest};
use proto::instar::log::host_command::Kind;
use proto::instar::v1::ModuleSettings;
use serde_json::{Value, json};

use super::fixture::{Fixture, PROBE, user, with_config};
use super::probes;
use crate::limits::{MODULE_CALLS_PER_TXN, MODULE_FORMER_MOUNT_MS};
use crate::module::wait::Wait;

const RUN: &str = "/rpc/run";

fn mount(prefix: &str) -> ModuleSettings {
    ModuleSettings { mount: Some(prefix.to_owned()), ..ModuleSettings::default() }
}

fn mounted() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.change(mount("/rpc/"));
    fixture
}

fn put(key: &str, value: impl ToString) -> pb::PutRequest {
    let (key, value) = (key.to_owned().into(), value.to_string().into());
    pb::PutRequest { key, value, prev_kv: true, ..Default::default() }
}

fn add(key: &str) -> Value {
    json!([{"op": "add", "key": key}])
}

fn result(response: &pb::PutResponse) -> Value {
    serde_json::from_slice(&response.prev_kv.as_ref().expect("a result").value).expect("JSON")
}

fn call(fixture: &mut Fixture, put: pb::PutRequest) -> Result<Value, Rejection> {
    let request = InternalRaftRequest { put: Some(put), ..Default::default() };
    let body = fixture.apply(|log| log.etcd(request))?;
    Ok(result(&pb::PutResponse::decode(body).expect("a response")))
}

/// A transaction that succeeds if `absent` does not exist.
fn unless(absent: &'static str, success: Vec<Op>, failure: Vec<Op>) -> pb::TxnRequest {
    let ops =
        |ops: Vec<Op>| ops.into_iter().map(|op| pb::RequestOp { request: Some(op) }).collect();
    let compare = vec![pb::Compare { key: absent.into(), ..Default::default() }];
    pb::TxnRequest { compare, success: ops(success), failure: ops(failure) }
}

fn txn(fixture: &mut Fixture, txn: pb::TxnRequest) -> Result<pb::TxnResponse, Rejection> {
    let request = InternalRaftRequest { txn: Some(txn), ..Default::default() };
    let body = fixture.apply(|log| log.etcd(request))?;
    Ok(pb::TxnResponse::decode(body).expect("a response"))
}

/// The calls' results, and the kinds of the other responses.
fn outline(response: &pb::TxnResponse) -> Value {
    let one = |op: &pb::ResponseOp| match op.response.as_ref().expect("a response") {
        Response::ResponsePut(put) if put.prev_kv.is_some() => result(put),
        Response::ResponsePut(_) => json!("put"),
        Response::ResponseRange(range) => json!({"keys": range.count}),
        Response::ResponseDeleteRange(_) => json!("delete"),
        Response::ResponseTxn(nested) => outline(nested),
    };
    json!({response.succeeded.to_string(): Vec::from_iter(response.responses.iter().map(one))})
}

#[test]
fn put_is_a_call_and_stores_nothing() {
    let mut fixture = mounted();
    assert_eq!(call(&mut fixture, put("/rpc/run/a/path", add("/p/n"))), Ok(json!([1])));
    fixture.restart();
    assert_eq!(call(&mut fixture, put(RUN, add("/p/n"))), Ok(json!([2])));
    let rejected = call(&mut fixture, put(RUN, json!([{"op": "reject", "message": "no"}])));
    assert_eq!(rejected, Err(Rejection { code: 9, message: "no".to_owned() }));
    let leased = call(&mut fixture, pb::PutRequest { lease: 1, ..put(RUN, "[]") });
    assert!(leased.expect_err("no key has the lease").message.contains("cannot have a lease"));
    // `lease` has the wrong wire type, so only the machine could read this put of `/rpc/x`.
    let unreadable = b"\x0a\x0c\x22\x0a\x0a\x06/rpc/x\x1a\x00".to_vec();
    assert!(fixture.reject(|log| log.command(unreadable)).contains("cannot inspect"));

    fixture.accept(|log| log.disable_module(PROBE));
    assert!(fixture.reject(|log| log.put(RUN, "[]")).contains("is disabled"));
    assert_eq!(fixture.keys(), ["/p/n"]);
}

fn release(prefix: &str) -> Option<Kind> {
    let release = proto::instar::log::ReleaseMount { prefix: prefix.to_owned() };
    Some(Kind::ReleaseMount(release))
}

#[test]
fn former_mount_rejects_puts_until_it_is_released() {
    let ends: [fn(&mut Fixture); 3] = [
        |fixture| fixture.change(mount("")),
        |fixture| fixture.change(mount("/moved/")),
        |fixture| {
            fixture.accept(|log| log.disable_module(PROBE));
            fixture.accept(|log| log.remove_module(PROBE));
        },
    ];
    for end in ends {
        let mut fixture = mounted();
        fixture.log.time_ms = Some(5_000);
        end(&mut fixture);
        fixture.restart();
        fixture.log.time_ms = Some(5_000 + 100 * MODULE_FORMER_MOUNT_MS);
        assert!(fixture.reject(|log| log.put(RUN, "[]")).contains("was unmounted"));
        assert!(
            txn(&mut fixture, unless("/none", vec![Op::RequestPut(put(RUN, 0))], vec![])).is_err()
        );
        fixture.accept(|log| log.put("/other", "0"));
        assert!(fixture.reject(|log| log.host_command(release("/rp"))).contains("name exactly"));
        for _ in 0..2 {
            fixture.accept(|log| log.host_command(release("/rpc/")));
        }
        fixture.accept(|log| log.put(RUN, "[]"));
        assert_eq!(fixture.keys(), ["/other", RUN]);
    }
}

#[test]
fn former_mount_can_be_mounted_again_and_outlasts_a_second_unmount() {
    let mut fixture = mounted();
    fixture.change(mount(""));
    fixture.change(mount("/rpc/"));
    assert_eq!(call(&mut fixture, put(RUN, add("/p/n"))), Ok(json!([1])));
    fixture.change(mount(""));
    fixture.reject(|log| log.put(RUN, "[]"));
    fixture.change(mount(""));
    fixture.reject(|log| log.put(RUN, "[]"));

    let mut earlier = Fixture::with(probes::rust(), Environment::V8);
    earlier.change(mount("/rpc/"));
    earlier.change(mount(""));
    earlier.accept(|log| log.put(RUN, "[]"));
}

#[test]
fn role_with_a_procedure_may_use_its_paths() {
    for (environment, covers) in [(Environment::V8, false), (Environment::NEWEST, true)] {
        let mut fixture = Fixture::with(probes::rust(), environment);
        fixture.add_users();
        fixture.set_auth(true);
        fixture.log.identity = user("app");
        for (procedure, is_allowed) in [("run", true), ("run/mail", covers), ("runs", false)] {
            let response = fixture.apply(|log| log.call(PROBE, procedure, "[]"));
            assert_eq!(response.is_ok(), is_allowed, "{environment} {procedure}");
        }
    }
}

#[test]
fn alarm_judges_a_call_by_its_balance() {
    let row = |key: &str, bytes| json!({"op": "row_put", "key": key, "value": "x".repeat(bytes)});
    let delete_row = json!({"op": "row_delete", "key": "r"});
    let delete_key = json!({"op": "delete", "key": "/p/k"});
    for (environment, alarm, allows) in [
        (Environment::NEWEST, AlarmType::Nospace, true),
        (Environment::NEWEST, AlarmType::Corrupt, false),
        (Environment::V8, AlarmType::Nospace, false),
    ] {
        for (script, shrinks) in [
            (json!([row("r", 500)]), true),
            (json!([row("r", 501)]), false),
            (json!([row("new", 1)]), false),
            (json!([delete_row, row("a longer key", 500)]), true),
            (json!([delete_row, row("s", 700)]), false),
            (json!([delete_key, row("s", 500)]), true),
            (json!([delete_key, row("s", 600)]), false),
        ] {
            let mut fixture = Fixture::with(probes::rust(), environment);
            fixture.run(json!([row("r", 500)]));
            fixture.accept(|log| log.put("/p/k", &"x".repeat(500)));
            fixture.accept(|log| log.alarm(AlarmAction::Activate, alarm));
            let is_applied = fixture.try_run(script.clone()).is_ok();
            assert_eq!(is_applied, allows && shrinks, "{environment} {alarm:?} {script:.80}");
        }
    }
}

#[test]
fn prefix_must_be_free() {
    let mut fixture = mounted();
    fixture.accept(|log| log.put("/used/a", ""));
    let digest = fixture.log.put_module(::modules::HOSTILE, "hostile");
    fixture.accept(|log| log.activate_module("hostile", digest, "/hostile/"));
    for (prefix, reason) in [
        ("/used/", "has keys"),
        ("/rpc/", "is mounted at"),
        ("/rpc/below/", "is mounted at"),
        ("/", "is mounted at"),
        ("/free", "must end with a slash"),
    ] {
        let message = fixture.reject(|log| log.configure_module("hostile", mount(prefix)));
        assert!(message.contains(reason), "{prefix}: {message}");
    }
    fixture.accept(|log| log.delete("/used/a", ""));
    fixture.accept(|log| log.configure_module("hostile", mount("/used/")));

    fixture.change(mount("/p/rpc/"));
    let stored = fixture.try_run(json!([{"op": "put", "key": "/p/rpc/a"}]));
    assert!(stored.expect_err("the key is granted").message.contains("under the mount"));
}

#[test]
fn calls_of_the_taken_branches_join_the_revision() {
    let mut fixture = mounted();
    fixture.accept(|log| log.put("/lock", "0"));
    let (revision, runs) = (fixture.revision(), fixture.runs(Export::Call));
    let call = |path: &str, key| Op::RequestPut(put(&format!("{RUN}/{path}"), add(key)));
    let get = Op::RequestRange(pb::RangeRequest { key: "/lock".into(), ..Default::default() });
    let nested = unless("/none", vec![get, call("b", "/p/n")], vec![call("c", "/p/never")]);
    let plain = Op::RequestPut(put("/p/plain", 0));
    let taken = vec![call("a", "/p/n"), Op::RequestTxn(nested), plain];
    let response = txn(&mut fixture, unless("/lock", vec![call("d", "/p/never")], taken));
    let expected = json!({"false": [[1], {"true": [{"keys": 1}, [2]]}, "put"]});
    assert_eq!(outline(&response.expect("a response")), expected);
    assert_eq!((fixture.revision(), fixture.runs(Export::Call)), (revision + 1, runs + 2));
    assert_eq!(fixture.keys(), ["/lock", "/p/n", "/p/plain"]);
    assert_eq!(fixture.value("/p/n"), 2);
}

#[test]
fn transaction_is_applied_whole_or_not_at_all() {
    let mut fixture = mounted();
    let writes = json!([{"op": "add", "key": "/p/n"}, {"op": "row_put", "key": "r", "value": "1"}]);
    let first = || Op::RequestPut(put("/rpc/run?id=1", &writes));
    let rejected_by_admit = put("/p/a", format!("steps:{}", json!({"admit": [{"op": "reject"}]})));
    for (second, reason) in [
        (put(RUN, json!([{"op": "reject", "message": "no"}])), "no"),
        (put(RUN, json!([{"op": "await", "key": "/p/later"}])), "cannot in a transaction"),
        (put("/p/n", 7), "duplicate key"),
        (pb::PutRequest { lease: 7, ..put("/a", "") }, "lease not found"),
        (rejected_by_admit, ""),
    ] {
        let response =
            txn(&mut fixture, unless("/none", vec![first(), Op::RequestPut(second)], vec![]));
        let message = response.expect_err(reason).message;
        assert!(message.contains(reason), "{message}");
        assert_eq!((fixture.keys(), fixture.row("r")), (Vec::<Bytes>::new(), Value::Null));
    }
    let many =
        (0..=MODULE_CALLS_PER_TXN).map(|at| Op::RequestPut(put(&format!("{RUN}{at}"), "[]")));
    assert!(txn(&mut fixture, unless("/none", many.collect(), vec![])).is_err());

    fixture.configure(json!({"record": "seen"}));
    let timed = put(RUN, json!([{"op": "await", "key": "/p/later", "timeout_ms": 1000}]));
    let ops = vec![first(), Op::RequestPut(timed), Op::RequestPut(put("/p/a", 0))];
    let response = txn(&mut fixture, unless("/none", ops, vec![])).expect("a response");
    assert_eq!(outline(&response), json!({"true": [[1, null], [null], "put"]}));
    assert_eq!(fixture.row("seen")["events"].as_array().map(Vec::len), Some(2));
}

#[test]
fn single_put_returns_what_it_waits_for() {
    let waiting = call(&mut mounted(), put(RUN, json!([{"op": "await", "key": "/p/a"}])));
    let Rejection { code, message } = waiting.expect_err("there is no such key");
    assert_eq!(Wait::parse(code, &message).map(|wait| wait.keys), Some(vec![b"/p/a".to_vec()]));
}

#[test]
fn permissions_of_the_path_decide() {
    let mut fixture = mounted();
    fixture.add_users();
    for (key, kind) in [("mail", permission::Type::Readwrite), ("blind", permission::Type::Write)] {
        let key = format!("{RUN}/{key}").into();
        let perm = Some(Permission { perm_type: kind.into(), key, range_end: Bytes::new() });
        let auth_role_grant_permission =
            Some(pb::AuthRoleGrantPermissionRequest { name: "guest".to_owned(), perm });
        let request = InternalRaftRequest { auth_role_grant_permission, ..Default::default() };
        fixture.accept(|log| log.etcd(request));
    }
    fixture.set_auth(true);
    let denied = Err("etcdserver: permission denied".to_owned());
    for (name, path, expected) in [
        ("guest", "mail", Ok(json!([1]))),
        ("guest", "mail?id=1", Ok(json!([2]))),
        ("guest", "mail2", denied.clone()),
        ("guest", "blind", denied.clone()),
        // Its role may call the procedure through the Module service.
        ("app", "mail", denied.clone()),
    ] {
        fixture.log.identity = user(name);
        let response = call(&mut fixture, put(&format!("{RUN}/{path}"), add("/p/n")));
        assert_eq!(response.map_err(|it| it.message), expected, "{name} {path}");
    }
    fixture.log.identity = user("guest");
    fixture.accept(|log| log.put("/rpc/run/blind", "[]"));
    // The rest of a transaction keeps the client's permissions, on both branches.
    let (call, other) = (put("/rpc/run/mail", "[]"), put("/p/n", 0));
    let request = unless("/rpc/run/mail", vec![Op::RequestPut(call)], vec![Op::RequestPut(other)]);
    assert_eq!(txn(&mut fixture, request).map(|it| outline(&it)).map_err(|it| it.message), denied);
}

#[test]
fn call_that_frees_space_is_allowed_under_nospace() {
    let mut fixture = mounted();
    fixture.run(json!([{"op": "row_put", "key": "r", "value": "1"}]));
    let write = json!([{"op": "row_put", "key": "r", "value": "10"}]);
    fixture.add_users();
    fixture.set_auth(true);
    fixture.accept(|log| log.alarm(AlarmAction::Activate, AlarmType::Nospace));
    for _ in 0..2 {
        let refused = call(&mut fixture, put("/rpc/run?id=1", &write));
        assert!(refused.expect_err("no result is recorded").message.contains("space exceeded"));
    }
    let delete = json!([{"op": "row_delete", "key": "r"}]);
    assert_eq!(call(&mut fixture, put("/rpc/run?id=1", delete)), Ok(json!([null])));
    assert_eq!(fixture.row("r"), Value::Null);
}

#[test]
fn admit_is_asked_once_about_all_that_others_write() {
    let mut fixture = mounted();
    let guard = named(probes::rust(), "guard");
    let digest = fixture.log.put_module(&guard, "guard");
    fixture.accept(|log| log.activate_module("guard", digest, "/p/"));
    let report = with_config(&json!({"admit": [{"op": "input"}, {"op": "reject"}]}));
    fixture.accept(|log| log.configure_module("guard", report));
    let ops = [put("/rpc/run1", add("/p/a")), put("/rpc/run2", add("/p/b")), put("/p/c", 0)];
    let rejected = txn(&mut fixture, unless("/none", ops.map(Op::RequestPut).into(), vec![]));
    let seen: Value = serde_json::from_str(&rejected.expect_err("a report").message).expect("JSON");
    let keys = seen[0].as_array().expect("operations").iter().map(|it| &it["put"]);
    assert_eq!(Vec::from_iter(keys), ["/p/a", "/p/b", "/p/c"]);
}

/// A component with the custom section that `--as` appends.
fn named(component: &[u8], name: &str) -> Vec<u8> {
    let section =
        [&[MODULE_NAME_SECTION.len() as u8], MODULE_NAME_SECTION.as_bytes(), name.as_bytes()];
    let section = section.concat();
    [component, &[0, section.len() as u8], &section].concat()
}

#[test]
fn module_is_not_blamed_for_fuel_that_earlier_calls_have_used() {
    let mut fixture = mounted();
    let spin = || Op::RequestPut(put(RUN, json!([{"op": "spin"}])));
    fixture.change(ModuleSettings { fuel: Some(5_000_000), ..ModuleSettings::default() });
    let cheap = || Op::RequestPut(put("/rpc/run1", "[]"));
    for (ops, failures) in [(vec![cheap(), spin()], 0), (vec![spin(), cheap()], 1)] {
        let rejected =
            txn(&mut fixture, unless("/none", ops, vec![])).expect_err("no fuel is left");
        assert!(rejected.message.contains("--fuel"), "{rejected:?}");
        assert_eq!(fixture.slot().failures, failures);
    }
}
