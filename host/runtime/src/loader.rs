//! [`Runtime`] turns component bytes into state machines and modules.
//!
//! Loading compiles a component for the newest environment, even if the cluster runs an earlier
//! one. Every member that serves therefore has the code that finalising an upgrade switches to.
//! Code for an earlier environment is compiled, or read from the cache, when it is needed.

use std::path::PathBuf;
use std::sync::Arc;

use instar_config::Environment;
use instar_storage::component_digest;
use wasmtime::Engine;
use wasmtime::component::Linker;
use xxhash_rust::xxh3::xxh3_64;

use super::engine::cache::{Access, Artefact, CacheFile};
use super::engine::ruleset::{Ruleset, Variants};
use super::engine::validate::{check_limits, check_preamble};
use super::engine::{self, GuestKind, cache, compile_component};
use super::machine::{self, Linkers, Machine};
use super::module::{Code, Module, Program, Telemetry, v1, v2};
use super::{BUILT_IN, Budgets, BuiltInCode, LocalFailure, PrecompileError, RuntimeError};
use crate::limits::{COMPONENT_BYTES, MACHINE_MEMORY_BYTES, MODULE_MEMORY_BYTES};

/// The engines and linkers of one ruleset.
struct Engines {
    machine: Engine,
    linkers: Linkers,
    module: Engine,
    module_linker: Linker<v1::ModuleState>,
    instrumented: Engine,
}

impl Engines {
    fn new(ruleset: Ruleset) -> Result<Self, RuntimeError> {
        let broken = |error: wasmtime::Error| RuntimeError::Engine(format!("{error:#}"));
        let engine = |kind| engine::engine(kind, ruleset).map_err(broken);
        let (machine, module) = (engine(GuestKind::Machine)?, engine(GuestKind::Module)?);
        let linkers = Linkers::new(&machine).map_err(broken)?;
        let mut module_linker = Linker::new(&module);
        v1::add_to_linker(&mut module_linker).map_err(broken)?;
        let instrumented = engine(GuestKind::InstrumentedModule)?;
        Ok(Engines { machine, linkers, module, module_linker, instrumented })
    }
}

/// The engines for state machines and modules. There is one set per process, which clones share.
#[derive(Clone)]
pub struct Runtime {
    engines: Arc<[Engines; Ruleset::ALL.len()]>,
    /// The ruleset for which a state machine or module is compiled when it is loaded.
    preferred: Ruleset,
    cache_dir: Option<PathBuf>,
    cache_access: Access,
    built_in: BuiltInCode,
    /// Whether a module's code belongs in the places of `built_in`.
    is_standard: fn(&[u8]) -> bool,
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

    /// Shares the cache with other runtimes and processes. Nothing is deleted from it.
    #[must_use]
    pub fn sharing_cache(self) -> Self {
        Runtime { cache_access: Access::Shared, ..self }
    }

    /// Looks for the built-in state machine's code in these places if the cache lacks it.
    #[must_use]
    pub fn with_built_in(self, built_in: BuiltInCode) -> Self {
        Runtime { built_in, ..self }
    }

    /// Also looks there for the modules that `is_standard` accepts.
    #[must_use]
    pub fn with_standard_modules(self, is_standard: fn(&[u8]) -> bool) -> Self {
        Runtime { is_standard, ..self }
    }

