//! What each failure policy makes of a module that keeps failing.

use std::sync::Arc;

use instar_config::Environment;
use instar_config::limits::MODULE_FAILURES;
use proto::instar::log::ModuleSlot;
use proto::instar::v1::FailurePolicy::{self, Disable, Ignore, Reject, Unspecified};

use super::fake_log::{Log, digest_of};
use super::{Replica, machines};
use crate::apply::module::commands::module_slots;
use crate::runtime::ComponentRegistry;

const KEY: &str = "/hostile/key";

/// A replica with the hostile module active, and its log.
struct Scene {
    replica: Replica,
    log: Log,
}

impl Scene {
    fn new(shared: &Arc<ComponentRegistry>, policy: FailurePolicy) -> Self {
        let mut scene = Self { replica: Replica::new(1, shared.clone()), log: Log::new() };
        scene.log.settle(None, Environment::NEWEST);
        scene.log.put_module(::modules::HOSTILE, "hostile");
        scene.activate(policy);
        scene
    }

    /// Whether an entry is carried out.
    fn accepts(&mut self, append: impl FnOnce(&mut Log) -> u64) -> bool {
        let index = append(&mut self.log);
        self.replica.apply_to(&self.log, index);
        self.replica.refusal(index).is_none()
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
fn only_the_policy_disable_lets_clients_switch_a_module_off() {
    let cache = tempfile::tempdir().expect("a directory");
    let shared = machines(cache.path());
    for policy in [Unspecified, Reject, Ignore, Disable] {
        for value in ["admit:panic", "react:write-and-panic", "admit:loop"] {
            let mut scene = Scene::new(&shared, policy);
            let case = format!("{policy:?}, {value}");
            for _ in 0..MODULE_FAILURES {
                assert_eq!(scene.accepts(|log| log.put(KEY, value)), policy == Ignore, "{case}");
            }
            let slot = scene.slot();
            assert_eq!(
                (slot.enabled, slot.failures),
                (policy != Disable, MODULE_FAILURES),
                "{case}"
            );
            assert_eq!(scene.replica.keys().len(), usize::from(policy == Ignore), "{case}");
            let refusable = |log: &mut Log| log.put(KEY, "admit:write-and-reject");
            assert_eq!(scene.accepts(refusable), policy == Disable, "{case}");
            assert!(!scene.accepts(|log| log.call("hostile", "panic", "")), "{case}");
        }
    }
}

#[test]
fn no_policy_keeps_a_lease_alive_or_a_module_active() {
    let cache = tempfile::tempdir().expect("a directory");
    let shared = machines(cache.path());
    for policy in [Reject, Ignore, Disable] {
        let mut scene = Scene::new(&shared, policy);
        let granted = scene.log.grant(1);
        assert!(scene.accepts(|log| log.put_all(&[KEY.to_owned()], "gone:loop", 1)));
        assert!(scene.accepts(|log| log.expire(&[(1, granted)])), "{policy:?}");
        assert_eq!((scene.replica.keys().len(), scene.slot().failures), (0, 1), "{policy:?}");
        assert!(scene.accepts(|log| log.disable_module("hostile")), "{policy:?}");
        assert!(scene.accepts(|log| log.put(KEY, "admit:panic")), "{policy:?}");
    }
}

#[test]
fn an_activation_keeps_the_policy_that_was_chosen() {
    let cache = tempfile::tempdir().expect("a directory");
    let mut scene = Scene::new(&machines(cache.path()), Unspecified);
    assert_eq!(scene.slot().failure_policy(), Reject);
    for (named, expected) in [(Ignore, Ignore), (Unspecified, Ignore), (Reject, Reject)] {
        scene.activate(named);
        assert_eq!(scene.slot().failure_policy(), expected);
    }
}
