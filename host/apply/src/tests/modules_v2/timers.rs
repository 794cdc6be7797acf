//! Tests of timers: when they fire, and when the leader proposes that.

use proto::etcdserverpb::AlarmType;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::instar::log::ActivateModule;
use proto::instar::log::host_command::Kind;
use serde_json::{Value, json};

use super::fixture::{Fixture, PROBE};
use super::probes;
use crate::limits::{MODULE_TIMER_INTERVAL_MS, MODULE_TIMERS_AT_ONCE};
use crate::module::removal::next_step;
use crate::module::timers::earliest;
use crate::module::timers::{Plan, plan};

/// Sets a timer that counts its firings in the key `/p/NAME`.
fn set(fixture: &mut Fixture, name: &str, after_ms: u64, every_ms: u64) {
    let payload = json!([{"op": "add", "key": format!("/p/{name}")}]);
    fixture.step(json!({
        "op": "timer_set", "name": name, "after_ms": after_ms, "every_ms": every_ms,
        "payload": payload,
    }));
}

/// Proposes a timer at this time, and returns whether one fired.
fn fire(fixture: &mut Fixture, time_ms: u64) -> bool {
    fixture.log.time_ms = Some(time_ms);
    fixture.apply(|log| log.fire_timer(PROBE)).is_ok()
}

fn due_times(fixture: &Fixture) -> Vec<u64> {
    let timers = earliest(&*fixture.replica.view(), PROBE, usize::MAX).expect("timers");
    timers.into_iter().map(|(due_ms, _)| due_ms).collect()
}

fn plan_at(fixture: &Fixture, now_ms: u64) -> (usize, Option<u64>) {
    let Plan { fire, wait_ms } = plan(&fixture.replica.view(), now_ms).expect("a plan");
    assert!(fire.iter().all(|module| module == PROBE), "{fire:?}");
    (fire.len(), wait_ms)
}

#[test]
fn timer_fires_once_and_not_early() {
    let mut fixture = Fixture::new();
    fixture.log.time_ms = Some(1_000);
    let report = json!([{"op": "caller"}, {"op": "input"}, {"op": "put", "key": "/p/seen"}]);
    fixture.step(json!({"op": "timer_set", "name": "late", "after_ms": 100, "payload": report}));
    set(&mut fixture, "early", 50, 0);
    assert!(!fire(&mut fixture, 1_049));
    fixture.restart();
    assert!(fire(&mut fixture, 1_100));
    assert_eq!(fixture.keys(), ["/p/early"]);
    fixture.restart();
    // Several proposals of the same timer, in one batch.
    let first = fixture.log.fire_timer(PROBE);
    assert!(!fire(&mut fixture, 9_000));
    fixture.response(first).expect("the timer fires");
    assert_eq!(fixture.value("/p/early"), 1);
    assert_eq!(fixture.value("/p/seen"), json!([{"timer": PROBE}, "late"]));
}

#[test]
fn late_repeats_fire_once_and_keep_the_schedule() {
    let mut fixture = Fixture::new();
    set(&mut fixture, "t", 30, 100);
    let fired = [30, 129, 130, 575, 575, 629, 630].map(|time_ms| fire(&mut fixture, time_ms));
    assert_eq!(fired, [true, false, true, true, false, false, true]);
    assert_eq!((fixture.value("/p/t"), due_times(&fixture)), (json!(4), vec![730]));

    set(&mut fixture, "t", 0, 1);
    assert!(fire(&mut fixture, 630));
    assert_eq!(due_times(&fixture), [630 + MODULE_TIMER_INTERVAL_MS]);
    set(&mut fixture, "t", 0, u64::MAX);
    assert!(fire(&mut fixture, 700));
    assert_eq!(due_times(&fixture), [u64::MAX]);
}

#[test]
fn timer_can_be_replaced_and_cancelled() {
    let mut fixture = Fixture::new();
    set(&mut fixture, "t", 10, 10);
    set(&mut fixture, "t", 200, 0);
    assert_eq!(due_times(&fixture), [200]);
    let cancel = json!({"op": "timer_cancel", "name": "t"});
    fixture.try_run(json!([cancel, {"op": "reject"}])).expect_err("a rejection");
    assert_eq!(due_times(&fixture), [200]);
    fixture.step(cancel.clone());
    assert!(!fire(&mut fixture, 500));

    fixture.step(json!({"op": "timer_set", "name": "t", "every_ms": 10, "payload": [cancel]}));
    assert_eq!([500, 900].map(|time_ms| fire(&mut fixture, time_ms)), [true, false]);
}

#[test]
fn timer_waits_while_its_module_is_disabled() {
    let mut fixture = Fixture::new();
    set(&mut fixture, "t", 10, 0);
    fixture.accept(|log| log.disable_module(PROBE));
    assert!(!fire(&mut fixture, 100));
    assert_eq!(plan_at(&fixture, 100_000), (0, None));
    fixture.activate();
    assert!(fire(&mut fixture, 100));
    assert_eq!(fixture.value("/p/t"), 1);
}

