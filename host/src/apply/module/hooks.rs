//! Runs the modules' `call`, `admit` and `react` hooks inside the entries that involve them.
//!
//! ```text
//! call:  module -> its writes as one request --+
//! other requests ------------------------------+-> admit -> machine -> react
//!                                                  (then again, with the writes that they add)
//! ```
//!
//! Such an entry is applied alone. A module reads the view before the entry, through the machine's
//! own query path. Which entries involve modules, and their results, depend only on the state and
//! the log.
//!
//! A module that fails changes nothing except its failure count. The request is rejected, unless
//! the module's failure policy is `ignore` or the request ends leases: no module can keep a lease
//! alive.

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
use crate::apply::command::{FAILED_PRECONDITION, reject};
use crate::apply::compile::compile;
use crate::apply::entries::command_of;
use crate::apply::execution::Execution;
use crate::apply::failure::ApplyFailure;
use crate::apply::host_table::{self, MachineDigest};
use crate::apply::machine::auto_rollback::run_machine;
use crate::apply::machine::context::MachineContext;
use crate::metrics::metrics;
use crate::raft::types::{Command, Entry, command_entry};
use crate::runtime::{
    Access, CallError, ComponentRegistry, Fault, Keys, Module, Moment, Operation, Outcome,
    Rejection, TouchedKey, Written,
};

/// gRPC status codes.
const RESOURCE_EXHAUSTED: u32 = 8;
const INTERNAL: u32 = 13;

/// The machine's alarm table, as in etcd. It is empty unless an alarm is active.
const ALARMS: &str = "alarm";

/// A module that runs out of fuel is charged with a failure only if it started with at least this
/// much.
const ENOUGH_FUEL: u64 = limits::MODULE_FUEL / 2;

/// The enabled modules, in name order.
#[derive(Default)]
pub struct ActiveModules(Vec<ActiveModule>);

struct ActiveModule {
    slot: pb::ModuleSlot,
    module: Module,
    prefixes: Arc<[Bytes]>,
}

impl ActiveModules {
    /// Loads the modules that the state lists as enabled. After a restart or a snapshot install
    /// they are compiled here, which blocks applying.
    pub fn load(
        tables: &impl Tables,
        registry: &Arc<ComponentRegistry>,
    ) -> Result<Self, ApplyFailure> {
        let mut modules = Vec::new();
        for slot in module_slots(tables)? {
            metrics().modules.set_state(&slot.name, slot.enabled, slot.failures);
            if !slot.enabled {
                continue;
            }
            let module = obtain(tables, registry, &slot)?;
            let prefixes = slot.prefixes.clone().into();
            modules.push(ActiveModule { slot, module, prefixes });
        }
        Ok(Self(modules))
    }

    /// Loads the enabled modules of `overlay`, if they differ from these.
    pub fn reload(
        &self,
        overlay: &Overlay,
        registry: &Arc<ComponentRegistry>,
    ) -> Result<Option<Self>, ApplyFailure> {
        let mut slots = module_slots(overlay)?;
        slots.retain(|slot| slot.enabled);
        if slots.iter().eq(self.0.iter().map(|it| &it.slot)) {
            return Ok(None);
        }
        Self::load(overlay, registry).map(Some)
    }

    /// The modules that export `react`.
    fn reacting(&self) -> impl Iterator<Item = &ActiveModule> {
        self.0.iter().filter(|it| it.module.description().serves.react)
    }

