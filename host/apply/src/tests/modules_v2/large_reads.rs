//! Reads whose result exceeds the module's memory or fuel.

use instar_config::Environment;
use proto::instar::v1::ModuleSettings;
use serde_json::{Value, json};

use super::fixture::Fixture;
use super::probes;

const VALUES: usize = 24;
const VALUE_BYTES: usize = 256 << 10;
const MEMORY_BYTES: u64 = 4 << 20;
const TOO_LARGE: &str = "the result of one read does not fit in its memory, whose limit is 4.0 MiB; \
                         raise it with `instarctl module configure probe --memory SIZE`";

/// The probe, with more keys and more rows than fit in its memory.
fn filled(environment: Environment) -> Fixture {
    let (mut fixture, value) =
        (Fixture::with(probes::rust(), environment), "v".repeat(VALUE_BYTES));
    for number in 0..VALUES {
        fixture.accept(|log| log.put(&format!("/p/{number:02}"), &value));
        fixture.step(json!({"op": "row_put", "key": format!("/p/{number:02}"), "value": value}));
    }
    fixture.change(ModuleSettings { memory_bytes: Some(MEMORY_BYTES), ..Default::default() });
    fixture
}

fn read(operation: &str, limit: usize) -> Value {
    json!({"op": operation, "start": "/p/", "end": "/p0", "limit": limit})
}

fn failure(fixture: &mut Fixture, step: Value) -> String {
    fixture.try_run(json!([step])).expect_err("the call fails").message
}

#[test]
fn read_stops_at_the_memory_or_the_fuel() {
    let mut fixture = filled(Environment::NEWEST);
    for operation in ["range", "row_scan"] {
        let message = failure(&mut fixture, read(operation, 1_000));
        assert!(message.ends_with(TOO_LARGE), "{operation}: {message}");
        assert_eq!(fixture.step(read(operation, 1)).as_array().map(Vec::len), Some(1));
    }
    fixture.change(ModuleSettings { fuel: Some(2_000_000), ..Default::default() });
    for operation in ["range", "row_scan"] {
        let message = failure(&mut fixture, read(operation, 1_000));
        assert!(message.contains("its limit of 2000000 units of fuel"), "{operation}: {message}");
    }
}

/// The host fetches further rows in place of those that the call has deleted.
#[test]
fn only_the_rows_that_a_read_returns_must_fit() {
    let mut fixture = filled(Environment::NEWEST);
    fixture.accept(|log| log.put("/p/last", "small"));
    fixture.step(json!({"op": "row_put", "key": "/p/last", "value": "small"}));
    for (delete, operation) in [("delete_range", "range"), ("row_delete_range", "row_scan")] {
        // The script reports its results in a rejection, because `react` could not take the deletes.
        let script = json!([read(delete, VALUES), read(operation, 1), {"op": "reject"}]);
        let results = fixture.try_run(script).expect_err("it rejects").message;
        assert!(
            results.contains(&format!("[{VALUES},")) && results.contains("/p/last"),
            "{results}"
        );
    }
}

#[test]
fn earlier_environment_collects_the_whole_result() {
    let mut fixture = filled(Environment::V6);
    for operation in ["range", "row_scan"] {
        let message = failure(&mut fixture, read(operation, 1_000));
        assert!(message.contains("it needs at least"), "{operation}: {message}");
    }
}
