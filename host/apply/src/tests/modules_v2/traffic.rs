//! Generates random requests, calls and timers for the probe module.
//!
//! Scripts report what they saw in keys under `/p/out` and in the row `out`. They never read those,
//! so that reports do not grow.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::fixture::{Fixture, PROBE, user};
use crate::tests::fake_log::Log;

/// The name of a second copy of the probe, and its grant.
pub const SECOND: (&str, &str) = ("second", "/p/b/");
/// `provoke` makes the faulty machine trap.
const KEYS: [&str; 9] =
    ["/p/a", "/p/b/1", "/p/b/2", "/p/c", "/p/d", "/p/e", "/p/f", "/p/g/provoke", "/other"];
const BOUNDS: [&str; 5] = ["/p/", "/p/b/", "/p/b0", "/p/e", "/p/o"];
const NAMES: [&str; 3] = ["a", "b", "c"];
/// Clients grant the leases from 1 to this ID.
const CLIENT_LEASES: i64 = 3;

pub struct Traffic {
    pub random: StdRng,
    /// Whether to avoid what depends on the module's language: fuel, memory, and the random bytes
    /// and times that its runtime asks for.
    is_portable: bool,
    time_ms: u64,
    /// The ID of each lease that was granted, and the index of its entry.
    leases: Vec<(i64, u64)>,
}

