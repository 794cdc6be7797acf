//! The execution state of one entry that involves modules: their fuel and failures, and the entry's
//! outcome.
//!
//! A module that fails changes nothing except its failure count and its missed reactions.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::sync::Arc;

use bytes::Bytes;
use instar_config::{Environment, ModuleRules};
use instar_raft::types::Command;
use instar_runtime::{
    Access, CallError, Fault, Finished, Hook, LocalFailure, Moment, Outcome, QueryError, Rejection,
    Written,
};
use instar_storage::{Overlay, StorageError, Tables};
use proto::instar::log as pb;
use proto::instar::v1::Tenant;
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use super::active::{ActiveModule, ActiveModules};
use super::commands::{self, after_failure, write_slot};
use super::draft::{Checkpoint, Draft};
use super::reader::{MachineReader, Origin, ReadMode, SharedQuerier};
use super::{missed, tenant_rows, timers, versions};
use crate::auth_state;
use crate::command::{Failed, INTERNAL, RESOURCE_EXHAUSTED, reject};
use crate::failure::ApplyFailure;
use crate::limits;

/// A version 1 module that runs out of fuel is charged with a failure only if it started with at
/// least this much.
const ENOUGH_FUEL: u64 = limits::MODULE_FUEL / 2;

/// Why an entry stopped early.
pub(super) enum Stop {
    /// A module or the host has rejected the entry.
    Rejected(Rejection),
    /// The state machine has rejected the entry's latest step, or the host rejects it as the state machine
    /// would under `NOSPACE`.
    RejectedByMachine(Rejection),
    /// A failure that is local to this member.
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

impl From<LocalFailure> for Stop {
    fn from(failure: LocalFailure) -> Self {
        Stop::Failed(failure.into())
    }
}

impl From<Rejection> for Stop {
    fn from(rejection: Rejection) -> Self {
        Stop::Rejected(rejection)
    }
}

impl From<Failed> for Stop {
    fn from(failed: Failed) -> Self {
        match failed {
            Failed::Rejected(rejection) => rejection.into(),
            Failed::Storage(error) => error.into(),
        }
    }
}

/// For the host's own queries to the machine.
impl From<QueryError> for Stop {
    fn from(error: QueryError) -> Self {
        match error {
            QueryError::Rejected(rejection) => rejection.into(),
            QueryError::Failed(CallError::Fault(fault)) => {
                reject(INTERNAL, format!("what modules are told of cannot be read: {fault}")).into()
            }
            QueryError::Failed(CallError::Local(failure)) => failure.into(),
        }
    }
}

/// Rejects a request that exceeds a limit on module work.
fn over_limit(what: String) -> Stop {
    reject(RESOURCE_EXHAUSTED, format!("this request touches {what}")).into()
}

pub(super) fn check_count(count: usize) -> Result<(), Stop> {
    let limit = limits::MODULE_EVENTS;
    if count <= limit {
        return Ok(());
    }
    Err(over_limit(format!(
        "{count} keys that modules look at; {limit} are allowed at once: do it in parts"
    )))
}

pub(super) fn check_bytes(bytes: usize) -> Result<(), Stop> {
    let limit = limits::MODULE_EVENT_BYTES;
    if bytes <= limit {
        return Ok(());
    }
    Err(over_limit(format!("more than {limit} bytes of keys and values that modules look at")))
}

/// One run of a hook.
struct Usage<'a> {
    module: &'a ActiveModule,
    fuel_used: u64,
    end: End,
}

enum End {
    Succeeded,
    Failed(Fault),
    /// The module ran out of fuel because earlier runs had used the budget, so this is not counted as its failure.
    Starved,
}

