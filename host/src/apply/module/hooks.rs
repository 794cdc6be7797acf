//! Runs modules inside the entries that concern them.
//!
//! ```text
//! call:  module -> its writes as one request --+
//! others' requests ----------------------------+-> admit -> machine -> react -> (once more, with what they add)
//! ```
//!
//! An entry that concerns a module is applied alone, on the view before it: what a module reads is what the machine's
//! own query answers there. Which entries these are, and what comes of them, depends on the state and the log alone.
//! A module that fails leaves nothing behind but its count of failures. The request is rejected, unless the module's failure
//! policy is `ignore` or the request ends leases: no module can keep a lease alive.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use instar_config::limits;
use instar_storage::host_table::HOST_TABLE;
use instar_storage::{Overlay, StorageError, Tables};
use proto::instar::log as pb;
use proto::instar::v1::FailurePolicy;
use xxhash_rust::xxh3::Xxh3;

use super::commands::{
    self as module_commands, after_failure, module_slots, row_prefix, write_slot,
};
use super::kv_access::{self, Effects, MachineKeys, effects, touched, touches};
use crate::apply::active::compile;
use crate::apply::dispatch::Execution;
use crate::apply::machine::commands::{
    self as machine_commands, FAILED_PRECONDITION, MachineDigest, refuse,
};
use crate::apply::stall::Hindrance;
use crate::apply::{Applier, command_of};
use crate::metrics::metrics;
use crate::raft::types::{Command, Entry, command_entry};
use crate::runtime::{
    Access, CallError, ComponentRegistry, Fault, Keys, Module, Moment, Operation, Outcome,
    Rejection, TouchedKey, Written,
};

/// gRPC's codes.
const RESOURCE_EXHAUSTED: u32 = 8;
const INTERNAL: u32 = 13;

/// The machine's table of alarms, which is etcd's. Without a row in it, none is raised.
const ALARMS: &str = "alarm";

/// Whoever runs out of fuel, and had as much, has itself to blame.
const ENOUGH_FUEL: u64 = limits::MODULE_FUEL / 2;

/// The modules that are enabled, in the order of their names.
#[derive(Default)]
pub struct ActiveModules(Vec<ActiveModule>);

struct ActiveModule {
    slot: pb::ModuleSlot,
    module: Module,
    prefixes: Arc<[Bytes]>,
}

impl ActiveModules {
    /// Those that a state says are enabled. A member that has not compiled one yet, having just started or come by a
    /// snapshot, does so now, and applies nothing meanwhile.
    pub fn load(
        tables: &impl Tables,
        machines: &Arc<ComponentRegistry>,
    ) -> Result<Self, Hindrance> {
        let mut modules = Vec::new();
        for slot in module_slots(tables)? {
            metrics().modules.set_state(&slot.name, slot.enabled, slot.failures);
            if !slot.enabled {
                continue;
            }
            let module = obtain(tables, machines, &slot)?;
            let prefixes = slot.prefixes.clone().into();
            modules.push(ActiveModule { slot, module, prefixes });
        }
        Ok(Self(modules))
    }

    /// Those that are told what entries did.
    fn reacting(&self) -> impl Iterator<Item = &ActiveModule> {
        self.0.iter().filter(|it| it.module.description().serves.react)
    }

    /// Whether an entry has to be shown to a module.
    pub(crate) fn concern(&self, entry: &Entry) -> bool {
        let sees = |it: &ActiveModule| {
            let serves = it.module.description().serves;
            serves.admit || serves.react
        };
        if !self.0.iter().any(sees) {
            return false;
        }
        let Some(command) = command_of(entry).filter(|command| !command.for_host) else {
            return false;
        };
        match effects(&command.request) {
            Effects::Nothing => false,
            Effects::OfLeases => self.reacting().next().is_some(),
            Effects::Operations(operations) => {
                self.0.iter().filter(|it| sees(it)).any(|it| it.is_touched_by(&operations))
            }
        }
    }
}

fn obtain(
    tables: &impl Tables,
    machines: &Arc<ComponentRegistry>,
    slot: &pb::ModuleSlot,
) -> Result<Module, Hindrance> {
    let lost =
        || Hindrance::CannotRun(format!("the component of the module {:?} is nowhere", slot.name));
    let digest: MachineDigest = slot.digest.as_ref().try_into().map_err(|_| lost())?;
    if let Some(module) = machines.compiled_module(&digest) {
        return Ok(module);
    }
    let component = machine_commands::component(tables, &digest)?.ok_or_else(lost)?;
    let machines = machines.clone();
    let what = format!("the module {:?}", slot.name);
    compile(&what, move || machines.compile_module(&component))
}

