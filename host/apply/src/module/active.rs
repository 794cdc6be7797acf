//! The enabled modules, compiled and initialised, and which entries involve them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use bytes::Bytes;
use instar_config::{Environment, ModuleRules};
use instar_env::thread;
use instar_metrics::metrics;
use instar_raft::types::{Command, Entry};
use instar_runtime::{
    Access, CallError, ComponentRegistry, Configured, Hooks, Machine, Module, Moment, Operation,
    QueryError, Rejection, StateReader, split_path,
};
use instar_storage::host_table::HOST_TABLE;
use instar_storage::{Overlay, StorageError, Tables, View};
use parking_lot::Mutex;
use proto::instar::log as pb;
use proto::instar::log::host_command::Kind;
use proto::instar::v1::FailurePolicy;

use super::commands::{module_slots, row_prefix};
use super::conventions::{self, NoState};
use super::former_mounts::{self, FormerMounts};
use super::kv_access::{Effects, Requested, effects, touches};
use super::mounts::Mounts;
use super::reader::SharedQuerier;
use super::settings::Settings;
use crate::compile::compile;
use crate::entries::{command_of, host_command_of, kind_of};
use crate::failure::ApplyFailure;
use crate::host_table::{self, MachineDigest};
use crate::limits::MODULE_HOST_QUERY_FUEL;
use crate::machine::environment;

/// The query in which a module names the procedures that replace others in a transaction.
const TRANSACTIONS_QUERY: &str = "instar.transactions";

/// The enabled modules, in name order.
#[derive(Default)]
pub struct ActiveModules {
    modules: Vec<ActiveModule>,
    /// The mounts of all modules, including disabled ones.
    mounts: Mounts,
    former_mounts: FormerMounts,
    /// What the modules see added to the log index.
    pub(super) index_offset: u64,
    /// The state's environment. `None` if they were not loaded from a state.
    environment: Option<Environment>,
    /// The instance that serves their reads, and the machine that it belongs to.
    querier: Mutex<Option<(MachineDigest, SharedQuerier)>>,
}

pub(super) struct ActiveModule {
    pub slot: pb::ModuleSlot,
    pub settings: Settings,
    pub code: Configured,
    pub prefixes: Arc<[Bytes]>,
    pub row_prefix: Bytes,
    /// Its response to [`TRANSACTIONS_QUERY`], which depends only on its code and settings.
    in_transactions: OnceLock<BTreeMap<String, String>>,
}

/// What an entry asks of the modules.
pub(super) enum Work {
    /// A request for the machine, with its possible effects.
    Request(Bytes, Effects),
    /// A put or a transaction with a put under a mount.
    Mounted(Bytes),
    /// A request with a put under a former mount.
    Unmounted(Rejection),
    Call(pb::CallModule),
    Timer(pb::FireTimer),
}

fn index_offset(tables: &impl Tables) -> Result<u64, StorageError> {
    Ok(match host_table::row::<pb::IndexOffset>(tables, host_table::INDEX_OFFSET_ROW)? {
        Some(row) if environment_of(tables)?.rules().modules.offsets_index => row.offset,
        _ => 0,
    })
}

/// The index of a view's last entry, as modules see it.
pub(super) fn index_of(view: &View) -> Result<u64, StorageError> {
    Ok(view.applied_state().applied_index().saturating_add(index_offset(view)?))
}

impl ActiveModules {
    /// Loads the modules that the state lists as enabled. After a restart or a snapshot install
    /// they are compiled and initialised here, which blocks applying.
    pub fn load(
        tables: &impl Tables,
        registry: &Arc<ComponentRegistry>,
    ) -> Result<Self, ApplyFailure> {
        let slots = module_slots(tables)?;
        compile_missing(tables, registry, &slots)?;
        for slot in &slots {
            metrics().modules.set_state(&slot.name, slot.enabled, slot.failures);
        }
        Self::of_slots(tables, registry, slots)
    }

