//! Runs one export of a module natively, and checks that a cluster would get the same result.

use std::any::type_name;
use std::cell::RefCell;
use std::collections::BTreeMap;

use serde::Serialize;

use super::imports::{self, Hook, Running};
use super::state::Effects;
use super::{Host, engine};
use crate::config::{self, Values};
use crate::context::Caller;
use crate::error::{Code, Rejection};
use crate::module::{Event, Module, Moment, Operation};
use crate::reserved;
use crate::warnings;

/// The real host's default fuel for an entry, for a page of a query, and for `init`.
const FUEL: u64 = 2_000_000_000;
const QUERY_FUEL: u64 = 10_000_000_000;
const INIT_FUEL: u64 = 20_000_000_000;
/// The real host drops further warnings, and cuts longer ones.
const MAX_WARNINGS: usize = 16;
const MAX_WARNING_BYTES: usize = 4 << 10;

thread_local! {
    /// What `init` has stored, by the module's type and its configuration. The values need not be
    /// `Send`, so a `Host` cannot hold them.
    static INITIALISED: RefCell<BTreeMap<(&'static str, Vec<u8>), Values>> =
        const { RefCell::new(BTreeMap::new()) };
}

/// A module export and its arguments.
#[derive(Clone, Copy, Serialize)]
pub enum Export<'a> {
    Init,
    /// The procedure and its argument.
    Call(&'a str, &'a [u8]),
    /// The procedure, its argument and the cursor.
    Query(&'a str, &'a [u8], &'a [u8]),
    Admit(&'a [Operation]),
    React(&'a [Event]),
    /// The timer's name and payload.
    Timer(&'a [u8], &'a [u8]),
}

/// What an export returns unless it rejects. Each fills only its own fields.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Reply {
    pub body: Vec<u8>,
    pub next: Vec<u8>,
    pub warnings: Vec<String>,
}

/// The result of a native run.
pub struct Ran {
    pub reply: Result<Reply, Rejection>,
    pub effects: Effects,
    pub log: Vec<String>,
    /// Whether it read a value that is different on the engine, so that the results may differ.
    pub is_engine_specific: bool,
}

/// What a run sees, apart from the host's state.
#[derive(Clone, Copy)]
pub struct Invocation<'a> {
    pub export: Export<'a>,
    pub moment: Moment,
    pub caller: &'a Caller,
    pub config: &'a [u8],
}

impl Host {
    /// Runs an export twice on the same state, and again on the real engine if one is available. On
    /// a cluster every call starts from the same memory, so a module whose second run differs must
    /// fail its tests.
    pub(super) fn run<M: Module>(
        &mut self,
        export: Export<'_>,
        moment: Moment,
        caller: &Caller,
    ) -> Ran {
        let config = &self.configs.get(M::NAME).cloned().unwrap_or_default();
        let values = self.initialised::<M>(config).unwrap_or_else(|error| {
            panic!("`init` failed: {error}. To set a configuration, call `Host::configure` first")
        });
        let invocation = Invocation { export, moment, caller, config };
        let [mut ran, again] = [values.clone(), values].map(|values| {
            config::replace(values);
            self.run_once::<M>(invocation)
        });
        assert!(
            ran.reply == again.reply && ran.effects == again.effects,
            "two runs of the same call differ: a module must not keep state in memory between \
             calls, and must take time and randomness from `instar_sdk::context`"
        );
        engine::compare(M::NAME, self, invocation, &ran);
        self.log.append(&mut ran.log);
        ran
    }

    /// Runs `init` natively and on the engine, and keeps what it stores for later calls.
    pub(super) fn check_config<M: Module>(&mut self, config: &[u8]) -> Result<(), String> {
        let (moment, caller) = (self.moment(), &Caller::Anonymous);
        let invocation = Invocation { export: Export::Init, moment, caller, config };
        config::replace(Values::new());
        let mut ran = self.run_once::<M>(invocation);
        engine::compare(M::NAME, self, invocation, &ran);
        self.log.append(&mut ran.log);
        ran.reply.map_err(|rejection| rejection.message)?;
        let (key, values) = ((type_name::<M>(), config.to_vec()), config::replace(Values::new()));
        INITIALISED.with_borrow_mut(|all| all.insert(key, values));
        Ok(())
    }

    fn initialised<M: Module>(&mut self, config: &[u8]) -> Result<Values, String> {
        let key = (type_name::<M>(), config.to_vec());
        if !INITIALISED.with_borrow(|all| all.contains_key(&key)) {
            self.check_config::<M>(config)?;
        }
        Ok(INITIALISED.with_borrow(|all| all[&key].clone()))
    }

    fn run_once<M: Module>(&self, invocation: Invocation<'_>) -> Ran {
        let (hook, fuel) = match invocation.export {
            Export::Init => (Hook::Init, INIT_FUEL),
            Export::Call(..) | Export::Timer(..) => (Hook::Call, self.fuel.unwrap_or(FUEL)),
            Export::Query(..) => (Hook::ReadOnly, self.fuel.unwrap_or(QUERY_FUEL)),
            Export::Admit(_) => (Hook::ReadOnly, self.fuel.unwrap_or(FUEL)),
            Export::React(_) => (Hook::React, self.fuel.unwrap_or(FUEL)),
        };
        let running = Running {
            state: self.state.clone(),
            hook,
            moment: invocation.moment,
            caller: invocation.caller.clone(),
            wall_time_ms: self.wall_time_ms,
            fuel,
            effects: Effects::default(),
            written_bytes: 0,
            random_words: 0,
            log: Vec::new(),
            is_engine_specific: false,
        };
        let (reply, running) = imports::during(running, || invoke::<M>(invocation));
        let Running { effects, log, is_engine_specific, .. } = running;
        Ran { reply, effects, log, is_engine_specific }
    }
}

fn invoke<M: Module>(invocation: Invocation<'_>) -> Result<Reply, Rejection> {
    let (mut reply, moment) = (Reply::default(), invocation.moment);
    match invocation.export {
        Export::Init => M::init(invocation.config)
            .map_err(|error| Rejection::new(Code::InvalidArgument, error.to_string()))?,
        Export::Call(procedure, argument) => reply.body = M::call(procedure, argument, moment)?,
        Export::Query(procedure, argument, cursor) => {
            let page = reserved::query::<M>(procedure, argument, cursor, moment)?;
            (reply.body, reply.next) = (page.body, page.next);
        }
        Export::Admit(operations) => {
            reply.warnings = warnings::collect(|| M::admit(operations, moment))?;
            reply.warnings.truncate(MAX_WARNINGS);
            for warning in &mut reply.warnings {
                let kept = &warning.as_bytes()[..warning.len().min(MAX_WARNING_BYTES)];
                *warning = String::from_utf8_lossy(kept).into_owned();
            }
        }
        Export::React(events) => M::react(events, moment),
        Export::Timer(name, payload) => reserved::on_timer::<M>(name, payload, moment)?,
    }
    Ok(reply)
}