    /// Whether a module must see this entry.
    pub(crate) fn are_involved_in(&self, entry: &Entry) -> bool {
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
    registry: &Arc<ComponentRegistry>,
    slot: &pb::ModuleSlot,
) -> Result<Module, ApplyFailure> {
    let lost = || {
        ApplyFailure::CannotRun(format!("the component of the module {:?} is missing", slot.name))
    };
    let digest: MachineDigest = slot.digest.as_ref().try_into().map_err(|_| lost())?;
    if let Some(module) = registry.compiled_module(&digest) {
        return Ok(module);
    }
    let component = host_table::component(tables, &digest)?.ok_or_else(lost)?;
    let registry = registry.clone();
    let what = format!("the module {:?}", slot.name);
    compile(&what, move || registry.compile_module(&component))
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

    /// Whether a request proceeds when this module fails in `admit` or `react`.
    fn is_optional(&self) -> bool {
        self.slot.failure_policy() == FailurePolicy::Ignore
    }

    /// The rejection that a client gets when this module fails.
    fn failed(&self, reason: &Fault) -> Rejection {
        let message =
            format!("instar: the module {:?} failed on this request: {reason}", self.name());
        Rejection { code: INTERNAL, message }
    }
}

/// The modules' effects in one entry, apart from the keys that the machine wrote for them.
#[derive(Default)]
struct ModuleEffects {
    /// The private rows that each module wrote.
    rows: Vec<(String, BTreeMap<Bytes, Option<Bytes>>)>,
    /// The modules that ran, each with its fault if it failed.
    runs: BTreeMap<String, Option<Fault>>,
}

/// Why an entry stopped early: a rejection, or a failure that is local to this member.
enum Stop {
    Rejected(Rejection),
    Failed(ApplyFailure),
}

impl From<ApplyFailure> for Stop {
    fn from(failure: ApplyFailure) -> Self {
        Stop::Failed(failure)
    }
}

impl From<StorageError> for Stop {
    fn from(error: StorageError) -> Self {
        Stop::Failed(error.into())
    }
}

/// Rejects a request that exceeds a limit on module work.
fn over_limit(what: String) -> Stop {
    let message = format!("instar: this request touches {what}");
    Stop::Rejected(Rejection { code: RESOURCE_EXHAUSTED, message })
}

fn check_count(count: usize) -> Result<(), Stop> {
    let limit = limits::MODULE_EVENTS;
    if count <= limit {
        return Ok(());
    }
    Err(over_limit(format!(
        "{count} keys that modules look at; {limit} are allowed at once: do it in parts"
    )))
}

/// Logs that leases end without a module's reaction, where a client request would be rejected.
fn log_missed_reaction(rejection: &Rejection) {
    tracing::warn!(reason = rejection.message, "leases ended without a module's reaction");
}

/// Logs the puts that the machine skipped, because their lease ended in this very entry.
fn log_dropped_puts(added: &Written, execution: &Execution) -> Result<(), StorageError> {
    let Some(outcome) = execution.applied.outcomes.first() else { return Ok(()) };
    let written = touched(&execution.applied.overlay, outcome)?;
    let is_written = |key: &Bytes| written.get(key).is_some_and(Option::is_some);
    let mut dropped = added.keys.iter().filter_map(|(key, put)| Some((key, put.as_ref()?.1)));
    if let Some((key, lease)) = dropped.find(|(key, lease)| *lease != 0 && !is_written(key)) {
        tracing::warn!(
            key = %key.escape_ascii(),
            lease = format!("{lease:016x}"),
            "dropped a module's put, and any others with an expired or revoked lease"
        );
    }
    Ok(())
}

/// The execution state of one entry that involves modules.
struct EntryContext<'a> {
    base: MachineContext<'a>,
    modules: &'a ActiveModules,
    entry: &'a Entry,
    moment: Moment,
    /// The fuel that is left for all modules together.
    fuel: u64,
    /// Whether the entry ends leases. If so, modules cannot reject it, and miss events beyond the
    /// limits.
    ends_leases: bool,
    effects: ModuleEffects,
}

/// Executes a KV request that touches a module's prefixes.
pub(crate) fn execute_request(
    base: MachineContext<'_>,
    modules: &ActiveModules,
    entry: &Entry,
) -> Result<Execution, ApplyFailure> {
    let request = command_of(entry).map(|command| command.request.clone()).unwrap_or_default();
    let mut context = EntryContext::new(base, modules, entry);
    let result = context.request(request, None);
    context.finish(result)
}

