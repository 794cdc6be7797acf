//! Tests of the dry run: what it finds, and that all members get the same result.

use std::ops::ControlFlow;
use std::sync::Arc;

use instar_apply::host_table;
use instar_apply::machine::schema;
use instar_apply::machine::trial::requests::{encoded, etcd_request};
use instar_apply::testing::fake_log::{Log, digest_of};
use instar_apply::testing::{Replica, machines, twin};
use instar_config::Environment;
use instar_runtime::{BUILT_IN, ComponentRegistry, Description, Machine};
use proto::etcdserverpb as etcd;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use proto::etcdserverpb::{
    AlarmType, Compare, InternalRaftRequest, PutRequest, RequestOp, TxnRequest, request_op,
};
use proto::instar::kv::{Asker, Identity};
use proto::instar::log as pb;
use proto::instar::v1::dry_run::Status;

use super::dry_run::{self, Report, Subject};
use super::job::{Runner, slots_and_machine};
use super::replay::{last_commands, replay};
use crate::limits;

/// The replay result of a member whose log starts at `first`.
fn dry_run_of(
    replica: &Replica,
    machine: &Machine,
    log: &Log,
    first: u64,
) -> Option<pb::Rehearsal> {
    let view = replica.view();
    let read = |at: u64| Ok(if at < first { None } else { log.entries(at, at).pop() });
    let commands = last_commands(read, 0, &view).expect("a log");
    let replayed =
        replay(machine, machine, &view, &commands, &mut |_, _| ControlFlow::Continue(()));
    replayed.expect("a dry run").rehearsal
}

/// A log with every kind of entry, which ends with the upload of `component`.
fn log_with(component: &[u8]) -> Log {
    let mut log = Log::new();
    log.put_component(BUILT_IN);
    log.grant(7);
    log.put_all(&["a", "b", "provoke"].map(str::to_owned), "leased", 7);
    for number in 0..20 {
        log.put(&format!("key/{}", number % 7), "value");
    }
    log.delete("key/1", "key/3");
    log.expire(&[(7, 3)]);
    log.put_component(component);
    log
}

#[test]
fn replay_digest_is_equal_or_absent() {
    let shared = machines();
    let machine = shared.compile(&twin()).expect("a machine");
    let log = log_with(&twin());
    let dry_runs = [(1, 1), (2, 5), (3, 1_000)].map(|(id, batch)| {
        let mut replica = Replica::new(id, shared.clone());
        while replica.applied_index() < log.last_index() {
            let index = replica.applied_index() + batch;
            replica.apply_to(&log, index);
        }
        let before = replica.keys();
        let rehearsal = dry_run_of(&replica, &machine, &log, 1).expect("a digest");
        assert_eq!(replica.keys(), before, "it has written something");
        assert_eq!(dry_run_of(&replica, &machine, &log, 4), None, "its log is purged");
        pb::Rehearsal { took_us: 0, ..rehearsal }
    });
    // The membership entry and the two uploads are not replayed.
    assert_eq!((dry_runs[0].index, dry_runs[0].entries), (log.last_index(), 24));
    assert!(dry_runs.iter().all(|it| *it == dry_runs[0]), "{dry_runs:?}");
}

#[test]
fn differing_replay_blocks_activation() {
    let shared = machines();
    let digest = digest_of(&twin());
    let mut log = log_with(&twin());
    let mut replica = Replica::new(1, shared.clone());
    replica.apply_to(&log, log.last_index());
    // Simulate a miscompilation on the third member.
    let odd = ::hostile::kv("answer");
    let arrived = [(1, twin()), (2, twin()), (3, odd)].map(|(id, component)| {
        let machine = shared.compile(&component).expect("a machine");
        (id, dry_run_of(&replica, &machine, &log, 1))
    });
    for (id, rehearsal) in arrived {
        log.ready_after_dry_run(digest, id, rehearsal);
    }
    let rejected = log.activate(digest, digest_of(BUILT_IN));
    replica.apply_to(&log, rejected);
    let reason = replica.rejection(rejected).expect("it is rejected");
    assert!(reason.contains("members 1 and 3 came to different answers or rows"), "{reason}");
    assert_eq!(replica.active(), digest_of(BUILT_IN));

    // A restarted member reports no digest, and does not block the activation.
    log.ready(digest, 3);
    log.activate(digest, digest_of(BUILT_IN));
    replica.apply_to(&log, log.last_index());
    assert_eq!(replica.active(), digest);
}

/// Regression test: if another machine was activated while a member was still compiling, the member
/// used that machine's schema, and its dry run differed from the others'.
#[test]
fn dry_run_uses_the_machine_of_the_upload_view() {
    let shared = machines();
    let mut replica = Replica::new(1, shared.clone());
    let next = shared.compile(::machines::KV_1_1).expect("a machine");
    let mut log = Log::new();
    log.put_component(BUILT_IN);
    log.put_component(::machines::KV_1_1);
    replica.apply_to(&log, log.last_index());
    let upload_view = replica.view();
    log.ready_as(next.digest(), next.description());
    log.activate(next.digest(), digest_of(BUILT_IN));
    replica.apply_to(&log, log.last_index());
    assert_eq!(shared.active().digest(), next.digest());
    let (slots, machine) =
        slots_and_machine(&shared, &upload_view).expect("the machine is uploaded");
    assert_eq!(machine.digest(), digest_of(BUILT_IN));
    let from_schema = schema::of_rows(&slots, machine.description());
    assert!(from_schema < next.description().schema_version, "{from_schema}");
}

