//! Components that became machines.

pub(crate) mod abi;
pub(crate) mod apply;
pub(crate) mod apply_instance;
pub(crate) mod batch;
pub(crate) mod codec;
pub(crate) mod host_state;
pub(crate) mod imports;
pub(crate) mod instance;
#[cfg(any(feature = "native-guest", test))]
#[cfg_attr(not(feature = "native-guest"), allow(dead_code, reason = "tests need a part of it"))]
pub(crate) mod native;
pub(crate) mod outcome;
pub(crate) mod query;
pub(crate) mod steps;
pub(crate) mod wit_version;

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use instar_config::Environment;
use instar_config::limits::COMPONENT_BYTES;
use instar_storage::{TableId, component_digest};
use wasmtime::Engine;
use wasmtime::component::{Component, InstancePre, Linker};

use super::engine::validate::{Exports, check_preamble};
use super::engine::{self, Guests, cache};
use super::module::{self, Module, ModuleState, Telemetry};
use super::{Budget, Budgets, CallError, Description, LocalFailure, RuntimeError};
use apply_instance::Applying;
use host_state::{HostState, Source};
use imports::Applies;
use instance::Instance;
use query::Querier;
use wit_version::Contract;

/// The engines, and what machines and modules may reach through them. One a process.
pub struct Runtime {
    engine: Engine,
    linker: Linker<HostState>,
    applying_linker: Linker<HostState>,
    module_engine: Engine,
    module_linker: Linker<ModuleState>,
    cache_dir: Option<PathBuf>,
    /// Whether others use the cache, too.
    is_cache_shared: bool,
    budgets: Budgets,
}

impl Runtime {
    /// Sets the engine up. `cache_dir` is where compiled components are kept; without it, each is compiled at every
    /// start, which takes a second or so.
    ///
    /// # Errors
    ///
    /// [`RuntimeError::Engine`]: this machine cannot run it; mostly too little address space.
    pub fn new(cache_dir: Option<PathBuf>) -> Result<Self, RuntimeError> {
        Self::with_budgets(cache_dir, Budgets::PINNED)
    }

    /// As [`Self::new`], with a cache that other processes use as well. Nothing is deleted from it.
    ///
    /// # Errors
    ///
    /// As [`Self::new`].
    pub fn with_shared_cache(cache_dir: PathBuf) -> Result<Self, RuntimeError> {
        Ok(Runtime { is_cache_shared: true, ..Self::new(Some(cache_dir))? })
    }

    /// As [`Self::new`], with budgets of the caller's: for tests, which have no time to use up the pinned ones.
    pub fn with_budgets(
        cache_dir: Option<PathBuf>,
        budgets: Budgets,
    ) -> Result<Self, RuntimeError> {
        let broken = |error: wasmtime::Error| RuntimeError::Engine(format!("{error:#}"));
        let engine = engine::engine(Guests::Machines).map_err(broken)?;
        let linker = imports::linker(&engine, Applies::No).map_err(broken)?;
        let applying_linker = imports::linker(&engine, Applies::Yes).map_err(broken)?;
        let module_engine = engine::engine(Guests::Modules).map_err(broken)?;
        let mut module_linker = Linker::new(&module_engine);
        module::add_to_linker(&mut module_linker).map_err(broken)?;
        Ok(Runtime {
            engine,
            linker,
            applying_linker,
            module_engine,
            module_linker,
            cache_dir,
            is_cache_shared: false,
            budgets,
        })
    }

    /// Makes a module of a component, as [`Self::load`] makes a machine.
    ///
    /// # Errors
    ///
    /// Says what of the component does not follow the contract of modules.
    pub fn load_module(
        &self,
        component: &[u8],
        journal: &Arc<Telemetry>,
    ) -> Result<Module, RuntimeError> {
        let (digest, compiled) = self.compiled(&self.module_engine, component)?;
        Module::new(&self.module_engine, &self.module_linker, digest, &compiled, journal)
    }

    /// Deletes what is kept on disk of components that the test refuses, if nobody else may want it.
    pub fn sweep(&self, keep: impl Fn(&[u8; 32]) -> bool) {
        if let Some(folder) = self.cache_dir.as_ref().filter(|_| !self.is_cache_shared)
            && let Err(error) = cache::sweep(folder, keep)
        {
            tracing::warn!(path = %folder.display(), "compiled machines stay though they are of no use: {error}");
        }
    }

    fn compiled(
        &self,
        engine: &Engine,
        component: &[u8],
    ) -> Result<([u8; 32], Component), RuntimeError> {
        if component.len() > COMPONENT_BYTES {
            return Err(RuntimeError::TooLarge { bytes: component.len() });
        }
        check_preamble(component)?;
        let digest = component_digest(component);
        let compiled = cache::compiled(engine, self.cache_dir.as_deref(), &digest, component)
            .map_err(not_compiled)?;
        Ok((digest, compiled))
    }