/// Executes a client's call of a module procedure.
pub(crate) fn execute_call(
    base: MachineContext<'_>,
    modules: &ActiveModules,
    entry: &Entry,
    call: &pb::CallModule,
) -> Result<Execution, ApplyFailure> {
    let mut context = EntryContext::new(base, modules, entry);
    let result = context.call(call);
    context.finish(result)
}

impl<'a> EntryContext<'a> {
    fn new(base: MachineContext<'a>, modules: &'a ActiveModules, entry: &'a Entry) -> Self {
        let view = base.view();
        let applied_state = view.applied_state();
        let time_ms =
            command_of(entry).map_or(0, |command| command.time_ms).max(applied_state.time_ms);
        let moment =
            Moment { index: entry.log_id.index, time_ms, revision: applied_state.revision };
        let (fuel, ends_leases) = (limits::MODULE_FUEL, false);
        EntryContext {
            base,
            modules,
            entry,
            moment,
            fuel,
            ends_leases,
            effects: ModuleEffects::default(),
        }
    }

    fn call(&mut self, call: &pb::CallModule) -> Result<Execution, Stop> {
        let modules = self.modules;
        let active = modules.0.iter().find(|it| it.slot.name == call.name);
        let Some(active) = active else { return Err(Stop::Rejected(self.absent(&call.name)?)) };
        if !active.module.description().serves.call {
            let message = format!("the module {:?} has no procedures to call", call.name);
            return Err(Stop::Rejected(reject(FAILED_PRECONDITION, message)));
        }
        let procedure = (call.procedure.clone(), &*call.argument);
        let (reply, written) = self.run(active, |module, access, moment, fuel| {
            module.call(access, procedure, moment, fuel)
        })?;
        let body = reply.map_err(Stop::Rejected)?;
        if written.rows.values().any(Option::is_some) {
            self.check_alarms()?;
        }
        let mut execution = match written.keys.is_empty() {
            true => self.without_machine(Ok(Bytes::new())),
            false => self.request(kv_access::txn(&written), Some(active.name()))?,
        };
        for outcome in &mut execution.applied.outcomes {
            if outcome.response.is_ok() {
                outcome.response = Ok(body.clone());
            }
        }
        self.effects.rows.push((call.name.clone(), written.rows));
        Ok(execution)
    }

    /// Private rows use space like keys. If an alarm makes the machine reject a put, a call that
    /// writes rows gets the same rejection. Reactions are exempt, because they may follow a
    /// deletion, which frees space.
    fn check_alarms(&self) -> Result<(), Stop> {
        let view = self.base.view();
        let Some(alarms) = view.table_named(ALARMS) else { return Ok(()) };
        if view.count(alarms, b"", b"")? == 0 {
            return Ok(());
        }
        let key = (Bytes::from_static(b"any"), Some((Bytes::new(), 0)));
        let put = Written { keys: BTreeMap::from([key]), ..Written::default() };
        let probe = self.run_machine(kv_access::txn(&put))?;
        let rejection = probe.applied.outcomes.into_iter().find_map(|it| it.response.err());
        rejection.map_or(Ok(()), |rejection| Err(Stop::Rejected(rejection)))
    }

    /// The rejection for a call of a module that is not enabled.
    fn absent(&self, name: &str) -> Result<Rejection, Stop> {
        let slots = module_slots(&*self.base.view())?;
        Ok(match slots.iter().find(|slot| slot.name == name) {
            None => module_commands::unknown(name),
            Some(slot) if !module_commands::is_disabled_by_failures(slot) => {
                reject(FAILED_PRECONDITION, format!("the module {name:?} is disabled"))
            }
            Some(slot) => {
                let (failures, reason) = (slot.failures, Fault::explain(&slot.last_failure));
                let message = format!(
                    "the module {name:?} is disabled since it failed {failures} times in a row: {reason}"
                );
                reject(FAILED_PRECONDITION, message)
            }
        })
    }

