//! The registry of compiled state machines and modules, and which state machine is active.
//!
//! One state machine is compiled at startup and others while the member serves, always off the
//! apply thread, so switching is only a lookup. A query runs on the state machine that produced the
//! view it reads, so a response never mixes two versions. State machines are handed out in the
//! environment of the active one.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use instar_config::Environment;
use instar_metrics::{GuestClock, MachineGauge};
use instar_storage::{View, component_digest};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::engine::compiler::Compiler;
use super::{
    Admission, BUILT_IN, CallError, Machine, Module, Querier, QueryError, QueryResponse, Runtime,
    RuntimeError, Telemetry,
};

/// The active state machine, and the rollback target during probation.
struct Active {
    machine: Machine,
    previous: Option<[u8; 32]>,
}

/// All compiled components of the process.
pub struct ComponentRegistry {
    runtime: Arc<Runtime>,
    compiler: Compiler,
    compiled: Mutex<BTreeMap<[u8; 32], Machine>>,
    active: ArcSwap<Active>,
    failing: watch::Sender<Option<[u8; 32]>>,
    modules: Mutex<BTreeMap<[u8; 32], Module>>,
    telemetry: Arc<Telemetry>,
    /// The stored components that are being compiled.
    compiling: watch::Sender<usize>,
    /// The component that the log starts with, if known.
    first: Option<Bytes>,
    /// The first and the built-in component, by digest. Cached because hashing takes milliseconds.
    bundled: BTreeMap<[u8; 32], Bytes>,
    /// A component that a test makes this member unable to run.
    #[cfg(any(test, feature = "testing"))]
    pub forbidden: Mutex<Option<[u8; 32]>>,
}

impl ComponentRegistry {
    /// `first` is the component that the log starts with, if known.
    pub fn new(runtime: Runtime, active: Machine, first: Option<Bytes>) -> Arc<Self> {
        let compiled = BTreeMap::from([(active.digest(), active.clone())]);
        let active = ArcSwap::from_pointee(Active { machine: active, previous: None });
        let built_in = Bytes::from_static(BUILT_IN);
        let other = first.clone().filter(|first| *first != built_in);
        let bundled = other.into_iter().chain([built_in]);
        let bundled = bundled.map(|it| (component_digest(&it), it)).collect();
        Arc::new(Self {
            runtime: Arc::new(runtime),
            compiler: Compiler::start(),
            compiled: Mutex::new(compiled),
            active,
            failing: watch::Sender::new(None),
            modules: Mutex::default(),
            telemetry: Arc::default(),
            compiling: watch::Sender::new(0),
            first,
            bundled,
            #[cfg(any(test, feature = "testing"))]
            forbidden: Mutex::default(),
        })
    }

    /// The component that the log starts with. It runs until another is activated, regardless of
    /// which one is built into this binary.
    pub fn first(&self) -> Option<Bytes> {
        self.first.clone()
    }

    /// That component, if it is compiled already.
    pub fn compiled_first(&self) -> Option<Machine> {
        let is_first = |(_, component): &(_, &Bytes)| Some(*component) == self.first.as_ref();
        self.compiled(self.bundled.iter().find(is_first)?.0)
    }

    /// Returns a component that is available without being stored in the state.
    pub fn component(&self, digest: &[u8; 32]) -> Option<Bytes> {
        self.bundled.get(digest).cloned()
    }

    /// The state machine that applies the next entry.
    pub fn active(&self) -> Machine {
        self.active.load().machine.clone()
    }

    /// `previous` takes over if `machine` fails during probation.
    pub fn set_active(&self, machine: Machine, previous: Option<[u8; 32]>) {
        self.active.store(Arc::new(Active { machine, previous }));
    }

    /// The state machine that serves a query when `digest` fails: its predecessor during probation,
    /// or its successor if it has been replaced.
    fn fallback(&self, digest: &[u8; 32]) -> Option<Machine> {
        let active = self.active.load();
        if active.machine.digest() == *digest {
            active.previous.and_then(|previous| self.compiled(&previous))
        } else {
            Some(active.machine.clone())
        }
    }

    /// Reports a state machine on probation that failed a query which its predecessor could serve.
    pub fn failing(&self) -> watch::Receiver<Option<[u8; 32]>> {
        self.failing.subscribe()
    }