/// The dry run of a component at the end of a log. `change` may alter what it works on.
fn report_of(
    registry: &Arc<ComponentRegistry>,
    log: &Log,
    component: &[u8],
    change: impl FnOnce(&mut Subject),
) -> Report {
    let mut replica = Replica::new(1, registry.clone());
    replica.apply_to(log, log.last_index());
    let directory = tempfile::tempdir().expect("a directory");
    let runner = Runner {
        memory_bytes: u64::MAX,
        registry: registry.clone(),
        views: replica.applier().state().views(),
        upload_views: Arc::default(),
        directory: directory.path().join("copy"),
        turn: Arc::default(),
    };
    let view = replica.view();
    let read = |at| Ok(log.entries(at, at).pop());
    let commands = last_commands(read, 0, &view).expect("a log");
    let machine = registry.compile(component).expect("a machine");
    let mut subject = runner.subject(&machine, view, commands).expect("it can take over");
    change(&mut subject);
    let report = dry_run::run(&subject, &mut |_| ControlFlow::Continue(())).expect("a dry run");
    assert!(!runner.directory.exists(), "the copy is left");
    report
}

/// A log whose store has more keys than one step of `rebuild` reads.
fn large_log() -> Log {
    let mut log = log_with(&twin());
    for part in 0..21 {
        log.put_all(&Vec::from_iter((0..100).map(|it| format!("many/{part}/{it}"))), "value", 0);
    }
    log
}

#[test]
fn faulty_machine_fails_wherever_its_fault_is() {
    let (shared, log) = (machines(), large_log());
    for (mode, part) in [
        ("hidden", "it keeps state in memory between entries"),
        ("trap", "can apply: it panicked; the request: txn"),
        ("row-field", "it wrote an invalid row, key "),
        ("index", "produces different rows in table current"),
        ("late-rebuild", "`rebuild` fails"),
        ("late-migrate", "its migration from schema 1 fails: the last key"),
        ("endless-migrate", "its migration from schema 1 has not ended after"),
        ("during-trap", "during the migration, it fails on a request: it panicked"),
    ] {
        let Report { dry_run, .. } = report_of(&shared, &log, &::hostile::kv(mode), |_| ());
        assert_eq!(dry_run.status(), Status::Failed, "{mode}: {dry_run:?}");
        assert!(dry_run.detail.contains(part), "{mode}: {dry_run:?}");
    }
}

#[test]
fn migration_has_the_same_result_in_memory_and_on_disk() {
    let (shared, log) = (machines(), large_log());
    let [in_memory, on_disk] = [u64::MAX, 100].map(|bytes| {
        let report =
            report_of(&shared, &log, ::machines::KV_1_1, |it| it.room.memory_bytes = bytes);
        let migration = report.rehearsal.expect("a migration");
        (report.dry_run, migration.is_whole, migration.steps, migration.written)
    });
    assert_eq!(in_memory, on_disk);
    let (dry_run, is_whole, steps, _) = on_disk;
    assert_eq!((dry_run.status(), is_whole, steps), (Status::Complete, true, 3));
    assert_eq!((dry_run.puts, dry_run.deletes, dry_run.growth_bytes > 0), (20, 1, true));
    let load = dry_run.migration_load.expect("requests");
    for requests in [load.during, load.after].map(Option::unwrap_or_default) {
        assert!(
            requests.generated > 200 && requests.recent >= 42 && load.compaction_steps > 0,
            "{load}"
        );
    }

    let report = report_of(&shared, &log, ::machines::KV_1_1, |it| {
        (it.room.memory_bytes, it.room.directory) = (0, "/dev/null/copy".into());
    });
    assert_eq!(report.dry_run.status(), Status::Incomplete, "{report:?}");
    assert!(report.rehearsal.is_some_and(|it| !it.is_whole));
}