    /// Makes a machine of a component: checks what it imports and exports, compiles it or takes the compiled form from
    /// the cache, and asks it what it is.
    ///
    /// # Errors
    ///
    /// Says what of the component does not follow the contract.
    pub fn load(&self, component: &[u8]) -> Result<Machine, RuntimeError> {
        let (digest, compiled) = self.compiled(&self.engine, component)?;
        let contract = Contract::of(&self.engine, &compiled)?;
        let exports = Exports::find(&compiled, contract)?;
        let linked = |linker: &Linker<_>| {
            let pre = linker.instantiate_pre(&compiled);
            pre.map_err(|error| RuntimeError::Invalid(format!("{error:#}")))
        };
        let (pre, applying_pre) = (linked(&self.linker)?, linked(&self.applying_linker)?);
        let description = Arc::new(describe(&pre, &exports, self.budgets.brief)?);
        let budgets = self.budgets;
        let standing_by = Mutex::default();
        let inner = Inner { pre, applying_pre, exports, description, digest, budgets, standing_by };
        Ok(Machine {
            inner: Arc::new(inner),
            locked: Arc::default(),
            environment: Environment::OLDEST,
        })
    }
}

/// What the operating system refuses is no fault of the component's.
fn not_compiled(error: wasmtime::Error) -> RuntimeError {
    let reason = format!("{error:#}");
    match error.is::<wasmtime::OutOfMemory>() || error.is::<rustix::io::Errno>() {
        true => RuntimeError::Call(LocalFailure::Resources(reason).into()),
        false => RuntimeError::Invalid(reason),
    }
}

/// Asks a machine what it is, and finds out whether its functions have the contract's types.
fn describe(
    pre: &InstancePre<HostState>,
    exports: &Exports,
    budget: Budget,
) -> Result<Description, RuntimeError> {
    let state = HostState::new(None, Source::Nothing, budget);
    let mut instance = Instance::new(pre, state)?;
    let wrong = |name| {
        move |error: wasmtime::Error| RuntimeError::Export { name, reason: format!("{error:#}") }
    };
    type Replied<T> = (Result<T, abi::Rejection>,);
    type Stepped = (Result<abi::Progress, String>,);
    let it = &mut instance;
    it.typed::<(Vec<u8>, abi::RequestLimits), Replied<abi::Admission>>(&exports.admit)
        .map_err(wrong("admit"))?;
    if it.typed::<(abi::Entry,), ()>(&exports.apply).is_err() {
        it.typed::<(abi::Entry,), (abi::Outcome,)>(&exports.apply).map_err(wrong("apply"))?;
    }
    it.typed::<(Vec<u8>,), Replied<abi::Answered>>(&exports.query).map_err(wrong("query"))?;
    if let Some(figures) = &exports.figures {
        it.typed::<(), (Vec<abi::Figure>,)>(figures).map_err(wrong("figures"))?;
    }
    it.typed::<(), (Option<Vec<u8>>,)>(&exports.next_task).map_err(wrong("next-task"))?;
    it.typed::<(Vec<u8>,), (abi::Progress,)>(&exports.rebuild).map_err(wrong("rebuild"))?;
    it.typed::<(u32, Vec<u8>), Stepped>(&exports.migrate).map_err(wrong("migrate"))?;
    it.typed::<(Vec<u8>,), Stepped>(&exports.check).map_err(wrong("check"))?;
    let describe =
        it.typed::<(), (abi::Description,)>(&exports.describe).map_err(wrong("describe"))?;
    let (description,) = instance.call(&describe, ())?;
    description.try_into()
}

/// A machine, ready to run. Clones are the same machine.
#[derive(Clone)]
pub struct Machine {
    inner: Arc<Inner>,
    locked: Arc<[TableId]>,
    environment: Environment,
}

struct Inner {
    pre: InstancePre<HostState>,
    /// Of instances that apply.
    applying_pre: InstancePre<HostState>,
    exports: Exports,
    description: Arc<Description>,
    digest: [u8; 32],
    budgets: Budgets,
    /// See [`Machine::stand_by`].
    standing_by: Mutex<Option<Applying>>,
}

impl Machine {
    /// The SHA-256 of the component.
    pub fn digest(&self) -> [u8; 32] {
        self.inner.digest
    }

    pub fn description(&self) -> &Description {
        &self.inner.description
    }

    /// The same machine, which fails where it writes to one of these tables: they are of a schema that the rows are not
    /// brought to yet.
    pub fn with_locked(&self, tables: Vec<TableId>) -> Self {
        Machine { locked: tables.into(), ..self.clone() }
    }

    /// The same machine in another execution environment. One that was just loaded is in the oldest.
    pub fn in_environment(self, environment: Environment) -> Self {
        Machine { environment, ..self }
    }

    pub fn environment(&self) -> Environment {
        self.environment
    }

    /// Makes a reader; it takes an instance with its first call.
    pub fn reader(&self) -> Querier {
        Querier::new(self.clone())
    }

    pub(crate) fn budgets(&self) -> &Budgets {
        &self.inner.budgets
    }

    pub(crate) fn exports(&self) -> &Exports {
        &self.inner.exports
    }

    pub(crate) fn standing_by(&self) -> MutexGuard<'_, Option<Applying>> {
        self.inner.standing_by.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The state behind a new instance.
    pub(crate) fn state(&self, source: Source, budget: Budget) -> HostState {
        let mut state = HostState::new(Some(self.inner.description.clone()), source, budget);
        state.locked = self.locked.clone();
        state.environment = self.environment;
        state
    }

    /// Makes an instance.
    pub(crate) fn instance(&self, state: HostState) -> Result<Instance, CallError> {
        Instance::new(&self.inner.pre, state)
    }

    /// Makes an instance that applies.
    pub(crate) fn new_applying(&self) -> Result<Applying, CallError> {
        let state = self.state(Source::Nothing, self.inner.budgets.shared);
        Applying::new(&self.inner.applying_pre, self.inner.exports.apply, state)
    }
}