impl ActiveModule {
    fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    fn is_touched_by(&self, operations: &[Operation]) -> bool {
        operations.iter().any(|it| self.prefixes.iter().any(|prefix| touches(it, prefix)))
    }

    fn name(&self) -> &str {
        &self.slot.name
    }

    /// Whether a request goes on without this module when it fails in `admit` or `react`.
    fn is_optional(&self) -> bool {
        self.slot.failure_policy() == FailurePolicy::Ignore
    }

    /// What clients are told of a failure.
    fn failed(&self, reason: &Fault) -> Rejection {
        let message =
            format!("instar: the module {:?} failed on this request: {reason}", self.name());
        Rejection { code: INTERNAL, message }
    }
}

/// What modules did in one entry, besides what the machine did for them.
#[derive(Default)]
struct Traces {
    /// By module: rows of its own.
    rows: Vec<(String, BTreeMap<Bytes, Option<Bytes>>)>,
    /// By module: why it failed, or none where it did not.
    runs: BTreeMap<String, Option<Fault>>,
}

/// What stopped an entry: an answer, or this member's own failure.
enum Stop {
    Refused(Rejection),
    Failed(Hindrance),
}

impl From<Hindrance> for Stop {
    fn from(hindrance: Hindrance) -> Self {
        Stop::Failed(hindrance)
    }
}

impl From<StorageError> for Stop {
    fn from(error: StorageError) -> Self {
        Stop::Failed(error.into())
    }
}

/// Modules cannot be shown all that a request touches.
fn too_much(what: String) -> Stop {
    let message = format!("instar: this request touches {what}");
    Stop::Refused(Rejection { code: RESOURCE_EXHAUSTED, message })
}

fn check_count(count: usize) -> Result<(), Stop> {
    let limit = limits::MODULE_EVENTS;
    if count <= limit {
        return Ok(());
    }
    Err(too_much(format!(
        "{count} keys that modules look at; {limit} are allowed at once: do it in parts"
    )))
}

/// What would refuse a client's request leaves modules out where leases end.
fn missed(refusal: &Rejection) {
    tracing::warn!(reason = refusal.message, "leases end without what a module makes of it");
}

/// One entry that concerns modules.
struct Turn<'a> {
    applier: &'a Applier,
    entry: &'a Entry,
    moment: Moment,
    /// What is left for modules.
    fuel: u64,
    /// Whether leases end with the entry: then modules refuse nothing, and miss what they cannot be shown.
    ends_leases: bool,
    traces: Traces,
}

impl Applier {
    /// The modules after an entry, if they are others than before.
    pub(crate) fn modules_after(
        &self,
        overlay: &Overlay,
    ) -> Result<Option<ActiveModules>, Hindrance> {
        let mut slots = module_slots(overlay)?;
        slots.retain(|slot| slot.enabled);
        if slots.iter().eq(self.modules.0.iter().map(|it| &it.slot)) {
            return Ok(None);
        }
        ActiveModules::load(overlay, &self.machines).map(Some)
    }

    /// A request of somebody else's under a module's prefixes.
    pub(crate) fn execute_with_modules(&self, entry: &Entry) -> Result<Execution, Hindrance> {
        let request = command_of(entry).map(|command| command.request.clone()).unwrap_or_default();
        let mut turn = Turn::new(self, entry);
        let result = turn.request(request, None);
        turn.finish(result)
    }

    /// A client's call of a module.
    pub(crate) fn execute_call(
        &self,
        entry: &Entry,
        call: &pb::CallModule,
    ) -> Result<Execution, Hindrance> {
        let mut turn = Turn::new(self, entry);
        let result = turn.call(call);
        turn.finish(result)
    }
}

impl<'a> Turn<'a> {
    fn new(applier: &'a Applier, entry: &'a Entry) -> Self {
        let view = applier.state.view();
        let mark = view.mark();
        let time_ms = command_of(entry).map_or(0, |command| command.time_ms).max(mark.time_ms);
        let moment = Moment { index: entry.log_id.index, time_ms, revision: mark.revision };
        let (fuel, ends_leases) = (limits::MODULE_FUEL, false);
        Turn { applier, entry, moment, fuel, ends_leases, traces: Traces::default() }
    }

