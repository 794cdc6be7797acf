//! Tests of what modules may write while an alarm is active, or the disks are full.

use instar_config::Environment;
use proto::etcdserverpb::AlarmType;
use proto::etcdserverpb::alarm_request::AlarmAction;

use super::fake_log::Log;
use super::module_removal::rows_of;
use super::{Replica, expect_equal, machines};

/// The number of rows that the hostile module's `prepare-rows` writes.
const ROWS: usize = 1_000;

/// Regression test: a module kept filling the database with private rows while puts were rejected,
/// because only the machine checked alarms and such a call never reached it.
#[test]
fn alarm_that_blocks_puts_blocks_module_rows() {
    let shared = machines();
    let mut replica = Replica::new(1, shared.clone());
    let mut log = Log::new();
    let digest = log.put_module(::modules::HOSTILE, "hostile");
    log.activate_module("hostile", digest, "/hostile/");
    log.call("hostile", "prepare-rows", "");
    for kind in [AlarmType::Nospace, AlarmType::Corrupt] {
        log.alarm(AlarmAction::Activate, kind);
        let key = log.put("/others", "value");
        let rows = log.call("hostile", "prepare-rows", "");
        let fewer = log.call("hostile", "forget-row", "");
        let none = log.call("hostile", "echo", "");
        replica.apply_to(&log, none);
        assert!(replica.rejection(key).is_some(), "{kind:?}: a client may put");
        assert_eq!(replica.rejection(rows), replica.rejection(key), "{kind:?}");
        assert_eq!((replica.rejection(fewer), replica.rejection(none)), (None, None), "{kind:?}");
        assert_eq!(rows_of(&replica, "hostile"), ROWS - 1, "{kind:?}");

        log.alarm(AlarmAction::Deactivate, kind);
        let rows = log.call("hostile", "prepare-rows", "");
        replica.apply_to(&log, rows);
        assert_eq!((replica.rejection(rows), rows_of(&replica, "hostile")), (None, ROWS));
    }
    let mut other = Replica::new(2, shared);
    other.apply_to(&log, log.last_index());
    expect_equal(&[replica, other]);
}

#[test]
fn full_disks_block_module_rows_from_environment_11() {
    let mut replica = Replica::new(1, machines());
    let mut log = Log::new();
    log.settle(None, Environment::V10);
    let digest = log.put_module(::modules::HOSTILE, "hostile");
    log.activate_module("hostile", digest, "/hostile/");
    log.disks_are_full = true;
    let before = log.call("hostile", "prepare-rows", "");
    log.settle(Some(Environment::V10), Environment::V11);
    let fewer = log.call("hostile", "forget-row", "");
    let more = log.call("hostile", "prepare-rows", "");
    replica.apply_to(&log, more);
    assert_eq!(
        [before, fewer, more].map(|it| replica.rejection(it).is_some()),
        [false, false, true]
    );
    assert_eq!(rows_of(&replica, "hostile"), ROWS - 1);
}
