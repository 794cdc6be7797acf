//! The logs for rules of state machines. Each comment says what happens under the earlier value.

use instar_config::Environment::V8;
use proto::etcdserverpb::RangeRequest;
use proto::etcdserverpb::request_op::Request as Op;

use super::guests::{Guests, Machine};
use super::steps::{HOSTILE, commit, fill, put, settle};
use crate::tests::fake_log::{Log, digest_of};

/// A module of version 1 pays the machine's fuel for a read, and can afford all its calls of `length`.
pub fn fuel_per_length_call(log: &mut Log, guests: &Guests) {
    let digest = log.put_module(&guests.hostile(), HOSTILE);
    log.activate_module(HOSTILE, digest, "/foreign");
    log.call(HOSTILE, "foreign-read", "");
}

/// The delete runs out of fuel.
pub fn removals_raise_limits(log: &mut Log, _: &Guests) {
    fill(log, 2_500);
    log.delete("/p/", "/p0");
}

/// It is a fault to name a derived row by a key that is too long for a durable one.
pub fn derived_key_bytes(log: &mut Log, _: &Guests) {
    log.command(b"k".to_vec());
}

/// The outcome is not compact, so the response has all the keys instead of a deferred read.
pub fn prefix_events(log: &mut Log, _: &Guests) {
    fill(log, 1_001);
    let range = RangeRequest { key: "/p/".into(), range_end: "/p0".into(), ..Default::default() };
    commit(log, [Op::RequestPut(put("key", "value")), Op::RequestRange(range)]);
}

/// The state records the architecture that the leader names.
pub fn pins_architecture(log: &mut Log, _: &Guests) {
    settle(log, V8.name(), V8, "x86_64");
}

/// The state has no record of a rollback.
pub fn guards_probation(log: &mut Log, guests: &Guests) {
    let [old, new] = [Machine::Kv, Machine::KvWithTenants].map(|machine| {
        let component = guests.machine(machine);
        log.put_component(&component);
        digest_of(&component)
    });
    log.ready_as(new, &guests.description(Machine::KvWithTenants));
    log.activate(new, old);
    log.put("key", "value");
    log.roll_back(new);
}

/// The request for a checksum is a scan of an empty range.
pub fn has_checksums(log: &mut Log, _: &Guests) {
    log.command(b"c".to_vec());
}
