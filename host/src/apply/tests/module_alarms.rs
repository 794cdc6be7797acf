//! What modules may still do while an alarm is raised.

use proto::etcdserverpb::AlarmType;
use proto::etcdserverpb::alarm_request::AlarmAction;

use super::fake_log::Log;
use super::module_removal::rows_of;
use super::{Replica, expect_equal, machines};

/// Those that the hostile module leaves when it is asked to.
const ROWS: usize = 1_000;

/// A module went on filling the database with rows of its own while everybody else's puts were refused: only the machine
/// looked at alarms, and such a call never came to it.
#[test]
fn a_module_puts_no_rows_where_nobody_may_put_keys() {
    let cache = tempfile::tempdir().expect("a directory");
    let shared = machines(cache.path());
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
        assert!(replica.refusal(key).is_some(), "{kind:?}: a client may put");
        assert_eq!(replica.refusal(rows), replica.refusal(key), "{kind:?}");
        assert_eq!((replica.refusal(fewer), replica.refusal(none)), (None, None), "{kind:?}");
        assert_eq!(rows_of(&replica, "hostile"), ROWS - 1, "{kind:?}");

        log.alarm(AlarmAction::Deactivate, kind);
        let rows = log.call("hostile", "prepare-rows", "");
        replica.apply_to(&log, rows);
        assert_eq!((replica.refusal(rows), rows_of(&replica, "hostile")), (None, ROWS));
    }
    let mut other = Replica::new(2, shared);
    other.apply_to(&log, log.last_index());
    expect_equal(&[replica, other]);
}
