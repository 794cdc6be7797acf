//! Pins the results of the environment wasmtime-48/6 for one log.

use instar_config::Environment;
use proto::instar::v1::ModuleSettings;
use xxhash_rust::xxh3::Xxh3;

use super::fixture::{Fixture, PROBE, user};

/// A change that alters the digest needs a new environment:
/// members with different binaries would diverge.
#[test]
fn version_6_keeps_its_digests() {
    let module = wat::parse_str(include_str!("pinned.wat")).expect("a valid module");
    let mut fixture = Fixture::with(&module, Environment::V6);
    let first = fixture.log.last_index();
    fixture.change(ModuleSettings { fuel: Some(5_000_000), ..ModuleSettings::default() });
    (fixture.log.time_ms, fixture.log.wall_time_ms) = (Some(100), 1_700_000_000_000);
    fixture.accept(|log| log.call(PROBE, "run", "one"));
    fixture.accept(|log| log.put("/p/a", "two"));
    fixture.reject(|log| log.call(PROBE, "run", ""));
    fixture.reject(|log| log.fire_timer(PROBE));
    assert_eq!(fixture.keys(), ["/p/a", "/p/own"]);

    (fixture.log.time_ms, fixture.log.wall_time_ms) = (Some(170), 1_600_000_000_000);
    fixture.accept(|log| log.fire_timer(PROBE));
    assert!(fixture.keys().is_empty());
    let granted = fixture.log.grant(7);
    fixture.add_users();
    fixture.set_auth(true);
    fixture.log.identity = user("app");
    fixture.accept(|log| log.put_all(&["/p/b".to_owned()], "three", 7));
    fixture.accept(|log| log.call(PROBE, "run", "four"));
    fixture.accept(|log| log.expire(&[(7, granted)]));
    fixture.accept(|log| log.delete("/p/", "/p0"));

    // These are the inputs of the state digest, without the entry that names the CPU architecture.
    let mut digest = Xxh3::new();
    for (_, applied) in fixture.replica.responses.0.lock().range(first..) {
        digest.update(&applied.digest.to_le_bytes());
    }
    assert_eq!(format!("{:032x}", digest.digest128()), "0dc5b8b36e621ac58384403462d12751");
}