    /// Runs a request through `admit`, the machine and `react`. `caller` is the module that made
    /// the request, if any; its own `admit` is skipped.
    fn request(&mut self, request: Bytes, caller: Option<&str>) -> Result<Execution, Stop> {
        let mut is_retry = false;
        match effects(&request) {
            Effects::Operations(operations) => self.admit(&operations, caller)?,
            Effects::OfLeases => is_retry = std::mem::replace(&mut self.ends_leases, true),
            Effects::Nothing => {}
        }
        let execution = self.run_machine(request.clone())?;
        let events = match self.events(&execution) {
            Err(Stop::Rejected(rejection)) if self.ends_leases => {
                let outcome = execution.applied.outcomes.first();
                let fewer = |it| kv_access::with_fewer_leases(&request, it, is_retry);
                let Some(fewer) = outcome.and_then(fewer) else {
                    log_missed_reaction(&rejection);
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
        let rejected = with_added.applied.outcomes.iter().find_map(|it| it.response.as_ref().err());
        if let Some(rejection) = rejected.filter(|_| self.ends_leases) {
            log_missed_reaction(rejection);
            self.effects.rows.clear();
            return Ok(execution);
        }
        if self.ends_leases {
            log_dropped_puts(&added, &with_added)?;
        }
        Ok(with_added)
    }

    /// Runs the machine on this entry, with `request` as its command.
    fn run_machine(&self, request: Bytes) -> Result<Execution, ApplyFailure> {
        let before = command_of(self.entry).cloned().unwrap_or_default();
        let command = Command { request, for_host: false, ..before };
        let entry = command_entry(self.entry.log_id, command);
        run_machine(self.base, std::slice::from_ref(&entry))
    }

    fn admit(&mut self, operations: &[Operation], caller: Option<&str>) -> Result<(), Stop> {
        let modules = self.modules;
        let others = modules.0.iter().filter(|it| Some(it.name()) != caller);
        for active in others.filter(|it| it.module.description().serves.admit) {
            let concerns = |it: &&Operation| active.is_touched_by(std::slice::from_ref(*it));
            let visible: Vec<Operation> = operations.iter().filter(concerns).cloned().collect();
            if visible.is_empty() {
                continue;
            }
            check_count(visible.len())?;
            let admitted = self.run(active, |module, access, moment, fuel| {
                module.admit(access, visible, moment, fuel)
            });
            match admitted {
                Err(Stop::Rejected(_)) if active.is_optional() => {}
                // A rejection by the module is not a failure: it holds under every policy.
                admitted => admitted?.map_err(Stop::Rejected)?,
            }
        }
        Ok(())
    }

    /// The changes to keys that reacting modules cover, with the previous values, which are read
    /// once for all modules.
    fn events(&self, execution: &Execution) -> Result<BTreeMap<Bytes, TouchedKey>, Stop> {
        let modules = self.modules;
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
                    return Err(Stop::Rejected(Rejection { code: INTERNAL, message }));
                }
                Err(CallError::Local(failure)) => return Err(ApplyFailure::from(failure).into()),
            };
            let values = current.iter().chain(&previous).map(|kv| kv.value.len());
            bytes += key.len() + values.sum::<usize>();
            if bytes > limits::MODULE_EVENT_BYTES {
                let limit = limits::MODULE_EVENT_BYTES;
                return Err(over_limit(format!(
                    "more than {limit} bytes of keys and values that modules look at"
                )));
            }
            events.insert(key.clone(), TouchedKey { key, current, previous });
        }
        Ok(events)
    }

    /// Runs the `react` hooks, and returns the keys that they write.
    fn react(&mut self, events: &BTreeMap<Bytes, TouchedKey>) -> Result<Written, Stop> {
        let modules = self.modules;
        let mut added = Written::default();
        for active in modules.reacting() {
            let covered = events.values().filter(|event| active.covers(&event.key));
            let visible: Vec<TouchedKey> = covered.cloned().collect();
            if visible.is_empty() {
                continue;
            }
            let reaction = self.run(active, |module, access, moment, fuel| {
                let written = module.react(access, visible, moment, fuel)?;
                let taken = |key: &Bytes| events.contains_key(key) || added.keys.contains_key(key);
                match written.keys.keys().any(taken) {
                    true => Err(Fault::new("it wrote a key that the entry itself writes").into()),
                    false => Ok(written),
                }
            });
            let written = match reaction {
                Err(Stop::Rejected(rejection)) if self.ends_leases => {
                    log_missed_reaction(&rejection);
                    continue;
                }
                Err(Stop::Rejected(_)) if active.is_optional() => continue,
                reaction => reaction?,
            };
            added.keys.extend(written.keys);
            self.effects.rows.push((active.name().to_owned(), written.rows));
        }
        Ok(added)
    }

