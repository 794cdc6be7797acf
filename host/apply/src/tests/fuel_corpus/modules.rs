//! Runs compiled modules on the logs in `modules.txt`, with the state machine of their release.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use instar_runtime::{Access, BuiltInCode, CallError, ComponentRegistry, Hook, Moment, Runtime};
use instar_storage::host_table::HOST_TABLE;
use proto::instar::log::host_command::Kind;
use proto::instar::log::{ActivateModule, ModuleSlot};
use proto::instar::v1::ModuleSettings;

use super::{Guests, RELEASED, Released, corpus, hash, read, short, status};
use crate::module::settings::Settings;
use crate::tests::Replica;
use crate::tests::fake_log::Log;
use crate::{MachineReader, Origin, ReadMode, SharedQuerier, module_slots, row_prefix};

const WALL_TIME_MS: u64 = 1_700_000_000_000;

/// A replica with one module.
struct Session {
    released: Released,
    replica: Replica,
    log: Log,
    name: String,
    /// The index of each lease's grant.
    grants: BTreeMap<i64, u64>,
}

/// Splits off the first word.
fn word(text: &str) -> (&str, &str) {
    text.split_once(' ').unwrap_or((text, ""))
}

fn number<T: std::str::FromStr>(text: &str) -> T {
    text.parse().unwrap_or_else(|_| panic!("{text:?} is not a number"))
}

impl Session {
    /// Activates a module. Returns `None` if the environment cannot run it.
    fn start(
        released: Released,
        registry: &Arc<ComponentRegistry>,
        component: &[u8],
        prefix: &str,
        config: &str,
    ) -> Option<Self> {
        let mut replica = Replica::new(1, registry.clone());
        let module = registry.compile_module(component).expect("a module");
        if module.description().interface == 2 && !released.runs_version_2_modules {
            return None;
        }
        let name = module.description().name.clone();
        let mut log = Log::new();
        log.time_ms = Some(0);
        log.wall_time_ms = WALL_TIME_MS;
        log.settle(None, released.environment);
        let digest = log.put_module(component, &name);
        let config = Some(Bytes::from(config.to_owned()));
        let settings = ModuleSettings { config, ..ModuleSettings::default() };
        let activated = log.host_command(Some(Kind::ActivateModule(ActivateModule {
            name: name.clone(),
            digest: Bytes::copy_from_slice(&digest),
            prefixes: vec![prefix.to_owned().into()],
            settings: released.runs_version_2_modules.then_some(settings),
            ..ActivateModule::default()
        })));
        replica.apply_to(&log, activated);
        assert_eq!(replica.rejection(activated), None);
        Some(Session { released, replica, log, name, grants: BTreeMap::new() })
    }

    /// Runs one line of `modules.txt`, and describes its result if it has one.
    fn step(&mut self, line: &str) -> Option<String> {
        let (verb, arguments) = word(line);
        let (first, rest) = word(arguments);
        let log = &mut self.log;
        let index = match verb {
            "put" => log.put(first, rest),
            "delete" => log.delete(first, rest),
            "fill" => {
                let (count, value) = word(rest);
                let keys = (0..number(count)).map(|number: u32| format!("{first}{number:03}"));
                log.put_all(&keys.collect::<Vec<_>>(), value, 0)
            }
            "grant" => {
                self.grants.insert(number(first), log.grant(number(first)));
                log.last_index()
            }
            "leased" => {
                let (key, value) = word(rest);
                log.put_all(&[key.to_owned()], value, number(first))
            }
            "revoke" => log.revoke(number(first)),
            "expire" => log.expire(&[(number(first), self.grants[&number::<i64>(first)])]),
            "call" => log.call(&self.name, first, rest),
            // The first release has no such commands, and decodes them as commands without a kind.
            "timer" | "fuel" | "memory" if !self.released.runs_version_2_modules => {
                log.host_command(None)
            }
            "timer" => log.fire_timer(&self.name),
            "fuel" => {
                let fuel = Some(number(first));
                let settings = ModuleSettings { fuel, query_fuel: fuel, ..Default::default() };
                log.configure_module(&self.name, settings)
            }
            "memory" => {
                let memory_bytes = Some(number(first));
                let settings = ModuleSettings { memory_bytes, ..Default::default() };
                log.configure_module(&self.name, settings)
            }
            "advance" => {
                log.time_ms = log.time_ms.map(|now| now + number::<u64>(first));
                log.wall_time_ms += number::<u64>(first);
                return None;
            }
            "query" => return Some(self.query(first, rest)),
            _ => panic!("unknown step: {line}"),
        };
        Some(self.apply(index))
    }

