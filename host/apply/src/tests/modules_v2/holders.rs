//! Who may use a lease that has a module's keys, and what the previous environment did instead.

use std::ops::ControlFlow;

use instar_config::Environment;
use instar_storage::Tables;
use proto::instar::v1::{ModulePermission, ModulePermissions, ModuleSettings};
use serde_json::{Value, json};

use super::fixture::{Fixture, user};
use super::probes;

const LEASE: i64 = 7;
const DENIED: &str = "etcdserver: permission denied";

/// `guest` and `app` may call the probe. Only `app` may write its keys.
fn with_users(environment: Environment) -> Fixture {
    let mut fixture = Fixture::with(probes::rust(), environment);
    fixture.add_users();
    let role = |role: &str| ModulePermission { role: role.to_owned(), procedures: Vec::new() };
    let permissions = Some(ModulePermissions { roles: vec![role("guest"), role("app")] });
    fixture.change(ModuleSettings { permissions, ..ModuleSettings::default() });
    fixture.set_auth(true);
    fixture
}

fn attach(keys: u64) -> Value {
    let put = json!({"op": "put", "key": "/p/{i}", "value": "1", "lease": LEASE});
    json!([{"op": "repeat", "times": keys, "steps": [put]}])
}

/// The rows in which the state machine records holders and modules' keys.
fn records(fixture: &Fixture) -> usize {
    let view = fixture.replica.view();
    let meta = view.table_named("meta").expect("a table");
    let mut count = 0;
    let scanned = view.scan(meta, b"lease", b"leasf", false, &mut |_, _| {
        count += 1;
        ControlFlow::Continue(())
    });
    scanned.expect("rows");
    count
}

#[test]
fn holder_keeps_its_lease_only_from_the_newest_environment_on() {
    for (environment, expected) in [(Environment::V11, Err(DENIED)), (Environment::V12, Ok(()))] {
        let mut fixture = with_users(environment);
        fixture.log.identity = user("guest");
        fixture.accept(|log| log.grant(LEASE));
        fixture.run(attach(1));
        let revoked = fixture.apply(|log| log.revoke(LEASE)).map(drop).map_err(|it| it.message);
        assert_eq!(revoked, expected.map_err(str::to_owned), "{environment}");
    }
}

#[test]
fn clients_key_among_pages_of_a_modules_keys_still_counts() {
    let mut fixture = with_users(Environment::NEWEST);
    fixture.log.identity = user("guest");
    fixture.accept(|log| log.grant(LEASE));
    fixture.run(attach(2_100));
    assert_eq!(records(&fixture), 2_101);
    for key in ["/p/", "/p/00001000+", "/p/z"] {
        fixture.log.identity = user("app");
        fixture.accept(|log| log.put_all(&[key.to_owned()], "1", LEASE));
        fixture.log.identity = user("guest");
        assert_eq!(fixture.reject(|log| log.revoke(LEASE)), DENIED, "{key}");
        fixture.log.identity = user("app");
        fixture.accept(|log| log.delete(key, ""));
    }
    fixture.accept(|log| log.delete("/p/00000000", "/p/00000100"));
    assert_eq!(records(&fixture), 2_001, "a record outlasts its key");
    fixture.log.identity = user("guest");
    fixture.accept(|log| log.revoke(LEASE));
    assert_eq!(records(&fixture), 0);
}

#[test]
fn call_may_rewrite_a_key_on_a_foreign_lease_but_not_add_one() {
    let mut fixture = with_users(Environment::NEWEST);
    fixture.log.identity = user("app");
    fixture.accept(|log| log.grant(LEASE));
    fixture.run(attach(1));
    fixture.log.identity = user("guest");
    fixture.run(attach(1));
    for script in [attach(2), json!([{"op": "revoke", "lease": LEASE}])] {
        assert_eq!(fixture.try_run(script).expect_err("it is not its lease").message, DENIED);
    }
    fixture.set_auth(false);
    assert_eq!(fixture.keys(), ["/p/00000000"]);
}

#[test]
fn earlier_environment_neither_allows_a_repeated_write_nor_records_a_missed_reaction() {
    for (environment, is_new) in [(Environment::V11, false), (Environment::V12, true)] {
        let mut fixture = Fixture::with(probes::rust(), environment);
        fixture.configure(json!({"react": [{"op": "put", "key": "/p/a", "value": "1"}]}));
        assert_eq!(fixture.apply(|log| log.put("/p/a", "1")).is_ok(), is_new);

        fixture.accept(|log| log.grant(LEASE));
        fixture.accept(|log| log.put_all(&["/p/b".to_owned()], "1", LEASE));
        // This reaction does not fail, but the state machine rejects its put.
        let unknown_lease = json!({"op": "put", "key": "/p/c", "value": "1", "lease": 99});
        fixture.configure(json!({ "react": [unknown_lease] }));
        fixture.accept(|log| log.revoke(LEASE));
        let missed = fixture.slot().missed_reactions.map(|it| (it.count, it.last_revision as u64));
        assert_eq!(missed, is_new.then(|| (1, fixture.revision())));
    }
}
