//! State machines: compiled components that implement `wit/machine.wit`.

pub(crate) mod abi;
pub(crate) mod apply;
pub(crate) mod apply_instance;
pub(crate) mod batch;
pub(crate) mod codec;
pub(crate) mod describe;
pub(crate) mod host_state;
pub(crate) mod imports;
pub(crate) mod outcome;
pub(crate) mod query;
pub(crate) mod steps;
pub(crate) mod wit_version;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use instar_config::Environment;
use instar_storage::TableId;
use wasmtime::Engine;
use wasmtime::component::{Component, InstancePre, Linker};

use super::{Budget, Budgets, CallError, Description, RuntimeError};
use apply_instance::ApplyInstance;
use describe::{Exports, describe};
use host_state::{HostState, Instance, Source};
use imports::Applies;
use query::Querier;
use wit_version::WitVersion;

/// The imports of state machines, for apply instances and for all others.
pub(super) struct Linkers {
    plain: Linker<HostState>,
    apply: Linker<HostState>,
}

impl Linkers {
    pub fn new(engine: &Engine) -> wasmtime::Result<Self> {
        let plain = imports::linker(engine, Applies::No)?;
        Ok(Linkers { plain, apply: imports::linker(engine, Applies::Yes)? })
    }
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
    /// Links a compiled component, checks its imports and exports, and calls `describe`.
    pub(super) fn new(
        engine: &Engine,
        linkers: &Linkers,
        digest: [u8; 32],
        compiled: &Component,
        budgets: Budgets,
    ) -> Result<Self, RuntimeError> {
        let wit_version = WitVersion::of(engine, compiled)?;
        let exports = Exports::find(compiled, wit_version)?;
        let linked = |linker: &Linker<_>| {
            let pre = linker.instantiate_pre(compiled);
            pre.map_err(|error| RuntimeError::Invalid(format!("{error:#}")))
        };
        let (pre, apply_pre) = (linked(&linkers.plain)?, linked(&linkers.apply)?);
        let description = Arc::new(describe(&pre, &exports, budgets.brief)?);
        let idle_instance = Mutex::default();
        let inner = Inner { pre, apply_pre, exports, description, digest, budgets, idle_instance };
        Ok(Machine {
            inner: Arc::new(inner),
            locked: Arc::default(),
            environment: Environment::OLDEST,
        })
    }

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
