//! The activation hook, and the description of a module.

use instar_sdk::testing::Host;
use instar_sdk::{ActivationStep, Module, Procedure, Served, split_path, store};

struct Migrating;

impl Module for Migrating {
    const NAME: &'static str = "migrating";
    const VERSION: &'static str = "2.0.0";
    const SERVES: Served = Served::NONE;
    const PROCEDURES: &'static [Procedure] = &[Procedure::query("get", "Reads it")];
    const ON_ACTIVATE: Option<ActivationStep> = Some(|cursor, _| {
        store::put([b"step", cursor].concat(), "")?;
        Ok((cursor.len() < 2).then(|| [cursor, b"+"].concat()))
    });
}

#[test]
fn hook_runs_in_steps_until_it_returns_no_cursor() {
    let mut host = Host::granting([]);
    let steps = host.activate::<Migrating>();
    assert!(steps.len() == 3 && steps.iter().all(|step| step.result.is_ok()), "{steps:?}");
    assert_eq!(host.advance::<Migrating>(1_000), []);
}

#[test]
fn description_has_the_procedures_and_the_hook() {
    let pages = Host::granting([]).query::<Migrating>("instar.describe", "").expect("a page");
    let procedure = r#"{"name":"get","kind":"query","summary":"Reads it"}"#;
    let expected =
        format!(r#"{{"instar.describe":{{"procedures":[{procedure}],"on_activate":true}}}}"#);
    assert_eq!(pages.concat(), expected.as_bytes());
}

#[test]
fn path_begins_after_the_first_slash() {
    assert_eq!(split_path("push"), ("push", None));
    assert_eq!(split_path("push/a/b"), ("push", Some("a/b")));
}