pub(super) struct EntryContext<'a, 'b> {
    pub draft: &'b mut Draft<'a>,
    pub modules: &'a ActiveModules,
    pub index: u64,
    pub time_ms: u64,
    pub origin: Origin,
    /// Whether the entry ends leases. If so, a reaction that fails cannot reject it.
    pub ends_leases: bool,
    /// Whether the entry is a transaction with several procedure calls. Calls to one module share its fuel.
    pub has_several_calls: bool,
    /// The state before the entry.
    pub start: Checkpoint,
    /// Whether the leader has found no disk space for new data.
    pub disks_are_full: bool,
    /// The memory of the smallest member, if that limits the entry's reactions.
    pub least_memory_mib: Option<NonZeroU32>,
    /// The wall-clock time that the leader put in the entry.
    wall_time_ms: u64,
    /// The wall-clock time, if a module asked for it.
    told_wall_time_ms: Option<u64>,
    usage: Vec<Usage<'a>>,
    /// The index of the first run in `usage` that counts against the modules' fuel. Renewing the fuel moves
    /// this index to the end.
    charged_from: usize,
    /// Each module that has missed a reaction, and the revision of those changes.
    missed: Vec<(&'a ActiveModule, u64)>,
}

/// An executed entry.
pub(super) struct Executed {
    pub outcome: Outcome,
    /// Whether a module's stored record (`ModuleSlot`) was written, so that the modules must be reloaded.
    pub has_changed_modules: bool,
}

impl<'a, 'b> EntryContext<'a, 'b> {
    pub fn new(
        draft: &'b mut Draft<'a>,
        modules: &'a ActiveModules,
        command: &instar_runtime::Entry,
        origin: Origin,
        stamped: &Command,
    ) -> Result<Self, LocalFailure> {
        assert!(draft.steps.is_empty(), "the steps of the previous entry are in its outcome");
        let rules = draft.context.module_rules();
        Ok(EntryContext {
            start: draft.checkpoint()?,
            disks_are_full: stamped.disks_are_full && rules.obeys_full_disks,
            least_memory_mib: stamped.least_memory_mib.filter(|_| rules.limits_reaction_memory),
            draft,
            modules,
            index: command.index,
            time_ms: command.time_ms,
            origin,
            ends_leases: false,
            has_several_calls: false,
            wall_time_ms: stamped.wall_time_ms,
            told_wall_time_ms: None,
            usage: Vec::new(),
            charged_from: 0,
            missed: Vec::new(),
        })
    }

    pub fn environment(&self) -> Environment {
        self.draft.context.environment()
    }

    pub fn rules(&self) -> &'static ModuleRules {
        self.draft.context.module_rules()
    }

    /// Whether the client's permissions must be checked before a module runs.
    pub fn checks_permissions(&self) -> Result<bool, Stop> {
        let tables = self.draft.tables()?;
        Ok(self.rules().checks_permissions && auth_state::is_enabled_in(tables.base(), &**tables)?)
    }

    /// The revision that clients would be told now.
    pub fn revision(&self) -> u64 {
        self.draft.revision.max(self.rules().empty_store_revision)
    }

    /// Runs one step of the machine, and returns its response.
    pub fn run_machine(&mut self, command: Bytes) -> Result<Bytes, Stop> {
        let command = instar_runtime::Entry { index: self.index, time_ms: self.time_ms, command };
        self.draft.run_machine(&[command])?;
        let outcome = self.draft.steps.last().ok_or(LocalFailure::Broken)?;
        outcome.response.clone().map_err(Stop::RejectedByMachine)
    }

    /// A reader of the state after the last step.
    pub fn reader(&self, mode: ReadMode) -> Result<MachineReader<Overlay>, Stop> {
        self.reader_of(self.draft.tables()?.clone(), mode)
    }

    /// Modules never read through a machine on probation, because its faults would be charged to
    /// them.
    pub fn reader_of<T: Tables>(
        &self,
        tables: Arc<T>,
        mode: ReadMode,
    ) -> Result<MachineReader<T>, Stop> {
        let context = self.draft.context;
        let previous = if context.slots.on_probation { Some(context.previous()?) } else { None };
        let machine = previous.as_ref().unwrap_or(context.machine);
        let querier = match mode {
            // The machine's fuel is the same on all members only in a fresh instance.
            ReadMode::Metered => SharedQuerier::new(machine),
            _ => self.modules.querier(machine),
        };
        let (revision, origin) = (self.revision(), self.origin.clone());
        Ok(MachineReader {
            tables,
            querier,
            mode,
            revision,
            origin,
            wall_time_ms: self.wall_time_ms,
        })
    }

    fn access(&self, module: &ActiveModule, mode: ReadMode) -> Result<Access, Stop> {
        let tables = self.draft.tables()?.clone();
        let environment = self.environment();
        if module.is_version_1() && !matches!(mode, ReadMode::Page(_)) {
            // Such an entry is alone in its batch, so the committed view is the state before it.
            let reader = self.reader_of(self.draft.context.view(), ReadMode::Metered)?;
            return Ok(module.access(Box::new(reader), tables, 0, environment));
        }
        let earlier_runs = self.usage.len() as u64;
        let seed =
            [self.index, self.time_ms, self.wall_time_ms, earlier_runs].map(u64::to_le_bytes);
        let seed = xxh3_128(seed.as_flattened());
        let reader = self.reader(mode)?;
        Ok(module.access(Box::new(reader), tables, seed, environment))
    }