    /// Modules never read through a machine on probation, because its faults would be charged to
    /// them.
    fn keys(&self) -> Result<MachineKeys, ApplyFailure> {
        let reader = match self.base.slots.on_probation {
            true => self.base.previous()?.reader(),
            false => self.base.machine.reader(),
        };
        Ok(MachineKeys { view: self.base.view(), reader })
    }

    fn access(&self, active: &ActiveModule) -> Result<Access, ApplyFailure> {
        Ok(Access {
            prefixes: active.prefixes.clone(),
            keys: Box::new(self.keys()?),
            view: self.base.view(),
            table: HOST_TABLE,
            row_prefix: row_prefix(active.name()),
        })
    }

    /// Runs a hook with the remaining fuel, and records whether it failed.
    fn run<T>(
        &mut self,
        active: &ActiveModule,
        run: impl FnOnce(&Module, Access, Moment, &mut u64) -> Result<T, CallError>,
    ) -> Result<T, Stop> {
        let before = self.fuel;
        let access = self.access(active)?;
        let (failure, result) = match run(&active.module, access, self.moment, &mut self.fuel) {
            Ok(done) => (None, Ok(done)),
            Err(CallError::Local(failure)) => return Err(ApplyFailure::from(failure).into()),
            // The module is not at fault if earlier modules left it little fuel.
            Err(CallError::Fault(fault)) if fault.is_out_of_fuel() && before < ENOUGH_FUEL => {
                return Err(over_limit(format!(
                    "several modules, which compute longer than they may in one entry; the last of them is {:?}",
                    active.name()
                )));
            }
            Err(CallError::Fault(fault)) => {
                tracing::warn!(
                    module = active.name(),
                    index = self.moment.index,
                    "module failed: {fault}"
                );
                let stop = Stop::Rejected(active.failed(&fault));
                (Some(fault), Err(stop))
            }
        };
        // An ignored failure in `admit` counts, even if `react` then succeeds.
        let noted = self.effects.runs.entry(active.name().to_owned()).or_default();
        *noted = noted.take().or(failure);
        result
    }

    /// The execution of an entry that did not run the machine.
    fn without_machine(&self, response: Result<Bytes, Rejection>) -> Execution {
        let mut overlay = Overlay::new(self.base.view());
        let outcome = Outcome::from_host(
            response,
            &mut overlay,
            self.moment.revision,
            self.base.environment(),
        );
        Execution::of_host(self.entry, overlay, outcome)
    }

    /// Adds the modules' rows and failure counts to the machine's writes, and to the digest.
    fn finish(self, result: Result<Execution, Stop>) -> Result<Execution, ApplyFailure> {
        let mut execution = match result {
            Ok(execution) => execution,
            Err(Stop::Rejected(rejection)) => self.without_machine(Err(rejection)),
            Err(Stop::Failed(failure)) => return Err(failure),
        };
        let overlay = &mut execution.applied.overlay;
        let is_done = execution.applied.outcomes.iter().all(|outcome| outcome.response.is_ok());
        for (name, rows) in self.effects.rows {
            if is_done {
                module_commands::write_rows(overlay, &name, rows)?;
            }
        }
        for active in &self.modules.0 {
            let slot = match self.effects.runs.get(active.name()) {
                Some(Some(fault)) => {
                    after_failure(&active.slot, fault.stored(self.base.environment()))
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
                    "module disabled after repeated failures"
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

        Ok(execution)
    }
}
