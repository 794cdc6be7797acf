//! Leases in the test host: as on a cluster, a put with an unknown lease is rejected, and expiry
//! deletes the attached keys.

use instar_sdk::testing::Host;
use instar_sdk::{Code, Event, Module, Moment, Operation, Rejection, Served, json, kv};

/// Tracks which users are present and which have left.
struct Presence;

impl Module for Presence {
    const NAME: &'static str = "presence";
    const VERSION: &'static str = "1.0.0";
    const SERVES: Served = Served::CALL.and(Served::REACT);

    /// Marks the named user as present until the lease expires.
    fn call(name: &str, lease: &[u8], _moment: Moment) -> Result<Vec<u8>, Rejection> {
        json(lease, |lease| Ok(kv::put_with_lease(format!("/here/{name}"), "", lease)?))
    }

    fn react(events: &[Event], _moment: Moment) {
        for Event { key, current, previous } in events {
            let (None, Some(previous)) = (current, previous) else { continue };
            let name = String::from_utf8_lossy(key).replace("/here/", "");
            kv::put(format!("/left/{name}"), "").expect("it is granted");
            kv::put_with_lease(format!("/leaving/{name}"), "", previous.lease).expect("it is, too");
        }
    }
}

fn host() -> Host {
    Host::granting(["/here/", "/left/", "/leaving/"])
}

#[test]
fn put_with_unknown_lease_is_rejected() {
    let mut host = host();
    host.grant(7);
    let rejection = Rejection::new(Code::NotFound, "etcdserver: requested lease not found");
    assert_eq!(host.call::<Presence>("ann", "8"), Err(rejection.clone()));
    let put = |lease| vec![Operation::Put { key: b"/here/bob".to_vec(), value: Vec::new(), lease }];
    assert_eq!(host.request::<Presence>(put(8)), Err(rejection));
    assert_eq!((host.revision(), host.contents().len()), (1, 0));
    host.call::<Presence>("ann", "7").expect("the lease exists");
    host.request::<Presence>(put(7)).expect("the lease exists");
    assert_eq!((host.revision(), host.contents().len()), (3, 2));
}

#[test]
fn expired_lease_deletes_its_keys_and_triggers_react() {
    let mut host = host();
    host.grant(7);
    host.grant(8);
    for (name, lease) in [("ann", "7"), ("bob", "8"), ("cid", "7")] {
        host.call::<Presence>(name, lease).expect("the lease exists");
    }
    assert_eq!(host.revision(), 4);
    host.expire::<Presence>(7);
    let keys: Vec<String> = host.contents().into_iter().map(|(key, _)| key).collect();
    assert_eq!(keys, ["/here/bob", "/left/ann", "/left/cid"]);
    assert_eq!(host.revision(), 6, "one revision for the expiry, one for the reaction");
    assert!(host.call::<Presence>("ann", "7").is_err(), "the lease has expired");
}
