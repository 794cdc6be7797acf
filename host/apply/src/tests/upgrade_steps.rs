//! A step of an upgrade is recorded with its effect, and loses against an operator's earlier command.

use bytes::Bytes;
use instar_config::Environment;
use instar_runtime::BUILT_IN;
use proto::instar::log as pb;
use proto::instar::log::host_command::Kind;

use super::fake_log::{Log, digest_of};
use super::{Replica, machines, twin};
use crate::host_table::{MachineDigest, slots};
use crate::machine::upgrade::{has_activated, is_upgrade_on_probation};
use crate::module::commands::module_slots;

fn begun() -> Log {
    let mut log = Log::new();
    log.settle(None, Environment::NEWEST);
    log.host_command(Some(Kind::RecordUpgrade(pb::UpgradeProgress::default())));
    log
}

fn bytes(digest: MachineDigest) -> Bytes {
    Bytes::copy_from_slice(&digest)
}

#[test]
fn upgrade_activates_no_state_machine_during_a_probation() {
    let (mut log, mut replica) = (begun(), Replica::new(1, machines()));
    let (first, second) = (digest_of(BUILT_IN), digest_of(&twin()));
    for component in [BUILT_IN, &twin()] {
        log.put_component(component);
        log.ready_on_all(digest_of(component));
    }
    let step = Kind::Activate(pb::Activate {
        digest: bytes(first),
        expected_active: bytes(second),
        is_upgrade: true,
        ..Default::default()
    });
    log.activate(second, first);
    let early = log.host_command(Some(step.clone()));
    replica.apply_to(&log, early);
    assert!(replica.rejection(early).is_some_and(|it| it.contains("on probation")));
    assert!(!is_upgrade_on_probation(&slots(&*replica.view()).expect("slots")));

    log.finalise(second);
    let taken = log.host_command(Some(step));
    replica.apply_to(&log, taken);
    assert!(is_upgrade_on_probation(&slots(&*replica.view()).expect("slots")));
    log.roll_back(first);
    log.finalise(second);
    replica.apply_to(&log, log.last_index());
    assert!(has_activated(&slots(&*replica.view()).expect("slots"), &first));
}

#[test]
fn upgrade_keeps_the_grants_of_a_module_and_enables_none() {
    let (mut log, mut replica) = (begun(), Replica::new(1, machines()));
    let old = log.put_module(::modules::HOSTILE, "hostile");
    let new = log.put_module(::modules::HOSTILE_V2, "hostile");
    let step = Kind::ActivateModule(pb::ActivateModule {
        name: "hostile".to_owned(),
        digest: bytes(new),
        replaces: bytes(old),
        ..Default::default()
    });
    log.activate_module("hostile", old, "/granted/");
    log.disable_module("hostile");
    let disabled = log.host_command(Some(step.clone()));
    log.activate_module("hostile", old, "/granted/");
    let [taken, repeated] = [step.clone(), step].map(|it| log.host_command(Some(it)));
    replica.apply_to(&log, repeated);
    let is_rejected = [disabled, taken, repeated].map(|index| replica.rejection(index).is_some());
    assert_eq!(is_rejected, [true, false, true]);
    let slot = module_slots(&*replica.view()).expect("slots").remove(0);
    assert_eq!((slot.digest, slot.prefixes), (bytes(new), vec![Bytes::from("/granted/")]));
    assert_eq!(slot.rollback.map(|it| it.digest), Some(bytes(old)));
    assert!(has_activated(&slots(&*replica.view()).expect("slots"), &new));
}