    /// Loads the modules so that their runs leave no log line or count. It leaves out those of version 1, and
    /// returns the names of such modules that have hooks: they have few instances, and the apply thread needs one.
    pub(super) fn for_dry_run(
        view: &View,
        registry: &Arc<ComponentRegistry>,
    ) -> Result<(Self, Vec<String>), ApplyFailure> {
        let mut loaded = Self::of_slots(view, registry, module_slots(view)?)?;
        loaded.modules.iter_mut().for_each(|module| module.code.stop_recording());
        let left_out = loaded.modules.extract_if(.., |module| module.is_version_1());
        let with_hooks = left_out.filter(|it| it.serves().admit || it.serves().react);
        let names = with_hooks.map(|module| module.name().to_owned()).collect();
        Ok((loaded, names))
    }

    fn of_slots(
        tables: &impl Tables,
        registry: &Arc<ComponentRegistry>,
        slots: Vec<pb::ModuleSlot>,
    ) -> Result<Self, ApplyFailure> {
        let mounts = Mounts::of(&slots);
        let mut modules = Vec::new();
        for slot in slots {
            if slot.enabled {
                // `init` succeeded when the slot was written, so a failure now is this member's.
                let active = ActiveModule::load(tables, registry, slot)?;
                modules.push(active.map_err(|it| ApplyFailure::CannotRun(it.message))?);
            }
        }
        let environment = Some(environment_of(tables)?);
        let former_mounts = FormerMounts::read(tables)?;
        let (index_offset, querier) = (index_offset(tables)?, Mutex::default());
        Ok(Self { modules, mounts, former_mounts, index_offset, environment, querier })
    }

    /// Loads the enabled modules of `overlay`, if they, or anything that they depend on, have changed.
    pub fn reload(
        &self,
        overlay: &Overlay,
        registry: &Arc<ComponentRegistry>,
    ) -> Result<Option<Self>, ApplyFailure> {
        let slots = module_slots(overlay)?;
        if slots.iter().filter(|slot| slot.enabled).eq(self.iter().map(|it| &it.slot))
            && Mounts::of(&slots) == self.mounts
            && FormerMounts::read(overlay)? == self.former_mounts
            && index_offset(overlay)? == self.index_offset
            && Some(environment_of(overlay)?) == self.environment
        {
            return Ok(None);
        }
        Self::load(overlay, registry).map(Some)
    }

    fn rules(&self) -> &'static ModuleRules {
        &self.environment.unwrap_or(Environment::OLDEST).rules().modules
    }

    pub(crate) fn len(&self) -> usize {
        self.modules.len()
    }

    pub(crate) fn mounts(&self) -> &Mounts {
        &self.mounts
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &ActiveModule> + Clone {
        self.modules.iter()
    }

    pub(super) fn named(&self, name: &str) -> Option<&ActiveModule> {
        self.iter().find(|it| it.name() == name)
    }

    /// The modules that export `react`.
    pub(super) fn reacting(&self) -> impl Iterator<Item = &ActiveModule> {
        self.iter().filter(|it| it.serves().react)
    }

    /// A warm querier of `machine`.
    pub(super) fn querier(&self, machine: &Machine) -> SharedQuerier {
        let mut kept = self.querier.lock();
        kept.take_if(|(digest, _)| *digest != machine.digest());
        kept.get_or_insert_with(|| (machine.digest(), SharedQuerier::new(machine))).1.clone()
    }

    /// Whether a module must see this entry.
    pub(crate) fn are_involved_in(&self, entry: &Entry) -> bool {
        self.work_of(entry).is_some()
    }

    /// The number of leading entries that concern only the machine.
    pub(crate) fn plain_entries(&self, entries: &[Entry]) -> usize {
        let is_plain = |entry| host_command_of(entry).is_none() && !self.are_involved_in(entry);
        entries.iter().take_while(|entry| is_plain(entry)).count()
    }

    /// Depends only on the entry, the enabled modules, the mounts and the environment.
    pub(super) fn work_of(&self, entry: &Entry) -> Option<Work> {
        self.work_of_command(command_of(entry)?)
    }

    pub(super) fn work_of_command(&self, command: &Command) -> Option<Work> {
        if command.for_host {
            return match kind_of(command)? {
                Kind::CallModule(call) => Some(Work::Call(call)),
                Kind::FireTimer(timer) => Some(Work::Timer(timer)),
                _ => None,
            };
        }
        let mut watching =
            self.iter().filter(|it| it.serves().admit || it.serves().react).peekable();
        let is_watched = watching.peek().is_some();
        let former = self.former_mounts.at(command.time_ms);
        if !is_watched && self.mounts.is_empty() && former.clone().next().is_none() {
            return None;
        }
        let is_call = |it: &Requested| match &it.operation {
            Operation::Put { key, .. } => self.mounts.find(key).is_some(),
            Operation::Delete { .. } => false,
        };
        let effects = effects(&command.request);
        if let Effects::Operations(requested) = &effects
            && let Some(rejection) =
                requested.iter().filter(|it| !is_call(it)).find_map(|it| match &it.operation {
                    Operation::Put { key, .. } => former_mounts::rejection(former.clone(), key),
                    Operation::Delete { .. } => None,
                })
        {
            return Some(Work::Unmounted(rejection));
        }
        let is_involved = match &effects {
            Effects::Operations(requested) if requested.iter().any(is_call) => {
                return Some(Work::Mounted(command.request.clone()));
            }
            Effects::Nothing => false,
            Effects::Unknown => self.rules().rejects_undecodable_requests,
            Effects::OfLeases { is_expiry } => {
                let is_admitted = self.rules().admits_revocations;
                (is_watched && is_admitted && !is_expiry) || self.reacting().next().is_some()
            }
            Effects::Operations(requested) => {
                watching.any(|module| requested.iter().any(|it| module.sees(&it.operation)))
            }
        };
        if is_involved { Some(Work::Request(command.request.clone(), effects)) } else { None }
    }
}

