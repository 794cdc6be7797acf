//! Randomised test of modules. An operator uploads, activates, disables and removes them, clients
//! call them and write under their prefixes, one module fails on demand, and the machine is
//! switched meanwhile. Members crash at any step, lag, and install snapshots.
//!
//! The module that fails is written for version 1 of the interface, and runs in every environment.
//! The others are written for version 2, and join it in the environments that have that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use instar_config::Environment;
use instar_runtime::{BUILT_IN, ComponentRegistry};
use prost::Message;
use proto::instar::kv::LeaseExpiryProgress;
use proto::instar::v1::FailurePolicy;
use rand::RngExt;

use super::fake_cluster::{MEMBERS, Members, registries, run_seeds};
use super::fake_log::{Log, digest_of};
use super::{Replica, expect_equal, machines, twin};
use crate::host_table::MachineDigest;
use crate::limits::{MODULE_EVENTS, MODULE_FAILURES, MODULE_FUEL};
use crate::module::commands::module_slots;

const RUNS: u64 = 15;
const STEPS: usize = 120;
/// The number of chunks per upload.
const CHUNKS: usize = 2;

/// The tenant's key quota, and the number of key names that clients choose from.
const QUOTA: i64 = 3;
const NAMES: u32 = 7;

/// Indices into `MODULES`.
const LIMITER: usize = 0;
const QUOTAS: usize = 1;
const HOSTILE: usize = 2;
const MODULES: [(&str, &str, &[u8]); 3] = [
    ("rate-limit", "/limits/", ::modules::RATE_LIMIT),
    ("prefix-quota", "/tenants/", ::modules::PREFIX_QUOTA),
    ("hostile", "/hostile/", ::modules::HOSTILE),
];

/// One entry of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Chunk(usize, usize),
    Ready(usize, u64),
    Activate(usize),
    Disable(usize),
    Remove(usize),
    /// A removal step from the leader, possibly a late one.
    ContinueRemoval(usize),
    /// A call that writes a key.
    Configure(u32),
    /// A put that counts against the quota.
    PutForTenant(u32),
    /// A call or a put that the hostile module sees, and whether the module fails on it.
    Call(bool),
    Put(bool),
    /// Activates the other machine.
    Switch,
}

/// The steps at which members crash: one kind per run.
const CRASH_POINTS: [fn(Step) -> bool; 7] = [
    |step| matches!(step, Step::Chunk(..) | Step::Ready(..)),
    |step| matches!(step, Step::Activate(_)),
    |step| matches!(step, Step::Disable(_)),
    |step| matches!(step, Step::Remove(_) | Step::ContinueRemoval(_)),
    |step| matches!(step, Step::Configure(_) | Step::PutForTenant(_)),
    |step| matches!(step, Step::Call(_) | Step::Put(_)),
    |step| matches!(step, Step::Switch),
];

/// The expected state of one module.
#[derive(Default)]
struct Slot {
    chunks: usize,
    ready: BTreeSet<u64>,
    is_known: bool,
    enabled: bool,
    failures: u32,
    removing: bool,
}

/// The expected state after the log so far.
struct Model {
    slots: [Slot; 3],
    machines: [MachineDigest; 2],
    active: usize,
    /// The keys that the quota module has counted.
    counted: i64,
    keys: BTreeMap<Bytes, Bytes>,
    /// Whether each entry succeeds, by index.
    responses: BTreeMap<u64, bool>,
}

impl Slot {
    /// Records one run of the module.
    fn ran(&mut self, failed: bool) {
        self.failures = if failed { self.failures + 1 } else { 0 };
        self.enabled &= self.failures < MODULE_FAILURES;
    }

    fn can_be_activated(&self) -> bool {
        self.chunks == CHUNKS && self.ready.len() as u64 == MEMBERS && !self.removing
    }
}

impl Model {
    fn put(&mut self, key: &str, value: &str) {
        self.keys.insert(key.to_owned().into(), value.to_owned().into());
    }

    /// Models a put that the quota module checks.
    fn put_for_tenant(&mut self, key: &str, value: &str) -> bool {
        let is_new = !self.keys.contains_key(key.as_bytes());
        let counts = self.slots[QUOTAS].enabled && is_new;
        let accepted = !counts || self.counted < QUOTA;
        if accepted {
            self.counted += i64::from(counts);
            self.put(key, value);
        }
        accepted
    }

    fn disable(&mut self, which: usize) -> bool {
        self.slots[which].enabled = false;
        self.slots[which].is_known
    }

    fn remove(&mut self, which: usize) -> bool {
        let slot = &mut self.slots[which];
        let accepted = !slot.enabled && (slot.is_known || !slot.ready.is_empty());
        if accepted {
            (slot.is_known, slot.removing) = (true, true);
            self.remove_step(which);
        }
        accepted
    }