    fn call(&mut self, call: &pb::CallModule) -> Result<Execution, Stop> {
        let applier = self.applier;
        let active = applier.modules.0.iter().find(|it| it.slot.name == call.name);
        let Some(active) = active else { return Err(Stop::Refused(self.absent(&call.name)?)) };
        if !active.module.description().serves.call {
            let message = format!("the module {:?} has no procedures to call", call.name);
            return Err(Stop::Refused(refuse(FAILED_PRECONDITION, message)));
        }
        let procedure = (call.procedure.clone(), &*call.argument);
        let (reply, written) = self.run(active, |module, access, moment, fuel| {
            module.call(access, procedure, moment, fuel)
        })?;
        let body = reply.map_err(Stop::Refused)?;
        if written.rows.values().any(Option::is_some) {
            self.check_alarms()?;
        }
        let mut execution = match written.keys.is_empty() {
            true => self.answer(Ok(Bytes::new())),
            false => self.request(kv_access::txn(&written), Some(active.name()))?,
        };
        for outcome in &mut execution.applied.outcomes {
            if outcome.response.is_ok() {
                outcome.response = Ok(body.clone());
            }
        }
        self.traces.rows.push((call.name.clone(), written.rows));
        Ok(execution)
    }

    /// Rows of a module's own take room like keys: under an alarm that has the machine refuse a put, they are refused with
    /// its words. A reaction's are not: it may have to follow a deletion, which makes room.
    fn check_alarms(&self) -> Result<(), Stop> {
        let view = self.applier.state.view();
        let Some(alarms) = view.table_named(ALARMS) else { return Ok(()) };
        if view.count(alarms, b"", b"")? == 0 {
            return Ok(());
        }
        let key = (Bytes::from_static(b"any"), Some((Bytes::new(), 0)));
        let put = Written { keys: BTreeMap::from([key]), ..Written::default() };
        let judged = self.run_machine(kv_access::txn(&put))?;
        let refusal = judged.applied.outcomes.into_iter().find_map(|it| it.response.err());
        refusal.map_or(Ok(()), |refusal| Err(Stop::Refused(refusal)))
    }

    /// Why there is no such module.
    fn absent(&self, name: &str) -> Result<Rejection, Stop> {
        let slots = module_slots(&*self.applier.state.view())?;
        Ok(match slots.iter().find(|slot| slot.name == name) {
            None => module_commands::unknown(name),
            Some(slot) if !module_commands::is_disabled_by_failures(slot) => {
                refuse(FAILED_PRECONDITION, format!("the module {name:?} is disabled"))
            }
            Some(slot) => {
                let (failures, reason) = (slot.failures, Fault::explain(&slot.last_failure));
                let message = format!(
                    "the module {name:?} is disabled since it failed {failures} times in a row: {reason}"
                );
                refuse(FAILED_PRECONDITION, message)
            }
        })
    }

    /// A request, the caller's own among them, on its way past all others that it concerns.
    fn request(&mut self, request: Bytes, caller: Option<&str>) -> Result<Execution, Stop> {
        let mut is_part = false;
        match effects(&request) {
            Effects::Operations(operations) => self.admit(&operations, caller)?,
            Effects::OfLeases => is_part = std::mem::replace(&mut self.ends_leases, true),
            Effects::Nothing => {}
        }
        let execution = self.run_machine(request.clone())?;
        let events = match self.events(&execution) {
            Err(Stop::Refused(refusal)) if self.ends_leases => {
                let outcome = execution.applied.outcomes.first();
                let fewer = |it| kv_access::with_fewer_leases(&request, it, is_part);
                let Some(fewer) = outcome.and_then(fewer) else {
                    missed(&refusal);
                    return Ok(execution);
                };
                drop(execution);
                return self.request(fewer, caller);
            }
            events => events?,
        };
        let added = self.react(&events)?;
        if added.keys.is_empty() {
            return Ok(execution);
        }
        let with_added = self.run_machine(kv_access::with_also(&request, &added))?;
        let refused = with_added.applied.outcomes.iter().find_map(|it| it.response.as_ref().err());
        if let Some(refusal) = refused.filter(|_| self.ends_leases) {
            missed(refusal);
            self.traces.rows.clear();
            return Ok(execution);
        }
        Ok(with_added)
    }

