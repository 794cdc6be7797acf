//! Tests that a removed module leaves nothing behind, and frees its slot.

use instar_storage::Tables;
use instar_storage::host_table::HOST_TABLE;
use proto::after_prefix;

use super::fake_log::{Log, digest_of};
use super::{Replica, expect_equal, machines};
use crate::host_table::{blobs, component};
use crate::limits::{MACHINE_CHUNK_BYTES, MODULE_REMOVED_BYTES, MODULE_REMOVED_ROWS, MODULES};
use crate::module::commands::{module_slots, row_prefix};
use crate::module::removal::next_step;

/// The number of rows that the hostile module's `prepare-rows` writes.
const ROWS: usize = 1_000;

/// The number of a module's private rows.
pub fn rows_of(replica: &Replica, module: &str) -> usize {
    let prefix = row_prefix(module);
    let count = replica.view().count(HOST_TABLE, &prefix, &after_prefix(&prefix));
    count.expect("the host's table") as usize
}

#[test]
fn removal_takes_steps_and_keeps_a_later_module_of_the_same_name() {
    let shared = machines();
    let mut replica = Replica::new(1, shared.clone());
    let mut log = Log::new();
    let digest = log.put_module(::modules::HOSTILE, "hostile");
    log.activate_module("hostile", digest, "/hostile/");
    log.call("hostile", "prepare-rows", "");
    let early = log.remove_module("hostile");
    log.disable_module("hostile");
    let first = log.remove_module("hostile");
    replica.apply_to(&log, first);
    let rejected = replica.rejection(early).expect("it is active");
    assert!(rejected.contains("`instarctl module disable hostile`"), "{rejected}");
    assert_eq!((replica.rejection(first), rows_of(&replica, "hostile")), (None, ROWS));
    assert!(blobs(&*replica.view()).expect("components").is_empty());

    let (mut steps, mut left) = (0, ROWS);
    while let Some(step) = next_step(&*replica.view()).expect("slots") {
        let index = log.remove_module_step(&step.name);
        replica.apply_to(&log, index);
        let now = rows_of(&replica, "hostile");
        assert!(left - now <= MODULE_REMOVED_ROWS, "{} rows went at once", left - now);
        (steps, left) = (steps + 1, now);
        // The removal continues after a crash at any step.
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
    assert!(replica.rejection(late).is_some(), "a late step of the earlier removal was accepted");
    assert_eq!((replica.rejection(called), rows_of(&replica, "hostile")), (None, ROWS));
    let mut other = Replica::new(2, shared);
    other.apply_to(&log, called);
    expect_equal(&[replica, other]);
}

/// A component may be large, and a slow entry delays all requests.
#[test]
fn large_component_is_removed_in_steps_from_its_end() {
    const AT_ONCE: usize = MODULE_REMOVED_BYTES / MACHINE_CHUNK_BYTES;
    const CHUNKS: usize = AT_ONCE + 4;
    let mut replica = Replica::new(1, machines());
    let mut log = Log::new();
    let bytes = vec![7_u8; CHUNKS * MACHINE_CHUNK_BYTES];
    let digest = digest_of(&bytes);
    for number in 0..CHUNKS {
        log.put_module_chunk(&bytes, number, CHUNKS);
    }
    log.module_ready("large", digest, 1);
    let removed = log.remove_module("large");
    replica.apply_to(&log, removed);
    assert_eq!(replica.rejection(removed), None);
    let left = blobs(&*replica.view()).expect("components")[&digest].clone();
    assert_eq!((left.chunks, left.received_bytes), (4, 4 * MACHINE_CHUNK_BYTES as u64));

    // The rest is a valid partial upload, which can be resumed.
    for number in 4..CHUNKS {
        log.put_module_chunk(&bytes, number, CHUNKS);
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
fn removal_frees_a_module_slot() {
    let mut replica = Replica::new(1, machines());
    let mut log = Log::new();
    // The same component, reported under a different name each time.
    let activate = |log: &mut Log, name: &str| {
        let digest = log.put_module(::modules::HOSTILE, name);
        log.activate_module(name, digest, "/limits/")
    };
    for number in 0..MODULES {
        activate(&mut log, &format!("module-{number}"));
    }
    let rejected = activate(&mut log, "another");
    log.disable_module("module-0");
    let removed = log.remove_module("module-0");
    let taken = activate(&mut log, "another");
    replica.apply_to(&log, taken);
    let rejected = replica.rejection(rejected).expect("the module limit is reached");
    assert!(rejected.contains("as many as may be"), "{rejected}");
    assert_eq!((replica.rejection(removed), replica.rejection(taken)), (None, None));
    let slots = module_slots(&*replica.view()).expect("slots");
    assert_eq!(slots.len(), MODULES);
    // The other modules still run the component.
    replica.persist();
    replica.crash();
    assert_eq!(blobs(&*replica.view()).expect("components").len(), 1);
}