    pub fn compiled(&self, digest: &[u8; 32]) -> Option<Machine> {
        #[cfg(any(test, feature = "testing"))]
        if *self.forbidden.lock() == Some(*digest) {
            return None;
        }
        let machine = self.compiled.lock().get(digest).cloned()?;
        Some(machine.in_environment(self.environment()))
    }

    fn environment(&self) -> Environment {
        self.active.load().machine.environment()
    }

    /// Validates and compiles an untrusted component, and registers it.
    pub fn compile_untrusted(&self, component: Bytes) -> Result<Machine, RuntimeError> {
        let (runtime, environment) = (self.runtime.clone(), self.environment());
        let machine = self.compiler.run(move || {
            let machine = runtime.load_new(&component)?.in_environment(environment);
            machine.compile().map(|()| machine)
        })?;
        self.compiled.lock().insert(machine.digest(), machine.clone());
        Ok(machine)
    }

    /// Like [`Self::compile_untrusted`], for a module.
    pub fn compile_untrusted_module(&self, component: Bytes) -> Result<Module, RuntimeError> {
        let (runtime, telemetry) = (self.runtime.clone(), self.telemetry.clone());
        let environment = self.environment();
        let module = self.compiler.run(move || {
            let module = runtime.load_new_module(&component, &telemetry)?;
            module.compile(environment).map(|()| module)
        })?;
        self.modules.lock().insert(module.digest(), module.clone());
        Ok(module)
    }

    /// Compiles a component that the cluster already runs, on the calling thread. Takes about a
    /// second.
    pub fn compile(&self, component: &[u8]) -> Result<Machine, RuntimeError> {
        let machine = self.counted(|| self.runtime.load(component))?;
        #[cfg(any(test, feature = "testing"))]
        if *self.forbidden.lock() == Some(machine.digest()) {
            return Err(RuntimeError::Engine("a test forbids it".to_owned()));
        }
        self.compiled.lock().insert(machine.digest(), machine.clone());
        Ok(machine)
    }

    /// Deletes the cache files of components for which `keep` returns false. They are recompiled if
    /// needed again.
    pub fn sweep(&self, keep: impl Fn(&[u8; 32]) -> bool) {
        let active = self.active().digest();
        let is_needed = |digest: &[u8; 32]| *digest == active || self.component(digest).is_some();
        self.runtime.sweep(|digest| keep(digest) || is_needed(digest));
    }

    /// Drops the compiled components for which `keep` returns false.
    pub fn retain(&self, keep: impl Fn(&[u8; 32]) -> bool) {
        let active = self.active().digest();
        self.compiled.lock().retain(|digest, _| *digest == active || keep(digest));
        self.modules.lock().retain(|digest, _| keep(digest));
    }

    pub fn compiled_module(&self, digest: &[u8; 32]) -> Option<Module> {
        self.modules.lock().get(digest).cloned()
    }

    /// Like [`Self::compile`], for a module.
    pub fn compile_module(&self, component: &[u8]) -> Result<Module, RuntimeError> {
        let module = self.counted(|| self.runtime.load_module(component, &self.telemetry))?;
        self.modules.lock().insert(module.digest(), module.clone());
        Ok(module)
    }

    /// The number of stored components that are being compiled. Uploads do not count.
    pub fn compiling(&self) -> watch::Receiver<usize> {
        self.compiling.subscribe()
    }

    fn counted<T>(&self, compile: impl FnOnce() -> T) -> T {
        self.compiling.send_modify(|count| *count += 1);
        let compiled = std::panic::catch_unwind(std::panic::AssertUnwindSafe(compile));
        self.compiling.send_modify(|count| *count -= 1);
        compiled.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Resource usage and log lines of modules on this member.
    pub fn telemetry(&self) -> Arc<Telemetry> {
        self.telemetry.clone()
    }

    pub fn reader(self: &Arc<Self>) -> ActiveQuerier {
        let machine = self.active();
        let (digest, reader) = (machine.digest(), machine.reader());
        let (environment, clock) = (machine.environment(), GuestClock::default());
        ActiveQuerier { machines: self.clone(), digest, environment, reader, clock }
    }
}

/// A [`Querier`] that switches to the right state machine for each call.
pub struct ActiveQuerier {
    machines: Arc<ComponentRegistry>,
    digest: [u8; 32],
    environment: Environment,
    reader: Querier,
    clock: GuestClock,
}

impl ActiveQuerier {
    /// [`Querier::admit`] on the active state machine.
    pub fn admit(&mut self, request: &[u8], max_txn_ops: u32) -> Result<Admission, QueryError> {
        let active = self.machines.active.load();
        self.switch_to(&active.machine);
        let _timer = self.clock.start("admit");
        self.call_with_fallback(|reader, _| Ok((reader.admit(request, max_txn_ops)?, 0)))
    }