impl Traffic {
    pub fn new(seed: u64, is_portable: bool) -> Self {
        Self { random: StdRng::seed_from_u64(seed), is_portable, time_ms: 0, leases: vec![(1, 0)] }
    }

    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        *items.choose(&mut self.random).expect("some items")
    }

    /// One of the last few leases, which probably still exists.
    fn lease(&mut self) -> (i64, u64) {
        let recent = &self.leases[self.leases.len().saturating_sub(3)..];
        *recent.choose(&mut self.random).expect("a lease")
    }

    /// A configuration whose hooks use the imports.
    pub fn config(&mut self) -> Value {
        let init = if self.is_portable {
            json!([{"op": "log", "message": "init"}])
        } else {
            json!([{"op": "random", "length": 8}, {"op": "fuel_left"}])
        };
        let (admit, react) = ([self.read(), self.read()], [self.read(), self.read()]);
        json!({"init": init, "admit": admit, "react": react, "record": "out"})
    }

    fn read(&mut self) -> Value {
        let (key, name) = (self.pick(&KEYS), self.pick(&NAMES));
        let (start, end, limit) = (self.pick(&BOUNDS), self.pick(&BOUNDS), self.pick(&[1, 2, 9]));
        match self.random.random_range(0..if self.is_portable { 11 } else { 13 }) {
            0 | 1 => json!({"op": "get", "key": key}),
            2 => json!({"op": "range", "start": "/p/", "end": end, "limit": limit}),
            3 => json!({"op": "range", "start": start, "end": "/p/o", "keys_only": true}),
            4 => json!({"op": "row_get", "key": name}),
            5 => json!({"op": "row_scan", "end": "o", "limit": limit}),
            6 => json!({"op": "caller"}),
            7 => json!({"op": "wall_time"}),
            8 => json!({"op": self.pick(&["moment", "input", "init_results"])}),
            9 => json!({"op": "count"}),
            10 => json!({"op": self.pick(&["log", "warn"]), "message": "text"}),
            11 => json!({"op": "random", "length": 9}),
            _ => json!({"op": "fuel_left"}),
        }
    }

    fn write(&mut self, depth: u32) -> Value {
        let (key, name, lease) = (self.pick(&KEYS), self.pick(&NAMES), self.lease().0);
        let (start, limit) = (self.pick(&BOUNDS), self.pick(&[1, 2, 9]));
        let value = self.value(depth);
        match self.random.random_range(0..if self.is_portable { 12 } else { 13 }) {
            0 | 1 => json!({"op": "put", "key": key, "value": value}),
            2 => json!({"op": "put", "key": key, "value": value, "lease": lease}),
            3 => json!({"op": "add", "key": "/p/n"}),
            4 => json!({"op": "delete", "key": key}),
            5 => json!({"op": "delete_range", "start": start, "end": "/p/o", "limit": limit}),
            6 => json!({"op": "row_put", "key": name, "value": value}),
            7 => {
                if self.random.random_bool(0.5) {
                    json!({"op": "row_delete", "key": name})
                } else {
                    json!({"op": "row_delete_range", "end": "o", "limit": limit})
                }
            }
            8 => json!({"op": "revoke", "lease": lease}),
            9 => json!({"op": "timer_cancel", "name": name}),
            10 | 11 => json!({
                "op": "timer_set", "name": name, "after_ms": self.pick(&[0, 20, 100]),
                "every_ms": self.pick(&[0, 0, 30]), "payload": self.nested(depth),
            }),
            _ => json!({"op": "repeat", "times": 1, "steps": self.leased_put()}),
        }
    }

    fn leased_put(&mut self) -> Value {
        let put = json!({"op": "put", "key": self.pick(&KEYS), "value": "1", "lease": "granted"});
        json!([{"op": "grant", "ttl": 60}, put])
    }

    /// A script that may fail, or else ends with a report.
    fn script(&mut self, depth: u32) -> Value {
        let mut steps = Vec::new();
        for _ in 0..self.random.random_range(1..6) {
            steps.push(if self.random.random_bool(0.5) { self.read() } else { self.write(depth) });
        }
        steps.push(match self.random.random_range(0..40) {
            0 | 1 => json!({"op": "trap"}),
            2 | 3 => json!({"op": "reject", "message": "no"}),
            4 if !self.is_portable => json!({"op": "spin"}),
            5 if !self.is_portable => json!({"op": "grow", "mib": self.pick(&[1, 17, 65])}),
            6..20 => json!({"op": "put", "key": format!("/p/out{depth}")}),
            _ => json!({"op": "row_put", "key": "out"}),
        });
        json!(steps)
    }

    fn nested(&mut self, depth: u32) -> Value {
        if depth == 0 { json!([{"op": "add", "key": "/p/n"}]) } else { self.script(depth - 1) }
    }

    /// A value, which may make a hook of the probe or of the hostile module act.
    fn value(&mut self, depth: u32) -> String {
        match self.random.random_range(0..12) {
            0..4 if depth > 0 => {
                let hook = self.pick(&["admit", "react", "react", "deleted"]);
                format!("steps:{}", json!({ hook: self.nested(depth) }))
            }
            4 => self.pick(&["admit:panic", "react:panic", "react:forget-row"]).to_owned(),
            number => number.to_string(),
        }
    }

    /// Advances the leader's clocks. A new leader's may be behind.
    fn stamp(&mut self, log: &mut Log) {
        self.time_ms += self.random.random_range(0..20);
        let lag_ms = if self.is_portable { 0 } else { self.pick(&[0, 0, 0, 50]) };
        let time_ms = self.time_ms.saturating_sub(lag_ms);
        (log.time_ms, log.wall_time_ms) = (Some(time_ms), 1_700_000_000_000 + time_ms);
    }

    /// Appends one entry, and applies it to the fixture's replica.
    pub fn append(&mut self, fixture: &mut Fixture) {
        self.stamp(&mut fixture.log);
        let operator = fixture.log.identity.clone();
        if operator.is_some() {
            fixture.log.identity = user(self.pick(&["root", "root", "app", "app", "app", "guest"]));
        }
        let id = self.random.random_range(1..=CLIENT_LEASES);
        let granted = match self.random.random_range(0..20) {
            0 => fixture.apply(|log| log.grant(id)).ok().map(|_| id),
            1 if !self.is_portable => {
                fixture.try_run(self.leased_put()).ok().and_then(|results| results[0].as_i64())
            }
            _ => {
                let index = self.request(&mut fixture.log);
                fixture.replica.apply_to(&fixture.log, index);
                None
            }
        };
        self.leases.extend(granted.map(|id| (id, fixture.log.last_index())));
        fixture.log.identity = operator;
    }

    fn request(&mut self, log: &mut Log) -> u64 {
        let (key, value, lease) = (self.pick(&KEYS), self.value(2), self.lease());
        let module = self.pick(&[PROBE, PROBE, PROBE, PROBE, SECOND.0]);
        match self.random.random_range(0..24) {
            0..8 => log.call(module, "run", &self.script(1).to_string()),
            8..13 => log.put(key, &value),
            13..15 => log.put_all(&[key.to_owned(), "/p/h".to_owned()], &value, lease.0),
            15 => log.put("/other", &value),
            16 => log.delete(key, self.pick(&["", "/p/o"])),
            17 => log.revoke(lease.0),
            18 => log.expire(&[lease, self.lease()]),
            _ => log.fire_timer(module),
        }
    }
}