    /// Removes the component if any member has reported it, and otherwise all rows and the slot.
    fn remove_step(&mut self, which: usize) -> bool {
        let slot = &mut self.slots[which];
        let accepted = slot.removing;
        if accepted && !slot.ready.is_empty() {
            (slot.chunks, slot.ready) = (0, BTreeSet::new());
        } else if accepted {
            *slot = Slot { chunks: slot.chunks, ..Slot::default() };
            if which == QUOTAS {
                self.counted = 0;
            }
        }
        accepted
    }

    /// Models a request that the hostile module sees. Returns whether it is accepted.
    fn provoke(&mut self, fails: bool) -> bool {
        let slot = &mut self.slots[HOSTILE];
        let enabled = slot.enabled;
        if enabled {
            slot.ran(fails);
        }
        !(enabled && fails)
    }
}

struct Run {
    members: Members,
    model: Model,
    crashes_at: fn(Step) -> bool,
    environment: Environment,
}

impl Run {
    /// Starts with both machines uploaded and ready.
    fn new(seed: u64, machines: &[Arc<ComponentRegistry>; 3]) -> Self {
        let mut members = Members::new(seed, machines);
        let environment = match seed % 4 {
            0 => Environment::V3,
            1 => Environment::V6,
            _ => Environment::NEWEST,
        };
        members.log.settle(None, environment);
        let both = [BUILT_IN.to_vec(), twin()];
        for component in &both {
            members.log.put_component(component);
            members.log.ready_on_all(digest_of(component));
        }
        let mut model = Model {
            slots: Default::default(),
            machines: both.each_ref().map(|component| digest_of(component)),
            active: 0,
            counted: 0,
            keys: BTreeMap::new(),
            responses: BTreeMap::new(),
        };
        members.log.put("/tenants/a/.quota", &QUOTA.to_string());
        model.put("/tenants/a/.quota", &QUOTA.to_string());
        Self {
            members,
            model,
            crashes_at: CRASH_POINTS[(seed % CRASH_POINTS.len() as u64) as usize],
            environment,
        }
    }

    fn step(&mut self) -> Step {
        let random = &mut self.members.random;
        let which = if self.environment >= Environment::V6 {
            random.random_range(0..MODULES.len())
        } else {
            HOSTILE
        };
        let slot = &self.model.slots[which];
        // The operator's next correct step. The first cases below are mistakes.
        let next = match (slot.chunks, slot.ready.len() as u64) {
            _ if slot.removing => Step::ContinueRemoval(which),
            (chunks @ 0..CHUNKS, _) => Step::Chunk(which, chunks),
            (_, ready @ 0..MEMBERS) => Step::Ready(which, ready + 1),
            _ => Step::Activate(which),
        };
        match random.random_range(0..22) {
            0 => Step::Chunk(which, random.random_range(0..CHUNKS)),
            1 => Step::Ready(which, random.random_range(1..=MEMBERS)),
            2 => Step::Activate(which),
            3 => Step::Disable(which),
            4 => Step::Switch,
            5..13 if !slot.enabled => next,
            5..11 => Step::PutForTenant(random.random_range(0..NAMES)),
            11..14 => Step::Configure(random.random_range(0..NAMES)),
            14..17 => Step::Put(random.random_bool(0.8)),
            17..20 => Step::Call(random.random_bool(0.8)),
            20 => Step::Remove(which),
            _ => Step::ContinueRemoval(which),
        }
    }

