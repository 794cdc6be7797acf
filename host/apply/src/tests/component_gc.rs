//! Tests that superseded components are removed promptly. Otherwise they enlarge every snapshot and
//! count against the quota.

use instar_config::Environment;
use instar_runtime::BUILT_IN;

use super::fake_log::{Log, digest_of};
use super::{Replica, machines};
use crate::component_gc::next_step;
use crate::host_table::{self, MachineDigest, blobs};
use crate::limits::MODULE_BLOBS;
use crate::machine::schema;

/// Runs the leader's removal steps to the end, and returns the remaining components.
fn remaining(replica: &mut Replica, log: &mut Log) -> Vec<MachineDigest> {
    while let Some(step) = next_step(&*replica.view()).expect("components") {
        let index = log.remove_component_step(step.clone());
        let late = log.remove_component_step(step);
        replica.apply_to(log, late);
        assert_eq!(replica.rejection(index), None);
        assert!(replica.rejection(late).is_some(), "a duplicate step was accepted");
    }
    blobs(&*replica.view()).expect("components").into_keys().collect()
}

fn sorted<const COUNT: usize>(mut digests: [MachineDigest; COUNT]) -> [MachineDigest; COUNT] {
    digests.sort_unstable();
    digests
}

#[test]
fn old_schema_machines_are_removed_after_migration() {
    let shared = machines();
    let mut replica = Replica::new(1, shared.clone());
    let mut log = Log::new();
    let put = |log: &mut Log, component: &[u8]| {
        let digest = digest_of(component);
        let machine = shared.compile(component).expect("it loads");
        log.put_component(component);
        log.ready_as(digest, machine.description());
        digest
    };
    let (old, new) = (put(&mut log, BUILT_IN), put(&mut log, ::machines::KV_1_1));
    log.put("key", "value");
    log.activate(new, old);
    replica.apply_to(&log, log.last_index());
    assert_eq!(
        remaining(&mut replica, &mut log),
        sorted([old, new]),
        "a rollback is still possible"
    );

    log.finalise(new);
    replica.apply_to(&log, log.last_index());
    assert_eq!(
        remaining(&mut replica, &mut log),
        sorted([old, new]),
        "the migration is in progress"
    );
    let slots = |replica: &Replica| host_table::slots(&*replica.view()).expect("slots");
    while let Some(step) = schema::next_step(&slots(&replica)) {
        let index = log.migrate(step);
        replica.apply_to(&log, index);
    }
    assert_eq!(remaining(&mut replica, &mut log), [new]);
    replica.persist();
    replica.crash();
    assert_eq!(replica.active(), new);

    put(&mut log, BUILT_IN);
    let rejected = log.activate(old, new);
    replica.apply_to(&log, rejected);
    assert_eq!(
        remaining(&mut replica, &mut log),
        sorted([old, new]),
        "a later upload is kept, to explain its rejection"
    );
    let rejected = replica.rejection(rejected).expect("its schema is outdated");
    assert!(rejected.contains("there is no way back"), "{rejected}");
}

/// The hostile module with a custom section that gives each `number` its own digest.
fn version(number: u8) -> Vec<u8> {
    [::modules::HOSTILE, &[0, 9, 7, b'v', b'e', b'r', b's', b'i', b'o', b'n', number]].concat()
}

#[test]
fn module_versions_before_the_rollback_version_are_removed() {
    let mut replica = Replica::new(1, machines());
    let mut log = Log::new();
    let [first, second, third, fourth] =
        [1, 2, 3, 4].map(|number| log.put_module(&version(number), "hostile"));
    let mut activate = |digest: MachineDigest| {
        let index = log.activate_module("hostile", digest, "/hostile/");
        replica.apply_to(&log, index);
        assert_eq!(replica.rejection(index), None);
        remaining(&mut replica, &mut log)
    };
    let all = sorted([first, second, third, fourth]);
    assert_eq!(activate(first), all);
    assert_eq!(activate(second), all);
    assert_eq!(activate(third), sorted([second, third, fourth]));
    // Activate the same version again, as for new grants, and then roll back.
    assert_eq!(activate(third), sorted([second, third, fourth]));
    assert_eq!(activate(second), sorted([second, third, fourth]));
    assert_eq!(activate(fourth), sorted([second, third, fourth]));
}

/// Regression test: after the previous version was uploaded again to replace a broken one, the next
/// activation still picked the broken one.
#[test]
fn repeated_upload_counts_as_the_newest() {
    let mut replica = Replica::new(1, machines());
    let mut log = Log::new();
    let [before, broken] = [1, 2].map(|number| log.put_module(&version(number), "hostile"));
    let mut last = |log: &Log| {
        replica.apply_to(log, log.last_index());
        let blobs = blobs(&*replica.view()).expect("components");
        blobs.into_iter().max_by_key(|(_, blob)| blob.number).map(|(digest, _)| digest)
    };
    assert_eq!(last(&log), Some(broken));
    log.put_module_chunk(&version(1), 0, 2);
    assert_eq!(last(&log), Some(broken), "the upload is incomplete");
    log.put_module_chunk(&version(1), 1, 2);
    assert_eq!(last(&log), Some(before));
}

/// Regression test: a module's rollback version was evicted to make room for other uploads.
#[test]
fn uploads_do_not_evict_the_rollback_version() {
    let mut replica = Replica::new(1, machines());
    let mut log = Log::new();
    let versions = [1, 2].map(|number| log.put_module(&version(number), "hostile"));
    for digest in versions {
        log.activate_module("hostile", digest, "/hostile/");
    }
    for number in 0..MODULE_BLOBS {
        log.put_module_chunk(&number.to_be_bytes(), 0, 1);
    }
    replica.apply_to(&log, log.last_index());
    let blobs = blobs(&*replica.view()).expect("components");
    assert_eq!(blobs.len(), MODULE_BLOBS);
    assert!(versions.iter().all(|digest| blobs.contains_key(digest)), "one of the two is gone");
}

#[test]
fn only_unused_module_uploads_are_discarded() {
    let mut replica = Replica::new(1, machines());
    let mut log = Log::new();
    log.settle(None, Environment::V11);
    let machine = digest_of(BUILT_IN);
    log.put_component(BUILT_IN);
    let [previous, current, unused, other] =
        [1, 2, 3, 4].map(|number| log.put_module(&version(number), "hostile"));
    log.activate_module("hostile", previous, "/hostile/");
    log.activate_module("hostile", current, "/hostile/");
    log.discard_upload(current);
    log.disable_module("hostile");
    for digest in [machine, previous, current, unused, unused] {
        let index = log.discard_upload(digest);
        replica.apply_to(&log, index);
        assert_eq!(replica.rejection(index), None);
    }
    assert_eq!(remaining(&mut replica, &mut log), sorted([machine, previous, current, other]));
}
