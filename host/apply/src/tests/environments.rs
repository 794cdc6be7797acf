//! The switch from one execution environment to the next, and the digests that each one is pinned
//! to.

use instar_config::Environment::{V3, V6, V8, V9};
use instar_raft::status::OutOfService;
use instar_runtime::OUT_OF_FUEL;
use proto::etcdserverpb::{CompactionRequest, InternalRaftRequest, LeaseGrantRequest};
use proto::instar::v1::FailurePolicy;

use super::fake_log::Log;
use super::{Replica, expect_equal, machines};
use crate::host_table::slots;
use crate::limits::MODULE_FAILURES;
use crate::module::commands::module_slots;

/// A copy of the example that is never rebuilt: its bytes are part of the digests.
const JSON_SHAPE: &[u8] = include_bytes!("../../../../tests/modules/json-shape-pinned.wasm");

/// Appends writes, rejections by the machine, the host and a module, and faults until the module is
/// disabled.
fn append_history(log: &mut Log) {
    log.put("/plain", "value");
    log.put_all(&["/leased".to_owned()], "no such lease", 7);
    log.call("unknown", "procedure", "");
    let digest = log.put_module(JSON_SHAPE, "json-shape");
    log.activate_module("another-name", digest, "/config/");
    log.activate_module("json-shape", digest, "/config/");
    log.put("/config/.shape", r#"{"ports":"array"}"#);
    log.put("/config/wrong", r#"{"ports":1}"#);
    let large = format!(r#"{{"ports":[{}1]}}"#, "1,".repeat(400_000));
    for _ in 0..MODULE_FAILURES {
        log.put("/config/large", &large);
    }
    log.call("json-shape", "procedure", "");
    log.put("/config/wrong", r#"{"ports":1}"#);
}

/// The digest was recorded with the apply code of the release 0.1.0. If it changes, upgraded
/// members raise CORRUPT.
#[test]
fn version_3_matches_the_released_digests() {
    let mut replica = Replica::new(1, machines());
    let mut log = Log::new();
    log.settle(None, V3);
    append_history(&mut log);
    replica.apply_to(&log, log.last_index());
    assert_eq!(
        format!("{:032x}", replica.view().applied_state().digest),
        "d42e0cf22e4db2cf4262583630016d3d"
    );
    let slot = module_slots(&*replica.view()).expect("slots").remove(0);
    assert_eq!((slot.enabled, slot.last_failure.as_str()), (false, OUT_OF_FUEL));
}

/// Requests that the host, the machine and a module's fault reject with the same codes but
/// different texts.
#[test]
fn later_digests_ignore_rejection_texts() {
    let shared = machines();
    let run = |environment, (module, request, fault): (&str, &InternalRaftRequest, &str)| {
        let mut replica = Replica::new(1, shared.clone());
        let mut log = Log::new();
        log.settle(None, environment);
        let digest = log.put_module(::modules::HOSTILE, "hostile");
        log.activate_module("hostile", digest, "/hostile/");
        let by_machine = log.etcd(request.clone());
        let rejected = [by_machine, log.disable_module(module), log.call("hostile", fault, "")];
        replica.apply_to(&log, log.last_index());
        let texts = rejected.map(|index| replica.rejection(index).expect("it is rejected"));
        (replica.view().applied_state().digest, texts)
    };
    // Both are OUT_OF_RANGE.
    let compaction = Some(CompactionRequest { revision: 99, physical: false });
    let future = InternalRaftRequest { compaction, ..InternalRaftRequest::default() };
    let lease_grant = Some(LeaseGrantRequest { id: 1, ttl: i64::MAX });
    let too_long = InternalRaftRequest { lease_grant, ..InternalRaftRequest::default() };
    let (one, other) = (("a", &future, "huge-answer"), ("b", &too_long, "huge-rejection"));
    let ((digest, texts), (other_digest, other_texts)) = (run(V6, one), run(V6, other));
    assert!(texts.iter().zip(&other_texts).all(|(a, b)| a != b), "{texts:?} {other_texts:?}");
    assert_eq!(digest, other_digest);
    assert_ne!(run(V3, one).0, run(V3, other).0);
}

/// One member applies the switch in a batch, one replays it after a crash, and one gets it in a
/// snapshot.
#[test]
fn members_switch_at_the_same_entry_and_never_back() {
    let mut replicas = [1, 2, 3].map(|id| Replica::new(id, machines()));
    let mut log = Log::new();
    log.settle(None, V3);
    let digest = log.put_module(::modules::HOSTILE, "hostile");
    log.activate_with("hostile", digest, "/hostile/", FailurePolicy::Ignore);
    let before = log.put("/hostile/key", "admit:panic");
    log.put_all(&["/leased".to_owned()], "no such lease", 7);
    let switch = log.settle(Some(V3), V6);
    log.put_all(&["/leased".to_owned()], "no such lease", 7);
    let back = log.settle(Some(V6), V3);
    for _ in 1..MODULE_FAILURES {
        log.put("/hostile/key", "admit:panic");
    }
    let [first, crashing, new_member] = &mut replicas;
    first.apply_to(&log, switch);
    new_member.install(first);
    crashing.apply_to(&log, back);
    crashing.crash();
    for replica in &mut replicas {
        replica.apply_to(&log, log.last_index());
    }
    expect_equal(&replicas);
    let first = &replicas[0];
    assert!(first.rejection(before).is_some(), "version 3 knows no failure policy");
    assert!(first.rejection(back).is_some(), "a leader with the old binary undid the switch");
    assert_eq!(slots(&*first.view()).expect("slots").environment, V6.name());
    let slot = module_slots(&*first.view()).expect("slots").remove(0);
    assert!(!slot.enabled, "a module that was active keeps its behaviour");
    assert_eq!(slot.last_failure, "fault:panic");
}

#[test]
fn member_with_another_architecture_catches_up_once_any_will_do() {
    let mut replica = Replica::new(1, machines());
    let mut log = Log::new();
    log.settle_elsewhere(V8);
    log.put("/key", "value");
    replica.apply_to(&log, log.last_index());
    assert_eq!(slots(&*replica.view()).expect("slots").architecture, "vax");
    log.settle(Some(V8), V9);
    replica.apply_to(&log, log.last_index());
    assert_eq!(replica.applied_index(), log.last_index());
    assert_eq!(slots(&*replica.view()).expect("slots").architecture, "");
}

#[test]
fn member_with_another_architecture_stalls() {
    let mut replica = Replica::new(1, machines());
    let mut log = Log::new();
    let switch = log.settle_elsewhere(V6);
    log.put("/key", "value");
    replica.apply_to(&log, log.last_index());
    assert_eq!(replica.applied_index(), switch - 1);
    let why = replica.applier().status().service.out_of_service();
    assert!(matches!(&why, Some(OutOfService::Stalled(why)) if why.contains("on vax")), "{why:?}");
}

/// The releases ran such a module, so a log can have one. Any result here could differ from theirs.
#[test]
fn member_stalls_at_a_module_whose_fuel_it_cannot_count() {
    let composed = r#"(component
        (core module $m (func (export "f"))) (core instance $m (instantiate $m))
        (func $f (canon lift (core func $m "f"))) (core func (canon lower (func $f))))"#;
    let mut replica = Replica::new(1, machines());
    let mut log = Log::new();
    let digest = log.put_module(&wat::parse_str(composed).expect("valid text"), "composed");
    log.activate_module("composed", digest, "/config/");
    let put = log.put("/config/key", "value");
    replica.apply_to(&log, put);
    assert!(replica.applied_index() < put);
    let why = replica.applier().status().service.out_of_service();
    let is_explained = |why: &str| why.contains("where Instar cannot count fuel");
    assert!(matches!(&why, Some(OutOfService::Stalled(why)) if is_explained(why)), "{why:?}");
}