impl ActiveModule {
    /// Compiles and initialises a module. The rejection is that of its `init`.
    pub fn load(
        tables: &impl Tables,
        registry: &Arc<ComponentRegistry>,
        slot: pb::ModuleSlot,
    ) -> Result<Result<Self, Rejection>, ApplyFailure> {
        let settings = Settings::of(slot.settings.as_ref());
        let module = obtain(tables, registry, &slot)?;
        let environment = environment_of(tables)?;
        let code = match module.configure(&settings.config, settings.memory_bytes, environment) {
            Ok(code) => code,
            Err(QueryError::Rejected(rejection)) => return Ok(Err(rejection)),
            Err(QueryError::Failed(CallError::Local(failure))) => return Err(failure.into()),
            Err(error) => return Err(ApplyFailure::CannotRun(error.to_string())),
        };
        let (prefixes, row_prefix) = (slot.prefixes.clone().into(), row_prefix(&slot.name).into());
        let in_transactions = OnceLock::new();
        Ok(Ok(ActiveModule { slot, settings, code, prefixes, row_prefix, in_transactions }))
    }

    /// The procedure that a transaction runs for `procedure`, with the same path.
    pub fn procedure_in_transaction(
        &self,
        procedure: &str,
        view: Arc<View>,
    ) -> Result<String, ApplyFailure> {
        let replacements = match self.in_transactions.get() {
            Some(known) => known,
            None => {
                let environment = environment_of(&*view)?;
                let access = self.access(Box::new(NoState), view, 0, environment);
                let moment = Moment { index: 0, time_ms: 0, revision: 0 };
                let fuel = MODULE_HOST_QUERY_FUEL;
                let asked = conventions::ask(&self.code, access, moment, TRANSACTIONS_QUERY, fuel)?;
                self.in_transactions.get_or_init(|| asked.unwrap_or_default())
            }
        };
        let (name, path) = split_path(procedure);
        Ok(format!("{}{path}", replacements.get(name).map_or(name, String::as_str)))
    }

    pub fn name(&self) -> &str {
        &self.slot.name
    }

    pub fn serves(&self) -> Hooks {
        self.code.description().serves
    }

    pub fn is_version_1(&self) -> bool {
        self.code.description().interface == 1
    }

    pub fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    pub fn sees(&self, operation: &Operation) -> bool {
        self.prefixes.iter().any(|prefix| touches(operation, prefix))
    }

    /// Whether a request proceeds when this module fails in `admit` or `react`.
    pub fn is_optional(&self) -> bool {
        self.slot.failure_policy() == FailurePolicy::Ignore
    }

