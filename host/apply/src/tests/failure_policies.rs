//! Tests of each failure policy with a module that keeps failing.

use std::sync::Arc;

use instar_config::Environment;
use instar_runtime::ComponentRegistry;
use proto::instar::log::ModuleSlot;
use proto::instar::v1::FailurePolicy::{self, Disable, Ignore, Reject, Unspecified};

use super::fake_log::{Log, digest_of};
use super::{Replica, machines};
use crate::limits::MODULE_FAILURES;
use crate::module::commands::module_slots;

const KEY: &str = "/hostile/key";

/// A replica with the hostile module active, and its log.
struct Fixture {
    replica: Replica,
    log: Log,
}

impl Fixture {
    fn new(shared: &Arc<ComponentRegistry>, policy: FailurePolicy) -> Self {
        let mut fixture = Self { replica: Replica::new(1, shared.clone()), log: Log::new() };
        fixture.log.settle(None, Environment::NEWEST);
        fixture.log.put_module(::modules::HOSTILE, "hostile");
        fixture.activate(policy);
        fixture
    }

    /// Appends and applies an entry, and returns whether it succeeded.
    fn accepts(&mut self, append: impl FnOnce(&mut Log) -> u64) -> bool {
        let index = append(&mut self.log);
        self.replica.apply_to(&self.log, index);
        self.replica.rejection(index).is_none()
    }

    fn activate(&mut self, policy: FailurePolicy) {
        let digest = digest_of(::modules::HOSTILE);
        assert!(self.accepts(|log| log.activate_with("hostile", digest, "/hostile/", policy)));
    }

    fn slot(&self) -> ModuleSlot {
        module_slots(&*self.replica.view()).expect("slots").remove(0)
    }
}

#[test]
fn only_the_disable_policy_lets_failures_disable_a_module() {
    let shared = machines();
    for policy in [Unspecified, Reject, Ignore, Disable] {
        for value in ["admit:panic", "react:write-and-panic", "admit:loop"] {
            let mut fixture = Fixture::new(&shared, policy);
            let case = format!("{policy:?}, {value}");
            for _ in 0..MODULE_FAILURES {
                assert_eq!(fixture.accepts(|log| log.put(KEY, value)), policy == Ignore, "{case}");
            }
            let slot = fixture.slot();
            assert_eq!(
                (slot.enabled, slot.failures),
                (policy != Disable, MODULE_FAILURES),
                "{case}"
            );
            assert_eq!(fixture.replica.keys().len(), usize::from(policy == Ignore), "{case}");
            let rejectable = |log: &mut Log| log.put(KEY, "admit:write-and-reject");
            assert_eq!(fixture.accepts(rejectable), policy == Disable, "{case}");
            assert!(!fixture.accepts(|log| log.call("hostile", "panic", "")), "{case}");
        }
    }
}

#[test]
fn no_policy_blocks_lease_expiry_or_disabling() {
    let shared = machines();
    for policy in [Reject, Ignore, Disable] {
        let mut fixture = Fixture::new(&shared, policy);
        let granted = fixture.log.grant(1);
        assert!(fixture.accepts(|log| log.put_all(&[KEY.to_owned()], "gone:loop", 1)));
        assert!(fixture.accepts(|log| log.expire(&[(1, granted)])), "{policy:?}");
        assert_eq!((fixture.replica.keys().len(), fixture.slot().failures), (0, 1), "{policy:?}");
        assert!(fixture.accepts(|log| log.disable_module("hostile")), "{policy:?}");
        assert!(fixture.accepts(|log| log.put(KEY, "admit:panic")), "{policy:?}");
    }
}

#[test]
fn activation_keeps_the_previous_policy() {
    let mut fixture = Fixture::new(&machines(), Unspecified);
    assert_eq!(fixture.slot().failure_policy(), Reject);
    for (named, expected) in [(Ignore, Ignore), (Unspecified, Ignore), (Reject, Reject)] {
        fixture.activate(named);
        assert_eq!(fixture.slot().failure_policy(), expected);
    }
}
