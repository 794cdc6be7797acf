//! State machines: compiled components that implement `wit/machine.wit`.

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
use super::engine::{self, GuestKind, cache};
use super::module::{self, Module, ModuleState, Telemetry};
use super::{Budget, Budgets, CallError, Description, LocalFailure, RuntimeError};
use apply_instance::ApplyInstance;
use host_state::{HostState, Source};
use imports::Applies;
use instance::Instance;
use query::Querier;
use wit_version::WitVersion;

/// The engines and linkers for state machines and modules. There is one per process.
pub struct Runtime {
    engine: Engine,
    linker: Linker<HostState>,
    apply_linker: Linker<HostState>,
    module_engine: Engine,
    module_linker: Linker<ModuleState>,
    cache_dir: Option<PathBuf>,
    /// Whether other processes use the cache too.
    is_cache_shared: bool,
    budgets: Budgets,
}

impl Runtime {
    /// Sets up the engines. Compiled components are cached in `cache_dir`. Without it, each is
    /// compiled at every start, which takes about a second.
    ///
    /// # Errors
    ///
    /// [`RuntimeError::Engine`] if the engine cannot start on this host, usually for lack of
    /// address space.
    pub fn new(cache_dir: Option<PathBuf>) -> Result<Self, RuntimeError> {
        Self::with_budgets(cache_dir, Budgets::PINNED)
    }

    /// Like [`Self::new`], with a cache shared with other processes. Nothing is deleted from it.
    ///
    /// # Errors
    ///
    /// See [`Self::new`].
    pub fn with_shared_cache(cache_dir: PathBuf) -> Result<Self, RuntimeError> {
        Ok(Runtime { is_cache_shared: true, ..Self::new(Some(cache_dir))? })
    }

    /// Like [`Self::new`], with custom budgets. For tests, where exhausting the pinned ones would
    /// take too long.
    pub fn with_budgets(
        cache_dir: Option<PathBuf>,
        budgets: Budgets,
    ) -> Result<Self, RuntimeError> {
        let broken = |error: wasmtime::Error| RuntimeError::Engine(format!("{error:#}"));
        let engine = engine::engine(GuestKind::Machine).map_err(broken)?;
        let linker = imports::linker(&engine, Applies::No).map_err(broken)?;
        let apply_linker = imports::linker(&engine, Applies::Yes).map_err(broken)?;
        let module_engine = engine::engine(GuestKind::Module).map_err(broken)?;
        let mut module_linker = Linker::new(&module_engine);
        module::add_to_linker(&mut module_linker).map_err(broken)?;
        Ok(Runtime {
            engine,
            linker,
            apply_linker,
            module_engine,
            module_linker,
            cache_dir,
            is_cache_shared: false,
            budgets,
        })
    }

    /// Like [`Self::load`], for a module.
    ///
    /// # Errors
    ///
    /// The component does not conform to the WIT interface for modules.
    pub fn load_module(
        &self,
        component: &[u8],
        journal: &Arc<Telemetry>,
    ) -> Result<Module, RuntimeError> {
        let (digest, compiled) = self.compiled(&self.module_engine, component)?;
        Module::new(&self.module_engine, &self.module_linker, digest, &compiled, journal)
    }