    /// Gives the machine the entry, with this request.
    fn run_machine(&self, request: Bytes) -> Result<Execution, Hindrance> {
        let before = command_of(self.entry).cloned().unwrap_or_default();
        let command = Command { request, for_host: false, ..before };
        let entry = command_entry(self.entry.log_id, command);
        self.applier.run_machine(std::slice::from_ref(&entry))
    }

    fn admit(&mut self, operations: &[Operation], caller: Option<&str>) -> Result<(), Stop> {
        let applier = self.applier;
        let others = applier.modules.0.iter().filter(|it| Some(it.name()) != caller);
        for active in others.filter(|it| it.module.description().serves.admit) {
            let concerns = |it: &&Operation| active.is_touched_by(std::slice::from_ref(*it));
            let shown: Vec<Operation> = operations.iter().filter(concerns).cloned().collect();
            if shown.is_empty() {
                continue;
            }
            check_count(shown.len())?;
            let admitted = self.run(active, |module, access, moment, fuel| {
                module.admit(access, shown, moment, fuel)
            });
            match admitted {
                Err(Stop::Refused(_)) if active.is_optional() => {}
                // A module's own refusal is not a failure: it holds under every policy.
                admitted => admitted?.map_err(Stop::Refused)?,
            }
        }
        Ok(())
    }

    /// What the machine did to keys that modules are told of, and what was there before, which is read once for all.
    fn events(&self, execution: &Execution) -> Result<BTreeMap<Bytes, TouchedKey>, Stop> {
        let modules = &self.applier.modules;
        let mut events = BTreeMap::new();
        let outcome = execution.applied.outcomes.first().filter(|it| it.response.is_ok());
        let Some(outcome) = outcome.filter(|_| modules.reacting().next().is_some()) else {
            return Ok(events);
        };
        let mut touched = touched(&execution.applied.overlay, outcome)?;
        touched.retain(|key, _| modules.reacting().any(|it| it.covers(key)));
        check_count(touched.len())?;
        let (mut keys, mut bytes) = (self.keys()?, 0);
        for (key, current) in touched {
            let previous = match keys.range(&key, None, 1, limits::MODULE_FUEL) {
                Ok((mut found, _)) => found.pop(),
                Err(CallError::Fault(fault)) => {
                    let message =
                        format!("instar: what modules are told of cannot be read: {fault}");
                    return Err(Stop::Refused(Rejection { code: INTERNAL, message }));
                }
                Err(CallError::Local(failure)) => return Err(Hindrance::from(failure).into()),
            };
            let values = current.iter().chain(&previous).map(|kv| kv.value.len());
            bytes += key.len() + values.sum::<usize>();
            if bytes > limits::MODULE_EVENT_BYTES {
                let limit = limits::MODULE_EVENT_BYTES;
                return Err(too_much(format!(
                    "more than {limit} bytes of keys and values that modules look at"
                )));
            }
            events.insert(key.clone(), TouchedKey { key, current, previous });
        }
        Ok(events)
    }

    /// Tells modules what happened, and gives what all of them add to it.
    fn react(&mut self, events: &BTreeMap<Bytes, TouchedKey>) -> Result<Written, Stop> {
        let applier = self.applier;
        let mut added = Written::default();
        for active in applier.modules.reacting() {
            let covered = events.values().filter(|event| active.covers(&event.key));
            let shown: Vec<TouchedKey> = covered.cloned().collect();
            if shown.is_empty() {
                continue;
            }
            let reaction = self.run(active, |module, access, moment, fuel| {
                let written = module.react(access, shown, moment, fuel)?;
                let taken = |key: &Bytes| events.contains_key(key) || added.keys.contains_key(key);
                match written.keys.keys().any(taken) {
                    true => Err(Fault::new("it wrote a key that the entry itself writes").into()),
                    false => Ok(written),
                }
            });
            let written = match reaction {
                Err(Stop::Refused(refusal)) if self.ends_leases => {
                    missed(&refusal);
                    continue;
                }
                Err(Stop::Refused(_)) if active.is_optional() => continue,
                reaction => reaction?,
            };
            added.keys.extend(written.keys);
            self.traces.rows.push((active.name().to_owned(), written.rows));
        }
        Ok(added)
    }