    /// Modules of version 1 share one budget. Others have their own.
    pub fn fuel_left(&self, module: &ActiveModule) -> u64 {
        let charged = self.usage[self.charged_from..].iter();
        if module.is_version_1() {
            let shared = charged.filter(|it| it.module.is_version_1());
            limits::MODULE_FUEL - shared.map(|it| it.fuel_used).sum::<u64>()
        } else {
            let own = charged.filter(|it| std::ptr::eq(it.module, module));
            module.settings.fuel - own.map(|it| it.fuel_used).sum::<u64>()
        }
    }

    /// Gives every module its full fuel again, for the next page of a large request.
    pub fn renew_fuel(&mut self) {
        self.charged_from = self.usage.len();
    }

    /// Runs a hook that reads the state after the last step.
    pub fn run(&mut self, module: &'a ActiveModule, hook: Hook<'_>) -> Result<Finished, Stop> {
        self.run_checked(module, hook, self.revision(), ReadMode::Before(None), |_| Ok(()))
    }

    /// Runs a hook that reads `revision` through `mode`, and records whether it failed. It also
    /// fails if `check` finds fault with its writes.
    pub fn run_checked(
        &mut self,
        module: &'a ActiveModule,
        hook: Hook<'_>,
        revision: u64,
        mode: ReadMode,
        check: impl FnOnce(&Written) -> Result<(), Fault>,
    ) -> Result<Finished, Stop> {
        let access = self.access(module, mode)?;
        let index = self.index.saturating_add(self.modules.index_offset);
        let moment = Moment { index, time_ms: self.time_ms, revision };
        let budget = self.fuel_left(module);
        let mut fuel = budget;
        let result = module.code.run(hook, access, moment, &mut fuel);
        assert!(fuel <= budget, "a module cannot gain fuel");
        let fuel_used = budget - fuel;
        let finished = match result {
            Ok(finished) => finished,
            Err(CallError::Local(failure)) => return Err(failure.into()),
            Err(CallError::Fault(fault)) => return Err(self.fail(module, fault, budget, fuel_used)),
        };
        self.told_wall_time_ms = self.told_wall_time_ms.or(finished.wall_time_ms);
        let written = &finished.written;
        if let Err(fault) =
            self.modules.mounts().check_writes(written).and_then(|()| check(written))
        {
            return Err(self.fail(module, fault, budget, fuel_used));
        }
        self.usage.push(Usage { module, fuel_used, end: End::Succeeded });
        Ok(finished)
    }

    /// Records a run that began with `budget` and ended in a fault. Returns its rejection.
    fn fail(
        &mut self,
        module: &'a ActiveModule,
        mut fault: Fault,
        budget: u64,
        fuel_used: u64,
    ) -> Stop {
        if fault.is_out_of_fuel()
            && let Some(stop) = self.starvation(module, budget)
        {
            module
                .code
                .log_error(self.index, "out of fuel, which earlier runs for the request had used");
            self.usage.push(Usage { module, fuel_used, end: End::Starved });
            return stop;
        }
        let name = module.name();
        if !module.is_version_1() {
            fault = fault.with_budget_advice(name, "--fuel", module.settings.fuel);
        }
        module.code.log_failure(self.index, &fault);
        let rejection = commands::failed(name, &fault);
        self.usage.push(Usage { module, fuel_used, end: End::Failed(fault) });
        rejection.into()
    }

    /// The rejection for a module that ran out of fuel, if earlier runs left it so small a `budget`
    /// that it is not at fault.
    fn starvation(&self, module: &ActiveModule, budget: u64) -> Option<Stop> {
        let name = module.name();
        if module.is_version_1() && budget < ENOUGH_FUEL {
            return Some(over_limit(format!(
                "several modules, which compute longer than they may in one entry; the last of them is {name:?}"
            )));
        }
        if !module.is_version_1() && self.has_several_calls && budget < module.settings.fuel {
            let message = format!(
                "the calls of this transaction need more fuel than the module {name:?} has for one \
                 request: make fewer at once, or raise its --fuel"
            );
            return Some(reject(RESOURCE_EXHAUSTED, message).into());
        }
        None
    }

    /// Notes that the changes of a revision are applied without all of a module's reaction.
    pub fn miss_reaction(&mut self, module: &'a ActiveModule, revision: u64) {
        if self.rules().records_missed_reactions {
            self.missed.push((module, revision));
        }
    }

    /// Writes a module's private rows and timers.
    pub fn store(&mut self, module: &ActiveModule, written: Written) -> Result<(), Stop> {
        self.store_for(module, written, None)
    }