    /// See [`Querier::query`].
    pub fn query(&mut self, view: &Arc<View>, request: &[u8]) -> Result<QueryResponse, QueryError> {
        let _timer = self.clock.start("query");
        self.switch_for(view)
            .call_with_fallback(|reader, fuel| reader.query_within(view, request, fuel))
    }

    /// Like [`Self::query`], where `tables` is `view` or a wrapper around it. After a failure, ask `claim`
    /// whether the query lacked memory.
    pub fn query_through(
        &mut self,
        view: &View,
        tables: &Arc<impl instar_storage::Tables + Send + Sync + 'static>,
        request: &[u8],
        claim: &Arc<crate::Claim>,
    ) -> Result<QueryResponse, QueryError> {
        let _timer = self.clock.start("query");
        self.switch_for(view).call_with_fallback(|reader, fuel| {
            reader.query_claimed(tables, request, fuel, Some(claim))
        })
    }

    /// Like [`Self::query`], for one that the host can do without. A fault does not count against the machine.
    pub fn query_optional(
        &mut self,
        view: &Arc<View>,
        request: &[u8],
    ) -> Result<QueryResponse, QueryError> {
        Ok(self.switch_for(view).reader.query_within(view, request, u64::MAX)?.0)
    }

    /// See [`Querier::next_task`].
    pub fn next_task(&mut self, view: &Arc<View>) -> Result<Option<Bytes>, QueryError> {
        self.switch_for(view).call_with_fallback(|reader, _| Ok((reader.next_task(view)?, 0)))
    }

    /// See [`Querier::figures`].
    pub fn figures(&mut self, view: &Arc<View>) -> Result<Vec<MachineGauge>, QueryError> {
        self.switch_for(view).call_with_fallback(|reader, _| Ok((reader.figures(view)?, 0)))
    }

    /// Runs `call` on the state machine, and on its fallback if it faults. `call` receives a fuel
    /// limit and returns the fuel used.
    fn call_with_fallback<T>(
        &mut self,
        call: impl Fn(&mut Querier, u64) -> Result<(T, u64), QueryError>,
    ) -> Result<T, QueryError> {
        let Some(fallback) = self.machines.fallback(&self.digest) else {
            let result = call(&mut self.reader, u64::MAX);
            if let Err(QueryError::Failed(CallError::Fault(fault))) = &result {
                self.machines.active().note_fault(fault, format!("a read: {fault}"));
            }
            return result.map(|(reply, _)| reply);
        };
        let failed = match call(&mut self.reader, fallback.probation_fuel()) {
            Err(QueryError::Failed(CallError::Fault(fault))) => fault,
            result => return result.map(|(reply, _)| reply),
        };
        let (reply, fuel) = match call(&mut fallback.reader(), u64::MAX) {
            Ok((reply, fuel)) => (Ok(reply), fuel),
            Err(QueryError::Rejected(rejection)) => (Err(QueryError::Rejected(rejection)), 0),
            Err(QueryError::Failed(CallError::Fault(_))) => {
                self.machines.active().note_fault(&failed, format!("a read: {failed}"));
                return Err(CallError::Fault(failed).into());
            }
            Err(error) => return Err(error),
        };
        // A query that is expensive on both state machines is no reason to roll back.
        if !failed.is_out_of_fuel() || fallback.more_on_probation(fuel).is_none() {
            self.machines.failing.send_replace(Some(self.digest));
        }
        reply
    }

    /// Switches to the state machine that produced `view`. If that one is not compiled here, the
    /// active one is used: the member is then out of service, and only its alarms are queried.
    fn switch_for(&mut self, view: &View) -> &mut Self {
        let wanted = view.applied_state().machine;
        if wanted != self.digest || self.machines.environment() != self.environment {
            let machine = self.machines.compiled(&wanted);
            self.switch_to(&machine.unwrap_or_else(|| self.machines.active()));
        }
        self
    }

    fn switch_to(&mut self, machine: &Machine) {
        if (machine.digest(), machine.environment()) != (self.digest, self.environment) {
            (self.digest, self.environment) = (machine.digest(), machine.environment());
            self.reader = machine.reader();
        }
    }
}