    /// A machine on probation reads for nobody's module: its failures would be taken for the module's.
    fn keys(&self) -> Result<MachineKeys, Hindrance> {
        let reader = match self.applier.slots.on_probation {
            true => self.applier.previous()?.reader(),
            false => self.applier.machine.reader(),
        };
        Ok(MachineKeys { view: self.applier.state.view(), reader })
    }

    fn access(&self, active: &ActiveModule) -> Result<Access, Hindrance> {
        Ok(Access {
            prefixes: active.prefixes.clone(),
            keys: Box::new(self.keys()?),
            view: self.applier.state.view(),
            table: HOST_TABLE,
            row_prefix: row_prefix(active.name()),
        })
    }

    /// Runs a module with what fuel there is, and notes how it went.
    fn run<T>(
        &mut self,
        active: &ActiveModule,
        run: impl FnOnce(&Module, Access, Moment, &mut u64) -> Result<T, CallError>,
    ) -> Result<T, Stop> {
        let before = self.fuel;
        let access = self.access(active)?;
        let (failure, result) = match run(&active.module, access, self.moment, &mut self.fuel) {
            Ok(done) => (None, Ok(done)),
            Err(CallError::Local(failure)) => return Err(Hindrance::from(failure).into()),
            // It is no failure of one module that others have left it little.
            Err(CallError::Fault(fault)) if fault.is_out_of_fuel() && before < ENOUGH_FUEL => {
                return Err(too_much(format!(
                    "several modules, which compute longer than they may in one entry; the last of them is {:?}",
                    active.name()
                )));
            }
            Err(CallError::Fault(fault)) => {
                tracing::warn!(
                    module = active.name(),
                    index = self.moment.index,
                    "a module failed: {fault}"
                );
                let stop = Stop::Refused(active.failed(&fault));
                (Some(fault), Err(stop))
            }
        };
        // An ignored failure in `admit` counts, even if `react` then succeeds.
        let noted = self.traces.runs.entry(active.name().to_owned()).or_default();
        *noted = noted.take().or(failure);
        result
    }

    /// An entry that the machine has no part in.
    fn answer(&self, response: Result<Bytes, Rejection>) -> Execution {
        let mut overlay = Overlay::new(self.applier.state.view());
        let outcome = Outcome::of_host(
            response,
            &mut overlay,
            self.moment.revision,
            self.applier.environment(),
        );
        Execution::of_host(self.entry, overlay, outcome)
    }

    /// Adds what modules left behind to what the machine did.
    fn finish(self, result: Result<Execution, Stop>) -> Result<Execution, Hindrance> {
        let mut execution = match result {
            Ok(execution) => execution,
            Err(Stop::Refused(rejection)) => self.answer(Err(rejection)),
            Err(Stop::Failed(hindrance)) => return Err(hindrance),
        };
        let overlay = &mut execution.applied.overlay;
        let is_done = execution.applied.outcomes.iter().all(|outcome| outcome.response.is_ok());
        for (name, rows) in self.traces.rows {
            if is_done {
                module_commands::write_rows(overlay, &name, rows)?;
            }
        }
        for active in &self.applier.modules.0 {
            let slot = match self.traces.runs.get(active.name()) {
                Some(Some(fault)) => {
                    after_failure(&active.slot, fault.stored(self.applier.environment()))
                }
                Some(None) if active.slot.failures > 0 => {
                    pb::ModuleSlot { failures: 0, ..active.slot.clone() }
                }
                _ => continue,
            };
            if !slot.enabled {
                tracing::error!(
                    module = slot.name,
                    failures = slot.failures,
                    "a module is disabled"
                );
            }
            write_slot(overlay, &slot)?;
        }
        let written = overlay.finish_entry();
        for outcome in &mut execution.applied.outcomes {
            let mut digest = Xxh3::new();
            digest.update(&outcome.digest.to_le_bytes());
            digest.update(&written.to_le_bytes());
            if let Ok(body) = &outcome.response {
                digest.update(body);
            }
            outcome.digest = digest.digest128();
        }
        execution.modules = self.applier.modules_after(&execution.applied.overlay)?;
        Ok(execution)
    }
}
