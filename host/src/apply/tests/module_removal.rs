//! What is left of a module that was removed: nothing, and room for another one.

use instar_config::limits::{
    MACHINE_CHUNK_BYTES, MODULE_REMOVED_BYTES, MODULE_REMOVED_ROWS, MODULES,
};
use instar_storage::Tables;
use instar_storage::host_table::HOST_TABLE;

use super::fake_log::{Log, digest_of};
use super::{Replica, expect_equal, machines};
use crate::apply::machine::commands::{after_prefix, blobs, component};
use crate::apply::module::commands::{module_slots, row_prefix};
use crate::apply::module::removal::next_step;

/// Those that the hostile module leaves when it is asked to.
const ROWS: usize = 1_000;

/// How many rows of its own a module has.
pub fn rows_of(replica: &Replica, module: &str) -> usize {
    let prefix = row_prefix(module);
    let count = replica.view().count(HOST_TABLE, &prefix, &after_prefix(&prefix));
    count.expect("the host's table") as usize
}

#[test]
fn a_module_goes_in_steps_and_another_of_its_name_is_left_alone() {
    let cache = tempfile::tempdir().expect("a directory");
    let shared = machines(cache.path());
    let mut replica = Replica::new(1, shared.clone());
    let mut log = Log::new();
    let digest = log.put_module(::modules::HOSTILE, "hostile");
    log.activate_module("hostile", digest, "/hostile/");
    log.call("hostile", "prepare-rows", "");
    let early = log.remove_module("hostile");
    log.disable_module("hostile");
    let first = log.remove_module("hostile");
    replica.apply_to(&log, first);
    let refused = replica.refusal(early).expect("it is active");
    assert!(refused.contains("`instarctl module disable hostile`"), "{refused}");
    assert_eq!((replica.refusal(first), rows_of(&replica, "hostile")), (None, ROWS));
    assert!(blobs(&*replica.view()).expect("components").is_empty());

    let (mut steps, mut left) = (0, ROWS);
    while let Some(step) = next_step(&*replica.view()).expect("slots") {
        let index = log.remove_module_step(&step.name);
        replica.apply_to(&log, index);
        let now = rows_of(&replica, "hostile");
        assert!(left - now <= MODULE_REMOVED_ROWS, "{} rows went at once", left - now);
        (steps, left) = (steps + 1, now);
        // Wherever it dies, it goes on from there.
        replica.persist();
        replica.crash();
    }
    assert_eq!((steps, left), (ROWS.div_ceil(MODULE_REMOVED_ROWS), 0));
    assert!(module_slots(&*replica.view()).expect("slots").is_empty());

    let digest = log.put_module(::modules::HOSTILE, "hostile");
    log.activate_module("hostile", digest, "/hostile/");
    log.call("hostile", "prepare-rows", "");
    let late = log.remove_module_step("hostile");
    let called = log.call("hostile", "echo", "");
    replica.apply_to(&log, called);
    assert!(replica.refusal(late).is_some(), "a step of the one before was taken");
    assert_eq!((replica.refusal(called), rows_of(&replica, "hostile")), (None, ROWS));
    let mut other = Replica::new(2, shared);
    other.apply_to(&log, called);
    expect_equal(&[replica, other]);
}

/// Everybody waits for an entry, and a component may be large.
#[test]
fn a_large_component_goes_in_parts_from_its_end() {
    const AT_ONCE: usize = MODULE_REMOVED_BYTES / MACHINE_CHUNK_BYTES;
    const PIECES: usize = AT_ONCE + 4;
    let cache = tempfile::tempdir().expect("a directory");
    let mut replica = Replica::new(1, machines(cache.path()));
    let mut log = Log::new();
    let bytes = vec![7_u8; PIECES * MACHINE_CHUNK_BYTES];
    let digest = digest_of(&bytes);
    for number in 0..PIECES {
        log.put_module_piece(&bytes, number, PIECES);
    }
    log.module_ready("large", digest, 1);
    let removed = log.remove_module("large");
    replica.apply_to(&log, removed);
    assert_eq!(replica.refusal(removed), None);
    let left = blobs(&*replica.view()).expect("components")[&digest].clone();
    assert_eq!((left.chunks, left.received_bytes), (4, 4 * MACHINE_CHUNK_BYTES as u64));

    // It has merely begun to arrive: whoever puts it goes on from there.
    for number in 4..PIECES {
        log.put_module_piece(&bytes, number, PIECES);
    }
    replica.apply_to(&log, log.last_index());
    let whole = component(&*replica.view(), &digest).expect("a read");
    assert!(whole.is_some_and(|whole| whole == bytes), "it is another one");
    while let Some(step) = next_step(&*replica.view()).expect("slots") {
        let index = log.remove_module_step(&step.name);
        replica.apply_to(&log, index);
    }
    assert!(blobs(&*replica.view()).expect("components").is_empty());
}

#[test]
fn a_removed_module_makes_room_for_another() {
    let cache = tempfile::tempdir().expect("a directory");
    let mut replica = Replica::new(1, machines(cache.path()));
    let mut log = Log::new();
    // One component, which here goes by another name each time.
    let activate = |log: &mut Log, name: &str| {
        let digest = log.put_module(::modules::RATE_LIMIT, name);
        log.activate_module(name, digest, "/limits/")
    };
    for number in 0..MODULES {
        activate(&mut log, &format!("module-{number}"));
    }
    let refused = activate(&mut log, "another");
    log.disable_module("module-0");
    let removed = log.remove_module("module-0");
    let taken = activate(&mut log, "another");
    replica.apply_to(&log, taken);
    let refused = replica.refusal(refused).expect("there are as many as may be");
    assert!(refused.contains("as many as may be"), "{refused}");
    assert_eq!((replica.refusal(removed), replica.refusal(taken)), (None, None));
    let slots = module_slots(&*replica.view()).expect("slots");
    assert_eq!(slots.len(), MODULES);
    // The others still run the component.
    replica.persist();
    replica.crash();
    assert_eq!(blobs(&*replica.view()).expect("components").len(), 1);
}