    /// Appends a step to the log and applies it to the model.
    fn append(&mut self, step: Step) -> u64 {
        let (log, model) = (&mut self.members.log, &mut self.model);
        let value = log.last_index().to_string();
        let (index, accepted) = match step {
            Step::Chunk(which, number) => {
                let chunks = &mut model.slots[which].chunks;
                let accepted = number <= *chunks;
                *chunks += usize::from(number == *chunks);
                (log.put_module_chunk(MODULES[which].2, number, CHUNKS), accepted)
            }
            Step::Ready(which, member) => {
                let (name, _, component) = MODULES[which];
                let slot = &mut model.slots[which];
                let accepted = slot.chunks == CHUNKS;
                if accepted {
                    slot.ready.insert(member);
                }
                (log.module_ready(name, digest_of(component), member), accepted)
            }
            Step::Activate(which) => {
                let (name, prefix, component) = MODULES[which];
                let slot = &mut model.slots[which];
                let accepted = slot.can_be_activated();
                if accepted {
                    (slot.is_known, slot.enabled, slot.failures) = (true, true, 0);
                }
                let digest = digest_of(component);
                (log.activate_with(name, digest, prefix, FailurePolicy::Disable), accepted)
            }
            Step::Disable(which) => (log.disable_module(MODULES[which].0), model.disable(which)),
            Step::Remove(which) => (log.remove_module(MODULES[which].0), model.remove(which)),
            Step::ContinueRemoval(which) => {
                (log.remove_module_step(MODULES[which].0), model.remove_step(which))
            }
            Step::Configure(name) => {
                let argument = format!(r#"{{"key":"{name}","capacity":{value},"per_second":1}}"#);
                let accepted = model.slots[LIMITER].enabled;
                if accepted {
                    let configured = format!(r#"{{"capacity":{value},"per_second":1}}"#);
                    model.put(&format!("/limits/{name}"), &configured);
                }
                (log.call("rate-limit", "configure", &argument), accepted)
            }
            Step::PutForTenant(name) => {
                let key = format!("/tenants/a/{name}");
                (log.put(&key, &value), model.put_for_tenant(&key, &value))
            }
            Step::Call(fails) => {
                let accepted = model.slots[HOSTILE].enabled && model.provoke(fails);
                (log.call("hostile", if fails { "panic" } else { "echo" }, &value), accepted)
            }
            Step::Put(fails) => {
                let value = if fails { "admit:panic".to_owned() } else { value };
                let accepted = model.provoke(fails);
                if accepted {
                    model.put("/hostile/key", &value);
                }
                (log.put("/hostile/key", &value), accepted)
            }
            Step::Switch => {
                let (from, to) = (model.active, 1 - model.active);
                model.active = to;
                (log.activate(model.machines[to], model.machines[from]), true)
            }
        };
        model.responses.insert(index, accepted);
        index
    }

    fn run(mut self) -> (u64, u64) {
        for _ in 0..STEPS {
            let step = self.step();
            let index = self.append(step);
            if (self.crashes_at)(step) && self.members.random.random_bool(0.2) {
                self.members.kill_at(index);
            }
            self.members.disturb();
        }
        self.members.catch_up();
        for replica in &self.members.replicas {
            self.check(replica);
        }
        expect_equal(&self.members.replicas);
        (self.members.kills, self.members.snapshots)
    }

    /// Checks a replica against the model.
    fn check(&self, replica: &Replica) {
        let active = self.model.machines[self.model.active];
        replica.expect(active, &self.model.keys, &self.model.responses);
        let slots = module_slots(&*replica.view()).expect("slots");
        for (slot, (name, _, _)) in self.model.slots.iter().zip(MODULES) {
            let stored = slots.iter().find(|it| it.name == name);
            let stored = stored.map(|it| (it.enabled, it.failures, it.removing));
            let expected = (slot.enabled, slot.failures, slot.removing);
            assert_eq!(stored, slot.is_known.then_some(expected), "{name}");
        }
    }
}

#[test]
fn modules_survive_crashes_at_every_step() {
    let machines = registries();
    run_seeds(RUNS, |seed| Run::new(seed, &machines).run());
}

/// A member that joins late never sees the entries that uploaded the modules.
#[test]
fn new_member_gets_modules_from_a_snapshot() {
    let [mut first, mut new_member] = [1, 2].map(|id| Replica::new(id, machines()));
    let mut log = Log::new();
    log.settle(None, Environment::NEWEST);
    for (name, prefix, component) in MODULES {
        let digest = log.put_module(component, name);
        log.activate_module(name, digest, prefix);
    }
    log.put("/tenants/a/.quota", "1");
    log.put("/tenants/a/one", "x");
    log.call("rate-limit", "configure", r#"{"key":"api","capacity":2,"per_second":1}"#);
    first.apply_to(&log, log.last_index());
    new_member.install(&first);
    assert_eq!(module_slots(&*new_member.view()).expect("slots").len(), MODULES.len());
    let rejected = log.put("/tenants/a/two", "x");
    let taken = log.call("rate-limit", "take", r#"{"key":"api","n":2}"#);
    let failed = log.call("hostile", "panic", "");
    let mut both = [first, new_member];
    for replica in &mut both {
        replica.apply_to(&log, log.last_index());
        let responses = replica.responses.0.lock();
        let body = responses[&taken].response.as_ref().expect("a response");
        assert_eq!(**body, *br#"{"allowed":true,"left":0,"retry_after_ms":0}"#);
        for index in [rejected, failed] {
            assert!(responses[&index].response.is_err(), "{index}: {:?}", responses[&index]);
        }
    }
    expect_equal(&both);
}

/// Grants a lease and attaches `count` indexed user keys to it. Returns the argument for `expire`.
fn lease_users(log: &mut Log, id: i64, count: usize) -> (i64, u64) {
    let granted_index = log.grant(id);
    let users: Vec<String> = (0..count).map(|user| format!("/users/{id}-{user}")).collect();
    for some in users.chunks(MODULE_EVENTS / 2) {
        log.put_all(some, r#"{"email":"a@b"}"#, id);
    }
    (id, granted_index)
}

/// The number of leases that an expiry entry revoked.
fn ended(replica: &Replica, index: u64) -> u32 {
    let responses = replica.responses.0.lock();
    let body = responses[&index].response.clone().expect("an expiry cannot be rejected");
    LeaseExpiryProgress::decode(body).expect("a response").handled
}

/// Regression test: one expiry gave modules up to 10,000 events, and blocked applying for 200 ms.
/// Large expiries are now split, and a single lease that exceeds the limit comes in pages.
#[test]
fn large_expiry_is_split_to_fit_the_event_limit() {
    let shared = machines();
    let mut replica = Replica::new(1, shared.clone());
    let mut log = Log::new();
    log.settle(None, Environment::NEWEST);
    let digest = log.put_module(::modules::SECONDARY_INDEX, "secondary-index");
    log.activate_module("secondary-index", digest, "/users");
    let counts = [(1, 400), (2, 400), (3, 400), (4, MODULE_EVENTS + 1)];
    let leases = counts.map(|(id, count)| lease_users(&mut log, id, count));
    // Like the leader, propose the remaining leases again.
    let parts = [&leases[..3], &leases[2..3], &leases[3..]].map(|over| {
        let index = log.expire(over);
        replica.apply_to(&log, index);
        ended(&replica, index)
    });
    assert_eq!(parts, [2, 1, 1]);
    assert!(replica.keys().is_empty(), "the index does not follow, or a lease has keys left");
    let mut other = Replica::new(2, shared);
    other.apply_to(&log, log.last_index());
    expect_equal(&[replica, other]);
}

/// Regression test: a module that failed on an expiry, but succeeded on other entries in between,
/// kept all leases of that expiry alive. So did a module whose writes the machine rejected.
#[test]
fn modules_cannot_block_lease_expiry() {
    let mut replica = Replica::new(1, machines());
    let mut log = Log::new();
    log.settle(None, Environment::NEWEST);
    for (name, prefix, component) in [
        ("hostile", "/hostile/", ::modules::HOSTILE),
        ("secondary-index", "/users", ::modules::SECONDARY_INDEX),
    ] {
        let digest = log.put_module(component, name);
        log.activate_module(name, digest, prefix);
    }
    for (how, failures) in [("panic", 1), ("same-key", 1), ("loop", 1), ("lease", 0)] {
        let lease = lease_users(&mut log, 1, 1);
        log.put_all(&["/hostile/key".to_owned()], &format!("gone:{how}"), lease.0);
        let index = log.expire(&[lease]);
        replica.apply_to(&log, index);
        assert_eq!(ended(&replica, index), 1, "{how}");
        assert!(replica.keys().is_empty(), "{how}: the index does not follow");
        let slots = module_slots(&*replica.view()).expect("slots");
        let hostile = slots.iter().find(|slot| slot.name == "hostile").expect("it is there");
        assert_eq!(hostile.failures, failures, "{how}");
    }
}

/// Applying is blocked on all members while modules run. A test on a busy host cannot measure that
/// time, but `MODULE_FUEL` bounds it, and all modules of version 1 share it: five modules do not
/// block five times as long.
#[test]
fn modules_share_the_fuel_of_one_entry() {
    let mut replica = Replica::new(1, machines());
    let mut log = Log::new();
    for number in 0..5 {
        let (name, component) = ::modules::bystander(number);
        let digest = log.put_module(&component, &name);
        log.activate_module(&name, digest, "/seen/");
    }
    replica.apply_to(&log, log.last_index());
    let all_used = |replica: &Replica| -> u64 {
        replica.machines.telemetry().usage().iter().map(|(_, _, work)| work.fuel).sum()
    };
    for (value, reason) in [
        ("react:prepare-rows", "several modules, which compute longer"),
        ("react:loop", "limit on computing"),
        ("admit:loop", "limit on computing"),
    ] {
        let before = all_used(&replica);
        let index = log.put("/seen/key", value);
        replica.apply_to(&log, index);
        let used = all_used(&replica) - before;
        assert!((MODULE_FUEL / 2..=MODULE_FUEL).contains(&used), "{value}: {used} units");
        let rejection = replica.rejection(index).expect("a limit is exceeded");
        assert!(rejection.contains(reason), "{value}: {rejection}");
    }
}