    /// Writes the code of the standard modules next to the executable.
    pub fn precompile_modules<'a>(
        &self,
        components: impl Iterator<Item = &'a [u8]>,
    ) -> Result<(), PrecompileError> {
        let validator = &self.engines[Ruleset::Original as usize].module;
        let prepare = |core| v2::prepare(validator, core, self.preferred);
        let rewritten: Result<Vec<_>, _> =
            components.filter_map(v2::core_module).map(prepare).collect();
        let rewritten = rewritten.map_err(|error| PrecompileError::Compile(error.into()))?;
        let engine = &self.engines[self.preferred as usize].instrumented;
        self.built_in.precompile_modules(engine, self.preferred, &rewritten)
    }

    /// Like [`Self::new`], with custom budgets. For tests, where exhausting the pinned ones would
    /// take too long.
    pub fn with_budgets(
        cache_dir: Option<PathBuf>,
        budgets: Budgets,
    ) -> Result<Self, RuntimeError> {
        Ok(Runtime {
            engines: Arc::new([Engines::new(Ruleset::Original)?, Engines::new(Ruleset::Bounded)?]),
            preferred: Ruleset::of(Environment::NEWEST),
            cache_dir,
            cache_access: Access::Exclusive,
            built_in: BuiltInCode::default(),
            is_standard: |_| false,
            budgets,
        })
    }

    /// Saves tests that stay in an earlier environment from compiling everything twice.
    #[cfg(any(test, feature = "testing"))]
    #[must_use]
    pub fn preferring(self, environment: Environment) -> Self {
        Runtime { preferred: Ruleset::of(environment), ..self }
    }

    /// Like [`Self::load`], for a component that no cluster has accepted yet.
    ///
    /// # Errors
    ///
    /// Also if it exceeds a limit on new components.
    pub fn load_new(&self, component: &[u8]) -> Result<Machine, RuntimeError> {
        check_limits(component, Some(MACHINE_MEMORY_BYTES))?;
        self.load(component)
    }

    /// Like [`Self::load_new`], for a module.
    pub fn load_new_module(
        &self,
        component: &[u8],
        telemetry: &Arc<Telemetry>,
    ) -> Result<Module, RuntimeError> {
        let is_version_1 = v2::core_module(component).is_none();
        check_limits(component, is_version_1.then_some(MODULE_MEMORY_BYTES))?;
        self.load_module(component, telemetry)
    }

    /// Like [`Self::load`], for a module.
    ///
    /// # Errors
    ///
    /// The component does not conform to the WIT interface for modules.
    pub fn load_module(
        &self,
        component: &[u8],
        telemetry: &Arc<Telemetry>,
    ) -> Result<Module, RuntimeError> {
        let digest = checked_digest(component)?;
        let (runtime, component) = (self.clone(), component.to_vec());
        let compile =
            move |it| Code::new(runtime.compile_module(it, &digest, &component)?, &component);
        Ok(Module::new(Variants::new(self.preferred, compile)?, digest, telemetry))
    }

    fn compile_module(
        &self,
        ruleset: Ruleset,
        digest: &[u8; 32],
        component: &[u8],
    ) -> Result<Program, RuntimeError> {
        let Engines { module, module_linker, instrumented, .. } = &self.engines[ruleset as usize];
        let Some(core) = v2::core_module(component) else {
            check_preamble(component)?;
            let compile = || compile_component(module, GuestKind::Module, ruleset, component);
            let compiled = self.cached(module, digest, ruleset, 0, compile)?;
            return Ok(Program::V1(Arc::new(v1::Program::new(module, module_linker, &compiled)?)));
        };
        let validator = &self.engines[Ruleset::Original as usize].module;
        let rewritten = v2::prepare(validator, core, ruleset)?;
        let compile = || {
            if (self.is_standard)(component) {
                self.built_in.load_module(instrumented, ruleset, &rewritten)
            } else {
                wasmtime::Module::from_binary(instrumented, &rewritten)
            }
        };
        let compiled = self.cached(instrumented, digest, ruleset, xxh3_64(&rewritten), compile)?;
        Ok(Program::V2(v2::Program::new(&compiled, ruleset)?))
    }

    /// Deletes the cache files of components for which `keep` returns false, unless the cache is
    /// shared.
    pub fn sweep(&self, keep: impl Fn(&[u8; 32]) -> bool) {
        if self.cache_access == Access::Exclusive
            && let Some(folder) = &self.cache_dir
            && let Err(error) = cache::sweep(folder, keep)
        {
            tracing::warn!(path = %folder.display(), "cannot delete unused compiled components: {error}");
        }
    }

    /// Returns code from the cache, or else from `compile`. `digest` is the hash of the component.
    /// `variant` is 0 for a component, and otherwise identifies code derived from it.
    fn cached<A: Artefact>(
        &self,
        engine: &Engine,
        digest: &[u8; 32],
        ruleset: Ruleset,
        variant: u64,
        compile: impl FnOnce() -> wasmtime::Result<A>,
    ) -> Result<A, RuntimeError> {
        let Some(folder) = &self.cache_dir else { return compile().map_err(compile_error) };
        let path = cache::path(folder, digest, ruleset);
        let file = CacheFile { path, variant, access: self.cache_access };
        file.read_or(engine, compile).map_err(compile_error)
    }

    /// Loads a state machine: compiles the component or reads it from the cache, checks its imports
    /// and exports, and calls `describe`.
    ///
    /// # Errors
    ///
    /// The component does not conform to the WIT interface.
    pub fn load(&self, component: &[u8]) -> Result<Machine, RuntimeError> {
        let digest = checked_digest(component)?;
        check_preamble(component)?;
        let uploaded = if component == BUILT_IN { None } else { Some(component.to_vec()) };
        let runtime = self.clone();
        let compile = move |it| runtime.compile_machine(it, &digest, uploaded.as_deref());
        Ok(Machine::new(Variants::new(self.preferred, compile)?, component, digest, self.budgets))
    }

    /// `uploaded` is `None` for the built-in state machine.
    fn compile_machine(
        &self,
        ruleset: Ruleset,
        digest: &[u8; 32],
        uploaded: Option<&[u8]>,
    ) -> Result<machine::Code, RuntimeError> {
        let Engines { machine: engine, linkers, .. } = &self.engines[ruleset as usize];
        // The cache gets a copy of the built-in machine's code too: the cluster keeps running this
        // machine after the binary is replaced.
        let compiled = self.cached(engine, digest, ruleset, 0, || match uploaded {
            Some(component) => compile_component(engine, GuestKind::Machine, ruleset, component),
            None => {
                let engines = self.engines.each_ref().map(|it| &it.machine);
                self.built_in.load(engines, ruleset, digest, BUILT_IN)
            }
        })?;
        instar_env::memory::release_freed_now();
        machine::Code::new(engine, linkers, &compiled, self.budgets)
    }
}

/// The digest of a component that is not too large.
fn checked_digest(component: &[u8]) -> Result<[u8; 32], RuntimeError> {
    match component.len() {
        bytes if bytes > COMPONENT_BYTES => Err(RuntimeError::TooLarge { bytes }),
        _ => Ok(component_digest(component)),
    }
}

/// Classifies a compile error. An operating system error is a local failure, not the component's
/// fault.
fn compile_error(error: wasmtime::Error) -> RuntimeError {
    let reason = format!("{error:#}");
    if error.is::<wasmtime::OutOfMemory>() || error.is::<rustix::io::Errno>() {
        RuntimeError::Call(LocalFailure::Resources(reason).into())
    } else {
        RuntimeError::Invalid(reason)
    }
}
