//! Tests that the checkers accept recordings of a correct store and reject those of a faulty one.

use super::simulated::{FAULTS, Fault, recording};
use super::*;

const SEEDS: u64 = 2000;

#[test]
fn recordings_of_a_correct_store_pass_both_checkers() {
    for seed in 0..SEEDS {
        let (recording, _) = recording(seed, 30, Fault::None);
        assert_eq!(check(&recording), Ok(()), "seed {seed}");
        assert!(is_linearizable(&recording.operations), "seed {seed}");
    }
}

#[test]
fn every_injected_fault_is_detected() {
    for fault in FAULTS {
        let mut injected = 0;
        for seed in 0..SEEDS {
            let (recording, was_injected) = recording(seed, 40, fault);
            if was_injected {
                injected += 1;
                assert!(check(&recording).is_err(), "{fault:?} with seed {seed} was not detected");
            }
        }
        assert!(injected > SEEDS / 20, "{fault:?} was injected only {injected} times");
    }
}

/// The search ignores revisions, so it may accept more recordings. The witness checker must reject
/// every recording that the search rejects.
#[test]
fn witness_rejects_every_recording_that_search_rejects() {
    let mut rejected = 0;
    for fault in FAULTS {
        for seed in 0..SEEDS / 4 {
            let (recording, _) = recording(seed, 30, fault);
            if !is_linearizable(&recording.operations) {
                rejected += 1;
                assert!(check(&recording).is_err(), "{fault:?} with seed {seed}");
            }
        }
    }
    assert!(rejected > 300, "the search rejected only {rejected} recordings");
}

#[test]
fn stale_read_is_reported_as_out_of_order() {
    let put = |at: u64, value: &str, revision| Operation {
        client: 0,
        invoked_ns: at,
        returned_ns: at + 10,
        action: Action::Write(Write {
            value: value.into(),
            condition: None,
            effects: vec![Effect::Put { key: "k".into() }],
        }),
        outcome: Outcome::Wrote { revision },
    };
    let mut states = vec![Rows::new()];
    let mut operations = vec![put(0, "one", 2), put(20, "two", 3)];
    for operation in &operations {
        let Action::Write(write) = &operation.action else { unreachable!() };
        states.push(write.apply(states.last().unwrap(), states.len() as i64 + 1));
    }
    operations.push(Operation {
        client: 1,
        invoked_ns: 40,
        returned_ns: 50,
        action: Action::Read { key: Some("k".into()), serializable: false },
        outcome: Outcome::Saw { revision: 2, rows: states[1].clone() },
    });
    let timeline = Timeline { first: 1, states };
    let mut recording = Recording { operations, timeline };
    assert_eq!(check(&recording), Err(Violation::OutOfOrder { earlier: 1, later: 2 }));
    assert!(!is_linearizable(&recording.operations));

    // The same response is valid while the second write is in flight, and for a serializable read.
    recording.operations[2].invoked_ns = 25;
    assert_eq!(check(&recording), Ok(()));
    recording.operations[2].invoked_ns = 40;
    recording.operations[2].action = Action::Read { key: Some("k".into()), serializable: true };
    assert_eq!(check(&recording), Ok(()));
}

#[test]
fn unrelated_writes_are_allowed_but_do_not_hide_a_lost_write() {
    let write = Write {
        value: "a".into(),
        condition: None,
        effects: vec![Effect::Put { key: "k".into() }],
    };
    let written = write.apply(&Rows::new(), 3);
    let (action, outcome) = (Action::Write(write), Outcome::Wrote { revision: 3 });
    let operations = vec![Operation { client: 0, invoked_ns: 0, returned_ns: 1, action, outcome }];
    let recording = |states: [&Rows; 4]| Recording {
        operations: operations.clone(),
        timeline: Timeline { first: 1, states: states.map(Rows::clone).into() },
    };
    let empty = &Rows::new();
    let shared = recording([empty, empty, &written, &written]);
    assert_eq!(check(&shared), Err(Violation::Unexplained { revision: 2 }));
    assert_eq!(check_among_other_writes(&shared), Ok(()));
    let lost = check_among_other_writes(&recording([empty; 4]));
    assert_eq!(lost, Err(Violation::WrongEffect { operation: 0, revision: 3 }));
    let undone = check_among_other_writes(&recording([empty, empty, &written, empty]));
    assert_eq!(undone, Err(Violation::Unexplained { revision: 4 }));
}