    /// Like [`Self::store`], for a call that a tenant may have made.
    pub fn store_for(
        &mut self,
        module: &ActiveModule,
        written: Written,
        tenant: Option<&Tenant>,
    ) -> Result<(), Stop> {
        let overlay = self.draft.overlay()?;
        tenant_rows::record(overlay, module.name(), &written, tenant)?;
        commands::write_rows(overlay, &module.row_prefix, written.rows)?;
        for (name, timer) in written.timers {
            timers::write(overlay, module.name(), &name, timer, self.time_ms)?;
        }
        Ok(())
    }

    /// Ends the entry with this response, or undoes it. Adds the modules' failure counts.
    pub fn finish(mut self, result: Result<Bytes, Stop>) -> Result<Executed, ApplyFailure> {
        let is_one_rejected_step =
            matches!(&self.draft.steps[..], [only] if only.response.is_err());
        let response = match result {
            Ok(body) => Ok(body),
            // The machine has written nothing, and its outcome may have rolled it back.
            Err(Stop::RejectedByMachine(rejection)) if is_one_rejected_step => Err(rejection),
            Err(Stop::Rejected(rejection) | Stop::RejectedByMachine(rejection)) => {
                self.draft.roll_back(self.start)?;
                self.draft.host_step(Err(rejection.clone()))?;
                Err(rejection)
            }
            Err(Stop::Failed(failure)) => return Err(failure),
        };
        let has_changed_modules = self.write_failure_counts()?;
        let overlay = self.draft.overlay()?;
        if let Some(time_ms) = self.told_wall_time_ms {
            commands::write_wall_clock(overlay, time_ms)?;
        }
        let written = overlay.finish_entry();
        let mut digest = Xxh3::new();
        self.draft.steps.iter().for_each(|step| digest.update(&step.digest.to_le_bytes()));
        digest.update(&written.to_le_bytes());
        digest.update(response.as_deref().unwrap_or_default());
        let merged = self.draft.steps.drain(..).reduce(|mut earlier, mut later| {
            earlier.events.append(&mut later.events);
            let task_pending = earlier.task_pending || later.task_pending;
            Outcome { events: earlier.events, task_pending, ..later }
        });
        let merged = merged.ok_or(LocalFailure::Broken)?;
        assert!(response.is_ok() || merged.events.is_empty(), "a rejected entry changes no key");
        let module_fuel = self.usage.iter().map(|it| it.fuel_used).sum();
        Ok(Executed {
            outcome: Outcome { response, digest: digest.digest128(), module_fuel, ..merged },
            has_changed_modules,
        })
    }

    /// Counts a failure for each module that failed, even if it later succeeded, and resets the
    /// count of the others that ran. Also records missed reactions. Returns whether a slot changed.
    fn write_failure_counts(&mut self) -> Result<bool, ApplyFailure> {
        let environment = self.environment();
        let mut has_changed = false;
        for module in self.modules.iter() {
            let mut own = self.usage.iter().filter(|it| std::ptr::eq(it.module, module));
            let has_succeeded = own.clone().any(|it| matches!(it.end, End::Succeeded));
            let fault = own.find_map(|it| match &it.end {
                End::Failed(fault) => Some(fault),
                End::Succeeded | End::Starved => None,
            });
            // Changes that were undone afterwards need no reaction.
            let missed = self.missed.iter().filter(|(it, revision)| {
                std::ptr::eq(*it, module) && *revision <= self.draft.revision
            });
            let missed = BTreeSet::from_iter(missed.map(|(_, revision)| *revision));
            let mut slot = match fault {
                Some(fault) => after_failure(&module.slot, fault.stored(environment)),
                None if has_succeeded && module.slot.failures > 0 => {
                    pb::ModuleSlot { failures: 0, ..module.slot.clone() }
                }
                None if !missed.is_empty() => module.slot.clone(),
                None => continue,
            };
            missed::record(&mut slot, &missed, fault.map_or("", |it| it.stored(environment)));
            if let Some(revision) = missed.last() {
                let text = format!("missed its reaction to the changes of revision {revision}");
                module.code.log_error(self.index, &text);
            }
            if !slot.enabled {
                versions::pass_over_others(self.draft.overlay()?, &slot)?;
            }
            if !slot.enabled && !self.draft.context.is_dry_run() {
                tracing::error!(
                    module = slot.name,
                    failures = slot.failures,
                    "module disabled after repeated failures"
                );
            }
            write_slot(self.draft.overlay()?, &slot)?;
            has_changed = true;
        }
        Ok(has_changed)
    }
}