/// The cluster is idle, and rejects every put.
#[test]
fn stored_keys_reach_the_migrated_machine_under_an_alarm() {
    let mut log = Log::new();
    log.put("provoke", "value");
    log.alarm(AlarmAction::Activate, AlarmType::Nospace);
    let faulty = ::hostile::kv("after-request");
    let Report { dry_run, .. } = report_of(&machines(), &log, &faulty, |it| it.commands.clear());
    assert!(
        dry_run.detail.starts_with("after the migration, it fails on a request"),
        "{dry_run:?}"
    );
    assert!(dry_run.detail.contains(r#"put {key: "provoke", value: "value"}"#), "{dry_run:?}");
}

/// The comparison held before the transaction, and no longer holds after it.
#[test]
fn compare_and_swap_reaches_the_new_code() {
    let shared = machines();
    let put = PutRequest { key: "provoke".into(), ..Default::default() };
    let is_new = Compare {
        key: put.key.clone(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(0)),
        ..Default::default()
    };
    let success = vec![RequestOp { request: Some(request_op::Request::RequestPut(put)) }];
    let txn = Some(TxnRequest { compare: vec![is_new], success, failure: Vec::new() });
    let mut log = Log::new();
    log.etcd(InternalRaftRequest { txn, ..Default::default() });
    let Report { dry_run, .. } = report_of(&shared, &log, &twin(), |_| ());
    assert_eq!((dry_run.status(), dry_run.transactions), (Status::Complete, 1));
    for mode in ["row-field", "new-key"] {
        let Report { dry_run, .. } = report_of(&shared, &log, &::hostile::kv(mode), |_| ());
        assert_eq!(dry_run.status(), Status::Failed, "{mode}");
    }
}

/// Otherwise no machine could replace the one that has spoilt the state.
#[test]
fn fault_of_the_state_makes_a_dry_run_incomplete() {
    let shared = machines();
    let (mut log, faulty) = (Log::new(), ::hostile::kv("index"));
    log.put_component(BUILT_IN);
    log.put_component(&faulty);
    log.ready_on_all(digest_of(&faulty));
    log.activate(digest_of(&faulty), digest_of(BUILT_IN));
    log.finalise(digest_of(&faulty));
    log.put("provoke", "");
    let Report { dry_run, .. } = report_of(&shared, &log, BUILT_IN, |it| it.commands.clear());
    assert_eq!(dry_run.status(), Status::Incomplete, "{dry_run:?}");
    assert!(dry_run.detail.contains("machine repair"), "{dry_run:?}");
}

/// Regression test: a machine that was prepared before the schema changed still counted as ready,
/// so `finalise` started an untested migration.
#[test]
fn stale_dry_run_blocks_activation() {
    let shared = machines();
    let next = shared.compile(::machines::KV_1_1).expect("a machine");
    let third = Description { schema_version: 3, ..next.description().clone() };
    let mut log = Log::new();
    for component in [BUILT_IN, ::machines::KV_1_1, &twin()[..]] {
        log.put_component(component);
    }
    log.ready_as(next.digest(), next.description());
    log.ready_as(digest_of(&twin()), &third);
    log.activate(next.digest(), digest_of(BUILT_IN));
    log.finalise(next.digest());
    let mut replica = Replica::new(1, shared);
    replica.apply_to(&log, log.last_index());
    let slots = |replica: &Replica| host_table::slots(&*replica.view()).expect("slots");
    while let Some(step) = schema::next_step(&slots(&replica)) {
        log.migrate(step);
        replica.apply_to(&log, log.last_index());
    }
    assert_eq!((slots(&replica).schema_version, slots(&replica).migration), (2, None));
    let rejected = log.activate(digest_of(&twin()), next.digest());
    replica.apply_to(&log, rejected);
    let reason = replica.rejection(rejected).expect("it is rejected");
    assert!(reason.contains("has not rehearsed this machine since"), "{reason}");
}

/// Only some large commands are replayed, and the others are not read.
#[test]
fn newest_commands_are_replayed() {
    let value = "x".repeat(limits::REPLAYED_BYTES / 4);
    let mut log = Log::new();
    log.settle(None, Environment::NEWEST);
    for number in 0..8 {
        log.put(&number.to_string(), &value);
    }
    let mut replica = Replica::new(1, machines());
    replica.apply_to(&log, log.last_index());
    let read = |at: u64| {
        assert!(at + 4 > log.last_index(), "entry {at}");
        Ok(log.entries(at, at).pop())
    };
    let commands = last_commands(read, 0, &replica.view()).expect("a log");
    let indices = commands.iter().map(|it| it.index - log.last_index());
    assert!(indices.eq(1..=4), "they are renumbered to follow the state");
    let puts = commands.iter().filter_map(|it| etcd_request(&it.command)?.put);
    assert_eq!(Vec::from_iter(puts.flat_map(|it| it.key)), b"4567");
}

#[test]
fn permitted_writes_reach_the_machine_around_a_change_of_roles() {
    let mut log = Log::new();
    log.settle(None, Environment::NEWEST);
    let host = Asker { identity: None, by_host: true };
    let root = || "root".to_owned();
    let options = Some(proto::authpb::UserAddOptions { no_password: true });
    for request in [
        encoded(etcd::AuthUserAddRequest { name: root(), options, ..Default::default() }, &host),
        encoded(etcd::AuthUserGrantRoleRequest { user: root(), role: root() }, &host),
        encoded(etcd::AuthEnableRequest {}, &host),
    ] {
        log.command(request.into());
    }
    for (user, auth_revision) in [("root", 3), ("root", 4), ("stranger", 5)] {
        log.identity = Some(Identity { user: user.to_owned(), auth_revision });
        log.put("key", "value");
        let role = etcd::AuthRoleAddRequest { name: auth_revision.to_string() };
        log.command(encoded(role, &host).into());
    }
    let Report { dry_run, .. } = report_of(&machines(), &log, &twin(), |_| ());
    assert_eq!((dry_run.status(), dry_run.puts), (Status::Complete, 2));
}
