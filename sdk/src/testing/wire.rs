//! The messages that the test host exchanges with the engine. The other end is
//! `host/offline/src/module_test/wire.rs`.

use serde::{Deserialize, Serialize};

use super::Host;
use super::run::{Export, Invocation, Ran};
use super::state::Timer;
use crate::context::Caller;
use crate::kv::KeyValue;
use crate::module::Moment;

/// A call, with all the state that it can see.
#[derive(Serialize)]
pub struct Request<'a> {
    export: Export<'a>,
    moment: Moment,
    grants: &'a [Vec<u8>],
    keys: Vec<&'a KeyValue>,
    rows: Vec<(&'a Vec<u8>, &'a Vec<u8>)>,
    leases: Vec<i64>,
    config: &'a [u8],
    caller: &'a Caller,
    wall_time_ms: u64,
    /// For the two budgets, `None` selects the default.
    fuel: Option<u64>,
    memory_bytes: Option<u64>,
}

impl<'a> Request<'a> {
    pub fn new(host: &'a Host, invocation: Invocation<'a>) -> Self {
        let Invocation { export, moment, caller, config } = invocation;
        let state = &*host.state;
        // Any key on a lease decides whether the module may revoke it.
        let keys = state.keys.values().filter(|kv| kv.lease != 0 || state.covers(&kv.key));
        Request {
            export,
            moment,
            grants: &state.grants,
            keys: keys.collect(),
            rows: state.rows.iter().collect(),
            leases: host.leases(),
            config,
            caller,
            wall_time_ms: host.wall_time_ms,
            fuel: host.fuel,
            memory_bytes: host.memory_bytes,
        }
    }
}

#[derive(Deserialize)]
pub struct Response {
    /// The error is the fault that aborted the call.
    pub ended: Result<CallResult, String>,
    pub log: Vec<String>,
    pub fuel: u64,
}

/// Written keys, rows or timers, in key order. A deletion has no value.
type Written<V> = Vec<(Vec<u8>, Option<V>)>;

/// The result and the writes of a call.
#[derive(Deserialize)]
pub struct CallResult {
    /// The error is a rejection's code and message.
    answer: Result<Vec<u8>, (u32, String)>,
    /// A query's cursor.
    next: Vec<u8>,
    warnings: Vec<String>,
    /// Each value comes with its lease ID.
    keys: Written<(Vec<u8>, i64)>,
    rows: Written<Vec<u8>>,
    /// The time at which each is due, its interval and its payload.
    timers: Written<(u64, u64, Vec<u8>)>,
    /// The ID and TTL of each new lease, in order of ID.
    granted: Vec<(i64, u32)>,
    revoked: Vec<i64>,
}

impl CallResult {
    pub fn new(ran: &Ran) -> Self {
        let (reply, effects) = (ran.reply.clone().unwrap_or_default(), &ran.effects);
        let timer = |timer: Timer| (timer.due_ms, timer.every_ms, timer.payload);
        let timers = effects.timers.clone().into_iter();
        CallResult {
            answer: match &ran.reply {
                Ok(_) => Ok(reply.body),
                Err(rejection) => Err((rejection.code as u32, rejection.message.clone())),
            },
            next: reply.next,
            warnings: reply.warnings,
            keys: effects.keys.clone().into_iter().collect(),
            rows: effects.rows.clone().into_iter().collect(),
            timers: timers.map(|(name, change)| (name, change.map(timer))).collect(),
            granted: effects.granted.clone().into_iter().collect(),
            revoked: effects.revoked.iter().copied().collect(),
        }
    }

    /// Describes how the engine's result differs from this one, if it does.
    pub fn difference(&self, remote: &CallResult) -> Option<String> {
        if self.answer != remote.answer {
            let [local, remote] = [self, remote].map(|done| match &done.answer {
                Ok(answer) => format!("{:?}", String::from_utf8_lossy(answer)),
                Err((_, message)) => format!("the rejection {message:?}"),
            });
            return Some(format!("it returned {remote} instead of {local}"));
        }
        // The writes of a rejected call are discarded.
        self.answer.as_ref().ok()?;
        if self.warnings != remote.warnings {
            return Some(format!("it warned {:?} instead of {:?}", remote.warnings, self.warnings));
        }
        if self.next != remote.next {
            return Some("the cursor of the next page differs".to_owned());
        }
        if (&self.granted, &self.revoked) != (&remote.granted, &remote.revoked) {
            return Some("it granted or revoked other leases".to_owned());
        }
        first_difference("key", &self.keys, &remote.keys)
            .or_else(|| first_difference("row", &self.rows, &remote.rows))
            .or_else(|| first_difference("timer", &self.timers, &remote.timers))
    }
}

fn first_difference<V: PartialEq>(
    what: &str,
    local: &Written<V>,
    remote: &Written<V>,
) -> Option<String> {
    let same = local.iter().zip(remote).take_while(|(local, remote)| local == remote).count();
    let key = local.get(same).into_iter().chain(remote.get(same)).map(|(key, _)| key).min()?;
    Some(format!("the write to {what} {:?} differs", String::from_utf8_lossy(key)))
}
