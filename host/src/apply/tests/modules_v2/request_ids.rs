//! Tests of calls with a request ID.

use instar_config::Environment;
use instar_config::limits::{MODULE_REQUEST_ID_MS, MODULE_REQUEST_TABLE_BYTES};
use instar_storage::host_table::HOST_TABLE;
use instar_storage::{Overlay, Tables};
use serde_json::json;

use super::fixture::{Fixture, PROBE, user};
use super::probes;
use crate::apply::command::Failed;
use crate::apply::module::removal::next_step;
use crate::apply::module::request_ids::Request;
use crate::apply::module::target::Target;

const ADD: &str = r#"[{"op": "add", "key": "/p/n"}]"#;

fn add(fixture: &mut Fixture, id: &str) -> Result<String, String> {
    let result = fixture.apply(|log| log.call(PROBE, &format!("run?id={id}"), ADD));
    result.map(|body| String::from_utf8_lossy(&body).into_owned()).map_err(|it| it.message)
}

fn rows(fixture: &Fixture) -> u64 {
    fixture.replica.view().count(HOST_TABLE, &[21], &[24]).expect("the host's table")
}

#[test]
fn repeat_gets_the_first_result_until_it_is_old() {
    let mut fixture = Fixture::new();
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
fn full_table_rejects_new_ids_and_forgets_none_early() {
    let fixture = Fixture::new();
    let mut overlay = Overlay::new(fixture.replica.view());
    let request = |id| {
        let target = Target { procedure: "run", request_id: Some(id) };
        Request::of(PROBE, target, b"", None).expect("it has an ID")
    };
    let result = vec![0; 2 << 20].into();
    let ids = Vec::from_iter((0..MODULE_REQUEST_TABLE_BYTES >> 21).map(|id| id.to_string()));
    assert!(ids.iter().all(|id| request(id).record(&mut overlay, &result, 0).is_ok()));
    let full = request("new").record(&mut overlay, &result, MODULE_REQUEST_ID_MS);
    assert!(matches!(full, Err(Failed::Rejected(it)) if it.code == 8));
    assert!(ids.iter().all(|id| matches!(request(id).first_result(&overlay), Ok(Some(_)))));
    assert!(request("new").record(&mut overlay, &result, MODULE_REQUEST_ID_MS + 1).is_ok());
}