#[test]
fn timer_that_writes_waits_for_the_end_of_an_alarm() {
    let mut fixture = Fixture::new();
    let row = json!([{"op": "row_put", "key": "r", "value": "1"}]);
    // A timer that repeats frees no space.
    fixture.step(json!({
        "op": "timer_set", "name": "row", "after_ms": 20, "every_ms": 1_000, "payload": row,
    }));
    set(&mut fixture, "key", 10, 0);
    for due in [vec![10, 20], vec![20]] {
        fixture.accept(|log| log.alarm(AlarmAction::Activate, AlarmType::Nospace));
        assert!(!fire(&mut fixture, 100));
        assert_eq!(due_times(&fixture), due);
        fixture.accept(|log| log.alarm(AlarmAction::Deactivate, AlarmType::Nospace));
        assert!(fire(&mut fixture, 100));
    }
    assert_eq!((fixture.value("/p/key"), fixture.row("r")), (json!(1), json!(1)));
}

#[test]
fn timer_that_frees_more_than_it_writes_fires_under_nospace() {
    let mut fixture = Fixture::new();
    let row = json!([{"op": "row_put", "key": "r", "value": "1"}]);
    fixture.step(json!({"op": "timer_set", "name": "row", "after_ms": 20, "payload": row}));
    fixture.accept(|log| log.alarm(AlarmAction::Activate, AlarmType::Nospace));
    assert!(fire(&mut fixture, 100));
    assert_eq!(fixture.row("r"), json!(1));
}

#[test]
fn timer_has_fired_even_if_its_handler_fails() {
    let mut fixture = Fixture::new();
    for (last, failures) in [
        (json!({"op": "trap"}), 1),
        (json!({"op": "reject"}), 0),
        (json!({"op": "put", "key": "/p/b", "lease": 7}), 0),
    ] {
        let payload = json!([
            {"op": "put", "key": "/p/a"}, {"op": "row_put", "key": "r"},
            {"op": "timer_set", "name": "next"}, last,
        ]);
        fixture.step(json!({"op": "timer_set", "name": "t", "payload": payload}));
        assert_eq!([0, 0].map(|time_ms| fire(&mut fixture, time_ms)), [true, false], "{last}");
        assert_eq!(fixture.slot().failures, failures, "{last}");
        assert_eq!((fixture.keys().len(), fixture.row("r")), (0, Value::Null), "{last}");
    }
}

#[test]
fn timers_are_removed_with_their_module() {
    let mut fixture = Fixture::new();
    // More rows than one step removes.
    let timer = json!({"op": "timer_set", "name": "{i}"});
    fixture.step(json!({"op": "repeat", "times": 300, "steps": [timer]}));
    assert_eq!(due_times(&fixture).len(), 300);
    fixture.accept(|log| log.disable_module(PROBE));
    fixture.accept(|log| log.remove_module(PROBE));
    while let Some(step) = next_step(&*fixture.replica.view()).expect("slots") {
        fixture.accept(|log| log.remove_module_step(&step.name));
    }
    fixture.log.put_module(::modules::PROBE, PROBE);
    fixture.activate();
    assert_eq!(fixture.reject(|log| log.fire_timer(PROBE)), "instar: no timer is due");
}

#[test]
fn leader_proposes_due_timers_and_waits_for_the_next() {
    let mut fixture = Fixture::new();
    assert_eq!(plan_at(&fixture, 100_000), (0, None));
    for (name, after_ms) in [("a", 10), ("b", 10), ("c", 60_000)] {
        set(&mut fixture, name, after_ms, 0);
    }
    assert_eq!(plan_at(&fixture, 9), (0, Some(1)));
    assert_eq!(plan_at(&fixture, 10), (2, Some(59_990)));
    assert!(fire(&mut fixture, 10) && fire(&mut fixture, 10));
    assert_eq!(plan_at(&fixture, 10_000), (0, Some(50_000)));

    // An idle leader logs the time, so that restarts cannot postpone the last timer forever.
    assert_eq!(plan_at(&fixture, 20_000), (1, Some(40_000)));
    assert!(!fire(&mut fixture, 20_000));
    assert_eq!(plan_at(&fixture, 20_000), (0, Some(40_000)));

    let timer = json!({"op": "timer_set", "name": "{i}"});
    fixture.step(json!({"op": "repeat", "times": MODULE_TIMERS_AT_ONCE + 1, "steps": [timer]}));
    assert_eq!(plan_at(&fixture, 20_000), (MODULE_TIMERS_AT_ONCE, None));
}

#[test]
fn activation_sets_the_hooks_timer_once_for_each_new_version() {
    let mut fixture = Fixture::new();
    let first = fixture.digest;
    // An empty custom section makes another component of the same code.
    let second = fixture.log.put_module(&[probes::rust(), &[0, 1, 0]].concat(), PROBE);
    let activate = |fixture: &mut Fixture, digest: [u8; 32], has_activation_hook| {
        let (name, digest) = (PROBE.to_owned(), digest.to_vec().into());
        let activate = ActivateModule { name, digest, has_activation_hook, ..Default::default() };
        fixture.accept(|log| log.host_command(Some(Kind::ActivateModule(activate))));
        due_times(fixture).len()
    };
    assert_eq!(activate(&mut fixture, first, true), 0);
    assert_eq!(activate(&mut fixture, second, true), 1);
    assert!(fire(&mut fixture, 0));
    assert_eq!(activate(&mut fixture, second, true), 0);
    assert_eq!(activate(&mut fixture, first, true), 1);
    assert_eq!(activate(&mut fixture, second, false), 0, "the earlier steps are cancelled");
}