    fn slot(&self) -> ModuleSlot {
        module_slots(&*self.replica.view()).expect("slots").pop().expect("the module's slot")
    }

    /// The fuel of all runs so far.
    fn fuel_used(&self) -> u64 {
        self.replica.machines.telemetry().usage().iter().map(|(_, _, usage)| usage.fuel).sum()
    }

    fn apply(&mut self, index: u64) -> String {
        let fuel_before = self.fuel_used();
        let failures_before = self.slot().failures;
        self.replica.apply_to(&self.log, index);
        let mut fuel = format!("fuel={}", self.fuel_used() - fuel_before);
        let slot = self.slot();
        assert!(slot.enabled, "too many failures in a row have disabled {}", slot.name);
        if slot.failures > failures_before {
            fuel = self.released.stored_fault(&slot.last_failure, fuel);
        }
        let applied = &self.replica.responses.0.lock()[&index];
        format!("{} {fuel} {}", status(&applied.response), short(applied.digest))
    }

    /// Unlike a client's query, it has a fixed seed and time, and reads are charged as in an entry.
    fn query(&self, procedure: &str, argument: &str) -> String {
        let environment = self.released.environment;
        let slot = self.slot();
        let settings = Settings::of(slot.settings.as_ref());
        let digest = slot.digest[..].try_into().expect("a digest");
        let module = self.replica.machines.compiled_module(digest).expect("it is active");
        let module = module.configure(&settings.config, settings.memory_bytes, environment);
        let view = self.replica.view();
        let revision = view.applied_state().revision.max(1);
        let reader = MachineReader {
            tables: view.clone(),
            querier: SharedQuerier::new(&self.replica.machines.active()),
            mode: ReadMode::Before(None),
            revision,
            origin: Origin::Client(None),
            wall_time_ms: self.log.wall_time_ms,
        };
        let access = Access {
            prefixes: slot.prefixes.into(),
            reader: Box::new(reader),
            tables: view.clone(),
            table: HOST_TABLE,
            row_prefix: row_prefix(&self.name).into(),
            seed: 0,
            environment,
        };
        let hook = Hook::Query { procedure, argument: argument.as_bytes(), cursor: b"" };
        let moment = Moment { index: 1, time_ms: view.applied_state().time_ms, revision };
        let mut left = settings.query_fuel;
        let result = module.expect("`init` has succeeded").run(hook, access, moment, &mut left);
        let fuel = format!("fuel={}", settings.query_fuel - left);
        match result.map(|finished| finished.reply) {
            Ok(Ok(reply)) => format!("ok {fuel} {}", hash(&reply.body)),
            Ok(Err(rejection)) => format!("rejected={} {fuel}", rejection.code),
            Err(CallError::Fault(fault)) => self.released.fault(&fault, fuel),
            Err(CallError::Local(failure)) => panic!("{failure}"),
        }
    }
}

#[test]
fn modules_keep_their_fuel_and_faults() {
    let Some(guests) = Guests::unpack() else { return };
    let runtime = Runtime::new(Some(guests.cache())).expect("an engine");
    let runtime = runtime.with_built_in(BuiltInCode::of_process());
    let script = read(&corpus().join("modules.txt"));
    let kv = Bytes::from(guests.get("kv"));
    for released in RELEASED {
        let runtime = runtime.clone().preferring(released.environment);
        let machine = runtime.load(&kv).expect("a machine");
        let registry = ComponentRegistry::new(runtime, machine, Some(kv.clone()));
        let mut results = Vec::new();
        for section in script.split("\n== ").skip(1) {
            let (header, steps) = section.split_once('\n').expect("a header and steps");
            let (files, settings) = word(header);
            let (prefix, config) = word(settings);
            for file in files.split(',') {
                let session =
                    Session::start(released, &registry, &guests.get(file), prefix, config);
                let Some(mut session) = session else { continue };
                for step in steps.lines() {
                    if let Some(result) = session.step(step) {
                        results.push(format!("{file} {step:.50}: {result}"));
                    }
                }
            }
        }
        released.expect("modules.txt", &results);
    }
}