    pub fn access(
        &self,
        reader: Box<dyn StateReader>,
        tables: Arc<dyn Tables + Send + Sync>,
        seed: u128,
        environment: Environment,
    ) -> Access {
        let (prefixes, row_prefix) = (self.prefixes.clone(), self.row_prefix.clone());
        Access { prefixes, reader, tables, table: HOST_TABLE, row_prefix, seed, environment }
    }
}

pub(super) fn environment_of(tables: &impl Tables) -> Result<Environment, StorageError> {
    Ok(environment::of(&host_table::slots(tables)?))
}

fn digest_of(slot: &pb::ModuleSlot) -> Result<MachineDigest, ApplyFailure> {
    slot.digest.as_ref().try_into().map_err(|_| lost(slot))
}

fn lost(slot: &pb::ModuleSlot) -> ApplyFailure {
    ApplyFailure::CannotRun(format!("the component of the module {:?} is missing", slot.name))
}

fn component_of(tables: &impl Tables, slot: &pb::ModuleSlot) -> Result<Vec<u8>, ApplyFailure> {
    host_table::component(tables, &digest_of(slot)?)?.ok_or_else(|| lost(slot))
}

fn obtain(
    tables: &impl Tables,
    registry: &Arc<ComponentRegistry>,
    slot: &pb::ModuleSlot,
) -> Result<Module, ApplyFailure> {
    match registry.compiled_module(&digest_of(slot)?) {
        Some(module) => Ok(module),
        None => compile_module(registry, &slot.name, component_of(tables, slot)?),
    }
}

fn compile_module(
    registry: &Arc<ComponentRegistry>,
    name: &str,
    component: Vec<u8>,
) -> Result<Module, ApplyFailure> {
    let registry = registry.clone();
    compile(&format!("the module {name:?}"), move || registry.compile_module(&component))
}

/// Compiles the enabled modules that this process lacks, on all cores. Without a cache, as after a
/// restore, that takes seconds per module, so the log says what the member is waiting for.
fn compile_missing(
    tables: &impl Tables,
    registry: &Arc<ComponentRegistry>,
    slots: &[pb::ModuleSlot],
) -> Result<(), ApplyFailure> {
    let mut missing = Vec::new();
    for slot in slots.iter().filter(|slot| slot.enabled) {
        if registry.compiled_module(&digest_of(slot)?).is_none() {
            missing.push((slot.name.as_str(), component_of(tables, slot)?));
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    tracing::info!(
        modules = missing.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(","),
        "not ready until the modules are loaded; compiling one that is not cached takes seconds"
    );
    // The largest is taken first, so that the threads end together.
    missing.sort_by_key(|(_, component)| component.len());
    let environment = environment_of(tables)?;
    let threads = thread::cores().min(crate::limits::MODULE_LOAD_THREADS).min(missing.len());
    let left = AtomicUsize::new(missing.len());
    let missing = Mutex::new(missing);
    let next = || missing.lock().pop();
    let work = |_| {
        while let Some((name, component)) = next() {
            let started = Instant::now();
            let module = compile_module(registry, name, component)?;
            compile(&format!("the module {name:?}"), move || module.compile(environment))?;
            let left = left.fetch_sub(1, Ordering::Relaxed) - 1;
            tracing::info!(module = name, took = ?started.elapsed(), left, "loaded a module");
        }
        Ok(())
    };
    let cannot = |reason| ApplyFailure::CannotRun(format!("cannot compile the modules: {reason}"));
    let results = thread::map_in_parallel("compile", 0..threads, work);
    let mut results = results.map_err(|error| cannot(error.to_string()))?.into_iter();
    results.try_for_each(|result| result.map_err(|_| cannot("a thread panicked".to_owned()))?)
}

/// Runs `init` for all enabled modules after the environment has changed. If a module rejects, the
/// command that changed the environment must be rejected too.
pub(crate) fn try_init_enabled(
    overlay: &Overlay,
    registry: &Arc<ComponentRegistry>,
) -> Result<Result<(), Rejection>, ApplyFailure> {
    for slot in module_slots(overlay)?.into_iter().filter(|slot| slot.enabled) {
        if let Err(mut rejection) = ActiveModule::load(overlay, registry, slot)? {
            rejection.message += "; replace or disable the module, then finalise the upgrade";
            return Ok(Err(rejection));
        }
    }
    Ok(Ok(()))
}
