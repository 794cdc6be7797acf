//! Runs the checks on correct state machines, and on some with one known fault each.

use std::sync::LazyLock;

use super::*;

/// A request for a key under this prefix triggers the fault of a `hostile::kv`.
const TRIGGER: &str = "/provoke/";

fn run(component: &[u8], prefix: &str, own_prefixes: &[String]) -> Vec<Checked> {
    static SUITE: LazyLock<Suite> = LazyLock::new(|| Suite::new().expect("an engine"));
    let mut results = Vec::new();
    let report = &mut |checked| {
        results.push(checked);
        Ok(())
    };
    SUITE.run(component, prefix, own_prefixes, report).expect("the checks run");
    results
}

/// The failures of a faulty state machine that the workload triggers, as `name: detail`.
fn failures(mode: &str, prefix: &str) -> Vec<String> {
    let results = run(&hostile::kv(mode), prefix, &[TRIGGER.to_owned()]);
    let failed = results.into_iter().filter(|checked| !checked.passed);
    failed.map(|checked| format!("{}: {}", checked.name, checked.detail)).collect()
}

fn assert_failures(failures: &[String], expected: &[(&str, &str)]) {
    assert_eq!(failures.len(), expected.len(), "{failures:#?}");
    for (failure, (name, detail)) in failures.iter().zip(expected) {
        assert!(failure.starts_with(name) && failure.contains(detail), "{failure}");
    }
}

#[test]
fn correct_machines_pass() {
    for (component, migration) in [(BUILT_IN, "none is needed"), (machines::KV_1_1, "states")] {
        let results = run(component, PREFIX, &[]);
        assert!(results.iter().all(|checked| checked.passed), "{results:#?}");
        let last = results.last().expect("a check");
        assert!(last.name == "migration" && last.detail.contains(migration), "{last:?}");
    }
}

#[test]
fn unusable_component_fails_the_first_check() {
    let cannot_replace = "cannot replace the built-in state machine";
    for (component, detail) in [(&b"text"[..], "invalid"), (hostile::HOSTILE, cannot_replace)] {
        let results = run(component, PREFIX, &[]);
        let [Checked { name: "load", passed: false, detail: found }] = &results[..] else {
            panic!("{results:#?}");
        };
        assert!(found.contains(detail), "{found}");
    }
}

#[test]
fn different_response_fails_the_scenarios_only() {
    let failures = failures("answer", TRIGGER);
    assert_eq!(failures.len(), scenarios::all(TRIGGER).len(), "{failures:#?}");
    let expected = r#"put-and-delete: step 2: difference in the response
expected: answered {}
found: answered {unknown field 15: "z\x01\x00"}
request: put {key: "/provoke/a", value: "3"}"#;
    assert_eq!(failures[0], expected);
}

#[test]
fn trap_names_its_request() {
    let failures = failures("trap", PREFIX);
    assert_failures(&failures, &[("workload", "it panicked\nrequest: ")]);
    assert!(failures[0].contains(TRIGGER), "{failures:?}");
}

#[test]
fn events_out_of_order_are_found() {
    assert_failures(&failures("event-unsorted", PREFIX), &[("workload", "\nevents: key ")]);
}

#[test]
fn state_in_memory_is_found() {
    assert_failures(&failures("hidden", PREFIX), &[("batching", "\nreused instance: answered")]);
    let expected = [("query-memory", "\nreused instance: answered")];
    assert_failures(&failures("query-memory", PREFIX), &expected);
}

#[test]
fn wrong_rows_are_found() {
    let rebuilt = "\nrebuilt: current \"of no row\" = \"\"";
    assert_failures(&failures("rebuild", PREFIX), &[("rebuild", rebuilt), ("rollback", rebuilt)]);
    assert_failures(&failures("stray-row", PREFIX), &[("workload", "an invalid row, lease ")]);
    assert_failures(&failures("index", PREFIX), &[("workload", "it panicked")]);
}
