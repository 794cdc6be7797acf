//! [`Runtime`] turns component bytes into state machines and modules.

use std::path::PathBuf;
use std::sync::Arc;

use instar_config::limits::COMPONENT_BYTES;
use instar_storage::component_digest;
use wasmtime::Engine;
use wasmtime::component::{Component, Linker};
use xxhash_rust::xxh3::xxh3_64;

use super::engine::cache::{Access, Artefact, CacheFile};
use super::engine::validate::check_preamble;
use super::engine::{self, GuestKind, cache};
use super::machine::{Linkers, Machine};
use super::module::{Code, Module, Telemetry, v1, v2};
use super::{BUILT_IN, Budgets, BuiltInCode, LocalFailure, RuntimeError};

/// The engines and linkers for state machines and modules. There is one per process.
pub struct Runtime {
    engine: Engine,
    linkers: Linkers,
    module_engine: Engine,
    module_linker: Linker<v1::ModuleState>,
    instrumented_engine: Engine,
    cache_dir: Option<PathBuf>,
    cache_access: Access,
    built_in: BuiltInCode,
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
        Ok(Runtime { cache_access: Access::Shared, ..Self::new(Some(cache_dir))? })
    }

    /// Looks for the built-in state machine's code in these places if the cache lacks it.
    #[must_use]
    pub fn with_built_in(self, built_in: BuiltInCode) -> Self {
        Runtime { built_in, ..self }
    }

    /// Like [`Self::new`], with custom budgets. For tests, where exhausting the pinned ones would
    /// take too long.
    pub fn with_budgets(
        cache_dir: Option<PathBuf>,
        budgets: Budgets,
    ) -> Result<Self, RuntimeError> {
        let broken = |error: wasmtime::Error| RuntimeError::Engine(format!("{error:#}"));
        let engine = engine::engine(GuestKind::Machine).map_err(broken)?;
        let linkers = Linkers::new(&engine).map_err(broken)?;
        let module_engine = engine::engine(GuestKind::Module).map_err(broken)?;
        let mut module_linker = Linker::new(&module_engine);
        v1::add_to_linker(&mut module_linker).map_err(broken)?;
        Ok(Runtime {
            engine,
            linkers,
            module_engine,
            module_linker,
            instrumented_engine: engine::engine(GuestKind::InstrumentedModule).map_err(broken)?,
            cache_dir,
            cache_access: Access::Exclusive,
            built_in: BuiltInCode::default(),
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
        telemetry: &Arc<Telemetry>,
    ) -> Result<Module, RuntimeError> {
        let Some(core) = v2::core_module(component) else {
            let digest = checked_digest(component)?;
            check_preamble(component)?;
            let compile = || Component::compile(&self.module_engine, component);
            let compiled = self.cached(&self.module_engine, (&digest, 0), compile)?;
            let program = v1::Program::new(&self.module_engine, &self.module_linker, &compiled)?;
            return Module::new(Code::V1(Arc::new(program)), digest, telemetry);
        };
        let digest = checked_digest(component)?;
        let instrumented = v2::prepare(&self.module_engine, core)?;
        let engine = &self.instrumented_engine;
        let compile = || Artefact::compile(engine, &instrumented);
        let compiled = self.cached(engine, (&digest, xxh3_64(&instrumented)), compile)?;
        Module::new(Code::V2(v2::Program::new(&compiled)?), digest, telemetry)
    }

    /// Deletes the cache files of components for which `keep` returns false, unless the cache is
    /// shared.
    pub fn sweep(&self, keep: impl Fn(&[u8; 32]) -> bool) {
        if let Some(folder) =
            self.cache_dir.as_ref().filter(|_| self.cache_access == Access::Exclusive)
            && let Err(error) = cache::sweep(folder, keep)
        {
            tracing::warn!(path = %folder.display(), "cannot delete unused compiled components: {error}");
        }
    }

    /// Returns code from the cache, or else from `compile`. `digest` is the hash of the component.
    /// `variant` is 0 for the component itself, and otherwise identifies code derived from it.
    fn cached<A: Artefact>(
        &self,
        engine: &Engine,
        (digest, variant): (&[u8; 32], u64),
        compile: impl FnOnce() -> wasmtime::Result<A>,
    ) -> Result<A, RuntimeError> {
        let Some(folder) = &self.cache_dir else { return compile().map_err(compile_error) };
        let file =
            CacheFile { path: cache::path(folder, digest), variant, access: self.cache_access };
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
        // The cache gets a copy of the built-in machine's code too: the cluster keeps running this
        // machine after the binary is replaced.
        let compiled = self.cached(&self.engine, (&digest, 0), || match component == BUILT_IN {
            true => self.built_in.load(&self.engine, &digest, component),
            false => Component::compile(&self.engine, component),
        })?;
        Machine::new(&self.engine, &self.linkers, digest, &compiled, self.budgets)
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
    match error.is::<wasmtime::OutOfMemory>() || error.is::<rustix::io::Errno>() {
        true => RuntimeError::Call(LocalFailure::Resources(reason).into()),
        false => RuntimeError::Invalid(reason),
    }
}
