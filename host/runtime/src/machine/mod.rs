//! State machines: compiled components that implement `wit/3/machine.wit`.

pub(crate) mod abi;
pub(crate) mod apply;
pub(crate) mod apply_instance;
pub(crate) mod batch;
pub(crate) mod codec;
pub(crate) mod describe;
pub(crate) mod host_state;
pub(crate) mod imports;
mod library;
pub(crate) mod outcome;
pub(crate) mod query;
pub(crate) mod steps;
pub(crate) mod wit_version;
pub(crate) mod written;

use std::sync::Arc;
use std::time::{Duration, Instant};

use apply_instance::ApplyInstance;
use describe::{Exports, describe};
use host_state::{HostState, Instance, Source};
use imports::Applies;
use instar_config::Environment;
use instar_metrics::metrics;
use instar_storage::TableId;
use parking_lot::{Mutex, MutexGuard};
use query::Querier;
use wasmtime::Engine;
use wasmtime::component::{Component, InstancePre, Linker};
use wit_version::WitVersion;

use super::engine::ruleset::{Ruleset, Variants};
use super::{Budget, Budgets, CallError, Description, Fault, LocalFailure, RuntimeError};

/// How long a fault is reported. One request that exceeds a limit must not be a problem for ever.
const FAULT_REPORT: Duration = Duration::from_secs(3_600);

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
    code: Variants<Code>,
    description: Arc<Description>,
    digest: [u8; 32],
    library: Option<String>,
    /// See [`Machine::note_fault`].
    last_fault: Mutex<Option<(Instant, String)>>,
    budgets: Budgets,
}

/// A state machine's code for one ruleset.
pub(super) struct Code {
    pre: InstancePre<HostState>,
    /// Like `pre`, but linked for the instances that apply log entries.
    apply_pre: InstancePre<HostState>,
    exports: Exports,
    wit_version: WitVersion,
    description: Arc<Description>,
    /// The idle apply instance: see [`Machine::keep_warm`].
    idle_instance: Mutex<Option<ApplyInstance>>,
}

impl Code {
    /// Links a compiled component, checks its imports and exports, and calls `describe`.
    pub fn new(
        engine: &Engine,
        linkers: &Linkers,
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
        Ok(Code {
            pre,
            apply_pre,
            exports,
            wit_version,
            description,
            idle_instance: Mutex::default(),
        })
    }
}

impl Machine {
    pub(super) fn new(
        code: Variants<Code>,
        component: &[u8],
        digest: [u8; 32],
        budgets: Budgets,
    ) -> Self {
        // `describe` can call no import that returns anything, so all rulesets get this result.
        let description = code.first().description.clone();
        let library =
            library::of(component, &description, code.first().wit_version != WitVersion::V3);
        let inner = Arc::new(Inner {
            code,
            description,
            digest,
            library,
            last_fault: Mutex::default(),
            budgets,
        });
        Machine { inner, locked: Arc::default(), environment: Environment::OLDEST }
    }

    /// The SHA-256 of the component.
    pub fn digest(&self) -> [u8; 32] {
        self.inner.digest
    }

    pub fn description(&self) -> &Description {
        &self.inner.description
    }

    /// The version of the library that an author has built it on: see `instar_config::machine_library`.
    pub fn library(&self) -> Option<&str> {
        self.inner.library.as_deref()
    }

    /// Records for the operator that a request has failed, and that no other state machine has served it.
    /// A request that is too large for the built-in one is the client's error.
    pub fn note_fault(&self, fault: &Fault, text: String) {
        let Description { version, schema_version, .. } = self.description();
        let is_built_in = self.library().is_none() && proto::is_built_in(version, *schema_version);
        if fault.is_answer_too_long() || is_built_in && fault.may_be_a_limit() {
            return;
        }
        metrics().guest.failures.inc();
        *self.inner.last_fault.lock() = Some((Instant::now(), text));
    }

    /// The last of those faults in this process, unless it is older than `FAULT_REPORT`.
    pub fn recent_fault(&self) -> Option<String> {
        let (at, fault) = self.inner.last_fault.lock().clone()?;
        if at.elapsed() < FAULT_REPORT { Some(fault) } else { None }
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

    /// Compiles the code for its environment now, unless it has it. The first call would otherwise.
    ///
    /// # Errors
    ///
    /// Unless the error is local, no member can run this state machine in this environment.
    pub fn compile(&self) -> Result<(), RuntimeError> {
        self.inner.code.get(Ruleset::of(self.environment)).map(drop)
    }

    fn code(&self) -> Result<&Code, LocalFailure> {
        let code = self.inner.code.get(Ruleset::of(self.environment));
        code.map_err(|error| LocalFailure::Resources(error.to_string()))
    }

    /// Creates a querier, which instantiates the component on its first call.
    pub fn reader(&self) -> Querier {
        Querier::new(self.clone())
    }

    pub(crate) fn budgets(&self) -> &Budgets {
        &self.inner.budgets
    }

    pub(crate) fn exports(&self) -> Result<&Exports, LocalFailure> {
        Ok(&self.code()?.exports)
    }

    pub(crate) fn idle_instance(
        &self,
    ) -> Result<MutexGuard<'_, Option<ApplyInstance>>, LocalFailure> {
        Ok(self.code()?.idle_instance.lock())
    }

    /// Creates the host state for a new instance.
    pub(crate) fn state(&self, source: Source, budget: Budget) -> HostState {
        let mut state = HostState::new(Some(self.inner.description.clone()), source, budget);
        state.locked = self.locked.clone();
        state.environment = self.environment;
        state
    }

    pub(crate) fn instance(&self, state: HostState) -> Result<Instance, CallError> {
        Instance::new(&self.code()?.pre, state)
    }

    pub(crate) fn new_apply_instance(&self) -> Result<ApplyInstance, CallError> {
        let state = self.state(Source::Nothing, self.inner.budgets.shared);
        let code = self.code()?;
        ApplyInstance::new(&code.apply_pre, code.exports.apply, state)
    }
}
