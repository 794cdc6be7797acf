//! Tests of calls with a request ID.

use instar_config::Environment;
use instar_runtime::Export;
use instar_storage::host_table::HOST_TABLE;
use instar_storage::{Overlay, Tables};
use serde_json::json;

use super::fixture::{Fixture, PROBE, user};
use super::probes;
use crate::command::Failed;
use crate::limits::{MODULE_REMOVED_ROWS, MODULE_REQUEST_ID_MS, MODULE_REQUEST_TABLE_BYTES};
use crate::module::removal::next_step;
use crate::module::request_ids::Request;
use crate::module::target::Target;

const ADD: &str = r#"[{"op": "add", "key": "/p/n"}]"#;

fn add(fixture: &mut Fixture, id: &str) -> Result<String, String> {
    let result = fixture.apply(|log| log.call(PROBE, &format!("run?id={id}"), ADD));
    result.map(|body| String::from_utf8_lossy(&body).into_owned()).map_err(|it| it.message)
}

fn rows(fixture: &Fixture) -> u64 {
    fixture.replica.view().count(HOST_TABLE, &[21], &[24]).expect("the host's table")
}

#[test]
fn earlier_environment_keeps_a_result_until_a_later_call_deletes_it() {
    let mut fixture = Fixture::with(probes::rust(), Environment::V8);
    assert_eq!(add(&mut fixture, "a").as_deref(), Ok("[1]"));
    fixture.restart();
    fixture.log.time_ms = Some(MODULE_REQUEST_ID_MS);
    for (id, result) in [("b", "[2]"), ("a", "[1]"), ("b", "[2]")] {
        assert_eq!(add(&mut fixture, id).as_deref(), Ok(result));
    }
    assert!(fixture.reject(|log| log.call(PROBE, "run?id=a", "[]")).contains("another procedure"));
    assert_eq!((fixture.value("/p/n"), rows(&fixture)), (json!(2), 5));

    fixture.log.time_ms = Some(MODULE_REQUEST_ID_MS + 1);
    for (id, result) in [("c", "[3]"), ("b", "[2]"), ("a", "[4]")] {
        assert_eq!(add(&mut fixture, id).as_deref(), Ok(result));
    }
    assert_eq!(rows(&fixture), 7);

    fixture.accept(|log| log.disable_module(PROBE));
    fixture.accept(|log| log.remove_module(PROBE));
    while next_step(&*fixture.replica.view()).expect("a step").is_some() {
        fixture.accept(|log| log.remove_module_step(PROBE));
    }
    assert_eq!(rows(&fixture), 0);
}

#[test]
fn id_expires_without_other_calls_and_its_rows_are_deleted() {
    let mut fixture = Fixture::new();
    let ids = Vec::from_iter((1..=MODULE_REMOVED_ROWS + 20).map(|id| id.to_string()));
    ids.iter().for_each(|id| assert_eq!(add(&mut fixture, id), Ok(format!("[{id}]"))));
    fixture.restart();
    fixture.log.time_ms = Some(MODULE_REQUEST_ID_MS);
    assert_eq!(add(&mut fixture, "7").as_deref(), Ok("[7]"));

    fixture.log.time_ms = Some(2 * MODULE_REQUEST_ID_MS);
    let again = Ok(format!("[{}]", ids.len() + 1));
    assert_eq!(add(&mut fixture, "7"), again);
    let fire_all =
        |fixture: &mut Fixture| while fixture.apply(|log| log.fire_timer(PROBE)).is_ok() {};
    fire_all(&mut fixture);
    assert_eq!((add(&mut fixture, "7"), rows(&fixture)), (again, 4));
    fixture.log.time_ms = Some(4 * MODULE_REQUEST_ID_MS);
    fire_all(&mut fixture);
    assert_eq!((rows(&fixture), fixture.runs(Export::Timer)), (0, 0));
}

#[test]
fn ids_from_before_the_upgrade_last_and_then_expire() {
    let mut fixture = Fixture::with(probes::rust(), Environment::V8);
    let ids = Vec::from_iter((1..=20).map(|id| id.to_string()));
    ids.iter().for_each(|id| assert_eq!(add(&mut fixture, id), Ok(format!("[{id}]"))));
    fixture.accept(|log| log.settle(Some(Environment::V8), Environment::NEWEST));
    fixture.log.time_ms = Some(MODULE_REQUEST_ID_MS);
    assert_eq!(add(&mut fixture, "new").as_deref(), Ok("[21]"));
    assert_eq!(add(&mut fixture, "7").as_deref(), Ok("[7]"));
    fixture.log.time_ms = Some(MODULE_REQUEST_ID_MS + 1);
    for _ in 0..2 {
        for (id, count) in ids.iter().zip(22..) {
            assert_eq!(add(&mut fixture, id), Ok(format!("[{count}]")));
        }
    }
}

#[test]
fn rejection_is_not_remembered_and_users_have_their_own_ids() {
    let mut fixture = Fixture::new();
    fixture.add_users();
    fixture.set_auth(true);
    fixture.reject(|log| log.call(PROBE, "run?id=a", r#"[{"op": "reject"}]"#));
    for (name, result) in [
        ("root", Ok("[1]")),
        ("app", Ok("[2]")),
        ("root", Ok("[1]")),
        ("guest", Err("etcdserver: permission denied")),
    ] {
        fixture.log.identity = user(name);
        assert_eq!(add(&mut fixture, "a").as_deref().map_err(String::as_str), result, "{name}");
    }
}

#[test]
fn earlier_environment_passes_the_id_to_the_module() {
    let mut fixture = Fixture::with(probes::rust(), Environment::V6);
    assert_eq!([(); 2].map(|()| add(&mut fixture, "a")), [Ok("[1]".into()), Ok("[2]".into())]);
}

#[test]
fn user_at_the_limit_is_rejected_loses_no_id_early_and_leaves_room_for_others() {
    let fixture = Fixture::new();
    let mut overlay = Overlay::new(fixture.replica.view());
    let request = |name, id| {
        let target = Target { procedure: "run", request_id: Some(id) };
        let rules = &Environment::NEWEST.rules().modules;
        Request::of(PROBE, target, b"", user(name).as_ref(), rules).expect("it has an ID")
    };
    let result = vec![0; 2 << 20].into();
    let ids = Vec::from_iter((0..MODULE_REQUEST_TABLE_BYTES >> 21).map(|id| id.to_string()));
    assert!(ids.iter().all(|id| request("a", id).record(&mut overlay, &result, 0).is_ok()));
    let last_ms = MODULE_REQUEST_ID_MS;
    let full = request("a", "new").record(&mut overlay, &result, last_ms);
    assert!(matches!(full, Err(Failed::Rejected(it)) if it.code == 8));
    assert!(request("b", "new").record(&mut overlay, &result, last_ms).is_ok());
    let is_kept = |id| matches!(request("a", id).first_result(&overlay, last_ms), Ok(Some(_)));
    assert!(ids.iter().map(String::as_str).all(is_kept));
    assert!(request("a", "new").record(&mut overlay, &result, last_ms + 1).is_ok());
}