    /// Deletes the cache files of components for which `keep` returns false, unless the cache is
    /// shared.
    pub fn sweep(&self, keep: impl Fn(&[u8; 32]) -> bool) {
        if let Some(folder) = self.cache_dir.as_ref().filter(|_| !self.is_cache_shared)
            && let Err(error) = cache::sweep(folder, keep)
        {
            tracing::warn!(path = %folder.display(), "cannot delete unused compiled components: {error}");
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
            .map_err(compile_error)?;
        Ok((digest, compiled))
    }

    /// Loads a state machine: compiles the component or reads it from the cache, checks its imports
    /// and exports, and calls `describe`.
    ///
    /// # Errors
    ///
    /// The component does not conform to the WIT interface.
    pub fn load(&self, component: &[u8]) -> Result<Machine, RuntimeError> {
        let (digest, compiled) = self.compiled(&self.engine, component)?;
        let wit_version = WitVersion::of(&self.engine, &compiled)?;
        let exports = Exports::find(&compiled, wit_version)?;
        let linked = |linker: &Linker<_>| {
            let pre = linker.instantiate_pre(&compiled);
            pre.map_err(|error| RuntimeError::Invalid(format!("{error:#}")))
        };
        let (pre, apply_pre) = (linked(&self.linker)?, linked(&self.apply_linker)?);
        let description = Arc::new(describe(&pre, &exports, self.budgets.brief)?);
        let budgets = self.budgets;
        let idle_instance = Mutex::default();
        let inner = Inner { pre, apply_pre, exports, description, digest, budgets, idle_instance };
        Ok(Machine {
            inner: Arc::new(inner),
            locked: Arc::default(),
            environment: Environment::OLDEST,
        })
    }
}

/// Classifies a compile error. An operating system error is a local failure, not the component's
/// fault.
fn compile_error(error: wasmtime::Error) -> RuntimeError {
    let reason = format!("{error:#}");
    match error.is::<wasmtime::OutOfMemory>() || error.is::<rustix::io::Errno>() {
        true => RuntimeError::Call(LocalFailure::Resources(reason).into()),
        false => RuntimeError::Invalid(reason),
    }
}

/// Type-checks the exports and calls `describe`.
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

/// A compiled state machine. Clones share the compiled code.
#[derive(Clone)]
pub struct Machine {
    inner: Arc<Inner>,
    locked: Arc<[TableId]>,
    environment: Environment,
}

struct Inner {
    pre: InstancePre<HostState>,
    /// For apply instances.
    apply_pre: InstancePre<HostState>,
    exports: Exports,
    description: Arc<Description>,
    digest: [u8; 32],
    budgets: Budgets,
    /// The idle apply instance: see [`Machine::keep_warm`].
    idle_instance: Mutex<Option<ApplyInstance>>,
}

impl Machine {
    /// The SHA-256 of the component.
    pub fn digest(&self) -> [u8; 32] {
        self.inner.digest
    }

    pub fn description(&self) -> &Description {
        &self.inner.description
    }

    /// Returns a copy that faults on writes to `tables`, which belong to a schema that the rows
    /// have not been migrated to yet.
    pub fn with_locked(&self, tables: Vec<TableId>) -> Self {
        Machine { locked: tables.into(), ..self.clone() }
    }

    /// Switches to another execution environment. A freshly loaded state machine uses the oldest.
    pub fn in_environment(self, environment: Environment) -> Self {
        Machine { environment, ..self }
    }

    pub fn environment(&self) -> Environment {
        self.environment
    }

    /// Creates a querier, which instantiates the component on its first call.
    pub fn reader(&self) -> Querier {
        Querier::new(self.clone())
    }

    pub(crate) fn budgets(&self) -> &Budgets {
        &self.inner.budgets
    }

    pub(crate) fn exports(&self) -> &Exports {
        &self.inner.exports
    }

    pub(crate) fn idle_instance(&self) -> MutexGuard<'_, Option<ApplyInstance>> {
        self.inner.idle_instance.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Creates the host state for a new instance.
    pub(crate) fn state(&self, source: Source, budget: Budget) -> HostState {
        let mut state = HostState::new(Some(self.inner.description.clone()), source, budget);
        state.locked = self.locked.clone();
        state.environment = self.environment;
        state
    }

    pub(crate) fn instance(&self, state: HostState) -> Result<Instance, CallError> {
        Instance::new(&self.inner.pre, state)
    }

    pub(crate) fn new_apply_instance(&self) -> Result<ApplyInstance, CallError> {
        let state = self.state(Source::Nothing, self.inner.budgets.shared);
        ApplyInstance::new(&self.inner.apply_pre, self.inner.exports.apply, state)
    }
}
