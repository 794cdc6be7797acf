//! Components that others have taken the place of stayed in the state until many more had come: in every snapshot, and at
//! the cost of everybody's quota.

use instar_config::limits::MODULE_BLOBS;

use super::fake_log::{Log, digest_of};
use super::{Replica, machines};
use crate::apply::component_gc::next_step;
use crate::apply::machine::commands::{self as machine_commands, MachineDigest, blobs};
use crate::apply::machine::schema;
use crate::runtime::BUILT_IN;

/// What the leader does until nothing is to be removed. Gives the components that are left.
fn left(replica: &mut Replica, log: &mut Log) -> Vec<MachineDigest> {
    while let Some(step) = next_step(&*replica.view()).expect("components") {
        let index = log.remove_component_step(step.clone());
        let late = log.remove_component_step(step);
        replica.apply_to(log, late);
        assert_eq!(replica.refusal(index), None);
        assert!(replica.refusal(late).is_some(), "it was gone already");
    }
    blobs(&*replica.view()).expect("components").into_keys().collect()
}

fn sorted<const COUNT: usize>(mut digests: [MachineDigest; COUNT]) -> [MachineDigest; COUNT] {
    digests.sort_unstable();
    digests
}

#[test]
fn machines_of_an_earlier_schema_go_once_the_rows_are_migrated() {
    let cache = tempfile::tempdir().expect("a directory");
    let shared = machines(cache.path());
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
    assert_eq!(left(&mut replica, &mut log), sorted([old, new]), "there is a way back");

    log.finalise(new);
    replica.apply_to(&log, log.last_index());
    assert_eq!(left(&mut replica, &mut log), sorted([old, new]), "the rows are on their way");
    let slots = |replica: &Replica| machine_commands::slots(&*replica.view()).expect("slots");
    while let Some(step) = schema::next_step(&slots(&replica)) {
        let index = log.migrate(step);
        replica.apply_to(&log, index);
    }
    assert_eq!(left(&mut replica, &mut log), [new]);
    replica.persist();
    replica.crash();
    assert_eq!(replica.active(), new);

    put(&mut log, BUILT_IN);
    let refused = log.activate(old, new);
    replica.apply_to(&log, refused);
    assert_eq!(left(&mut replica, &mut log), sorted([old, new]), "nobody could say why");
    let refused = replica.refusal(refused).expect("its schema is over");
    assert!(refused.contains("there is no way back"), "{refused}");
}

/// The hostile module with a section that means nothing, another one for each number.
fn version(number: u8) -> Vec<u8> {
    [::modules::HOSTILE, &[0, 9, 7, b'v', b'e', b'r', b's', b'i', b'o', b'n', number]].concat()
}

#[test]
fn versions_of_a_module_go_that_are_older_than_the_one_before() {
    let cache = tempfile::tempdir().expect("a directory");
    let mut replica = Replica::new(1, machines(cache.path()));
    let mut log = Log::new();
    let [first, second, third, fourth] =
        [1, 2, 3, 4].map(|number| log.put_module(&version(number), "hostile"));
    let mut activate = |digest: MachineDigest| {
        let index = log.activate_module("hostile", digest, "/hostile/");
        replica.apply_to(&log, index);
        assert_eq!(replica.refusal(index), None);
        left(&mut replica, &mut log)
    };
    let all = sorted([first, second, third, fourth]);
    assert_eq!(activate(first), all);
    assert_eq!(activate(second), all);
    assert_eq!(activate(third), sorted([second, third, fourth]));
    // With other grants, say. And back.
    assert_eq!(activate(third), sorted([second, third, fourth]));
    assert_eq!(activate(second), sorted([second, third, fourth]));
    assert_eq!(activate(fourth), sorted([second, third, fourth]));
}

/// Whoever put the version before again, because the active one was broken, got the broken one with the next activation: that
/// had come later.
#[test]
fn a_version_that_is_put_again_came_last() {
    let cache = tempfile::tempdir().expect("a directory");
    let mut replica = Replica::new(1, machines(cache.path()));
    let mut log = Log::new();
    let [before, broken] = [1, 2].map(|number| log.put_module(&version(number), "hostile"));
    let mut last = |log: &Log| {
        replica.apply_to(log, log.last_index());
        let blobs = blobs(&*replica.view()).expect("components");
        blobs.into_iter().max_by_key(|(_, blob)| blob.number).map(|(digest, _)| digest)
    };
    assert_eq!(last(&log), Some(broken));
    log.put_module_piece(&version(1), 0, 2);
    assert_eq!(last(&log), Some(broken), "there is more to come");
    log.put_module_piece(&version(1), 1, 2);
    assert_eq!(last(&log), Some(before));
}

/// The version that a module can go back to made room for others, as if nobody needed it.
#[test]
fn other_modules_leave_the_version_before() {
    let cache = tempfile::tempdir().expect("a directory");
    let mut replica = Replica::new(1, machines(cache.path()));
    let mut log = Log::new();
    let versions = [1, 2].map(|number| log.put_module(&version(number), "hostile"));
    for digest in versions {
        log.activate_module("hostile", digest, "/hostile/");
    }
    for number in 0..MODULE_BLOBS {
        log.put_module_piece(&number.to_be_bytes(), 0, 1);
    }
    replica.apply_to(&log, log.last_index());
    let blobs = blobs(&*replica.view()).expect("components");
    assert_eq!(blobs.len(), MODULE_BLOBS);
    assert!(versions.iter().all(|digest| blobs.contains_key(digest)), "one of the two is gone");
}
