//! The machines that are compiled, and which of them runs.
//!
//! One is made while the member starts, others while it serves, always beside the thread that applies: switching is
//! a look-up. A reader asks the machine that made the view that it reads, so what it answers is of one machine.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arc_swap::ArcSwap;
use bytes::Bytes;
use instar_config::limits::COMPILE_TIME;
use instar_storage::{View, component_digest};
use tokio::sync::watch;

use super::engine::compiler::Compiler;
use super::engine::validate::check_functions;
use super::{
    Admission, BUILT_IN, CallError, Machine, Module, Querier, QueryError, QueryResponse, Runtime,
    RuntimeError, Telemetry,
};
use crate::metrics::{GuestClock, MachineFigure};

/// The machine that runs, and the one that may take over again.
struct Active {
    machine: Machine,
    previous: Option<[u8; 32]>,
}

/// All machines of a process.
pub struct ComponentRegistry {
    runtime: Arc<Runtime>,
    compiler: Compiler,
    compiled: Mutex<BTreeMap<[u8; 32], Machine>>,
    active: ArcSwap<Active>,
    failing: watch::Sender<Option<[u8; 32]>>,
    modules: Mutex<BTreeMap<[u8; 32], Module>>,
    journal: Arc<Telemetry>,
    /// The component with which the log begins, if that is known.
    first: Option<Bytes>,
    /// That one and the built-in one, by digest: hashing them takes milliseconds.
    at_hand: BTreeMap<[u8; 32], Bytes>,
    /// What a test has this member fail to run.
    #[cfg(test)]
    pub forbidden: Mutex<Option<[u8; 32]>>,
}

impl ComponentRegistry {
    /// `first` is the component with which the log begins, if it is known.
    pub fn new(runtime: Runtime, active: Machine, first: Option<Bytes>) -> Arc<Self> {
        let compiled = BTreeMap::from([(active.digest(), active.clone())]);
        let active = ArcSwap::from_pointee(Active { machine: active, previous: None });
        let built_in = Bytes::from_static(BUILT_IN);
        let other = first.clone().filter(|first| *first != built_in);
        let at_hand = other.into_iter().chain([built_in]);
        let at_hand = at_hand.map(|it| (component_digest(&it), it)).collect();
        Arc::new(Self {
            runtime: Arc::new(runtime),
            compiler: Compiler::start(COMPILE_TIME),
            compiled: Mutex::new(compiled),
            active,
            failing: watch::Sender::new(None),
            modules: Mutex::default(),
            journal: Arc::default(),
            first,
            at_hand,
            #[cfg(test)]
            forbidden: Mutex::default(),
        })
    }

    /// The component with which the log begins: it runs until another is activated, whatever this program has built in.
    pub fn first(&self) -> Option<Bytes> {
        self.first.clone()
    }

    /// A component that is here though no state has it.
    pub fn component(&self, digest: &[u8; 32]) -> Option<Bytes> {
        self.at_hand.get(digest).cloned()
    }

    /// The one that applies what comes next.
    pub fn active(&self) -> Machine {
        self.active.load().machine.clone()
    }

    /// `previous` is the machine that takes over where this one fails, as long as it is on probation.
    pub fn set_active(&self, machine: Machine, previous: Option<[u8; 32]>) {
        self.active.store(Arc::new(Active { machine, previous }));
    }

    /// Who answers where a machine fails: the one before it, while it is on probation; or the one that has taken its place
    /// meanwhile.
    fn fallback(&self, digest: &[u8; 32]) -> Option<Machine> {
        let active = self.active.load();
        match active.machine.digest() == *digest {
            true => active.previous.and_then(|previous| self.compiled(&previous)),
            false => Some(active.machine.clone()),
        }
    }

    /// Machines on probation that could not answer what the one before them can.
    pub fn failing(&self) -> watch::Receiver<Option<[u8; 32]>> {
        self.failing.subscribe()
    }

    pub fn compiled(&self, digest: &[u8; 32]) -> Option<Machine> {
        #[cfg(test)]
        if *self.forbidden.lock().expect("nobody panics") == Some(*digest) {
            return None;
        }
        self.lock().get(digest).cloned()
    }

    /// Checks and compiles a component that nobody has vouched for, in a bounded time, and keeps it.
    pub fn try_out(&self, component: Bytes) -> Result<Machine, RuntimeError> {
        check_functions(&component)?;
        let runtime = self.runtime.clone();
        let machine = self.compiler.run(move || runtime.load(&component))?;
        self.lock().insert(machine.digest(), machine.clone());
        Ok(machine)
    }

    /// As [`Self::try_out`], for a module.
    pub fn try_out_module(&self, component: Bytes) -> Result<Module, RuntimeError> {
        check_functions(&component)?;
        let (runtime, journal) = (self.runtime.clone(), self.journal.clone());
        let module = self.compiler.run(move || runtime.load_module(&component, &journal))?;
        self.lock_modules().insert(module.digest(), module.clone());
        Ok(module)
    }

    /// Compiles a component that the cluster runs, however long it takes: a second or so.
    pub fn compile(&self, component: &[u8]) -> Result<Machine, RuntimeError> {
        let machine = self.runtime.load(component)?;
        #[cfg(test)]
        if *self.forbidden.lock().expect("nobody panics") == Some(machine.digest()) {
            return Err(RuntimeError::Engine("a test forbids it".to_owned()));
        }
        self.lock().insert(machine.digest(), machine.clone());
        Ok(machine)
    }

    /// Deletes the files of those that the test refuses. Whoever is about to run one compiles it anew.
    pub fn sweep(&self, keep: impl Fn(&[u8; 32]) -> bool) {
        let active = self.active().digest();
        let is_needed = |digest: &[u8; 32]| *digest == active || self.component(digest).is_some();
        self.runtime.sweep(|digest| keep(digest) || is_needed(digest));
    }

    /// Gives up those that the test refuses.
    pub fn retain(&self, keep: impl Fn(&[u8; 32]) -> bool) {
        let active = self.active().digest();
        self.lock().retain(|digest, _| *digest == active || keep(digest));
        self.lock_modules().retain(|digest, _| keep(digest));
    }

    pub fn compiled_module(&self, digest: &[u8; 32]) -> Option<Module> {
        self.lock_modules().get(digest).cloned()
    }

    /// As [`Self::compile`], for a module.
    pub fn compile_module(&self, component: &[u8]) -> Result<Module, RuntimeError> {
        let module = self.runtime.load_module(component, &self.journal)?;
        self.lock_modules().insert(module.digest(), module.clone());
        Ok(module)
    }

    /// What modules have done here.
    pub fn journal(&self) -> Arc<Telemetry> {
        self.journal.clone()
    }

    fn lock_modules(&self) -> MutexGuard<'_, BTreeMap<[u8; 32], Module>> {
        self.modules.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn reader(self: &Arc<Self>) -> ActiveQuerier {
        let machine = self.active();
        let (digest, reader) = (machine.digest(), machine.reader());
        ActiveQuerier { machines: self.clone(), digest, reader, clock: GuestClock::default() }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<[u8; 32], Machine>> {
        self.compiled.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A [`Querier`] of whichever machine is the right one.
pub struct ActiveQuerier {
    machines: Arc<ComponentRegistry>,
    digest: [u8; 32],
    reader: Querier,
    clock: GuestClock,
}

impl ActiveQuerier {
    /// As [`Querier::admit`], of the active machine.
    pub fn admit(&mut self, request: &[u8], max_txn_ops: u32) -> Result<Admission, QueryError> {
        let active = self.machines.active.load();
        if active.machine.digest() != self.digest {
            self.digest = active.machine.digest();
            self.reader = active.machine.reader();
        }
        let _timer = self.clock.start("admit");
        self.ask(|reader, _| Ok((reader.admit(request, max_txn_ops)?, 0)))
    }

    /// As [`Querier::query`].
    pub fn query(&mut self, view: &Arc<View>, request: &[u8]) -> Result<QueryResponse, QueryError> {
        let _timer = self.clock.start("query");
        self.follow(view).ask(|reader, fuel| reader.query_within(view, request, fuel))
    }

    /// As [`Querier::next_task`].
    pub fn next_task(&mut self, view: &Arc<View>) -> Result<Option<Bytes>, QueryError> {
        self.follow(view).ask(|reader, _| Ok((reader.next_task(view)?, 0)))
    }

    /// As [`Querier::figures`].
    pub fn figures(&mut self, view: &Arc<View>) -> Result<Vec<MachineFigure>, QueryError> {
        self.follow(view).ask(|reader, _| Ok((reader.figures(view)?, 0)))
    }

    /// Asks the machine, and where that fails the one that stands in for it. `ask` is told how much fuel there is, and says
    /// how much was used.
    fn ask<T>(
        &mut self,
        ask: impl Fn(&mut Querier, u64) -> Result<(T, u64), QueryError>,
    ) -> Result<T, QueryError> {
        let Some(fallback) = self.machines.fallback(&self.digest) else {
            return ask(&mut self.reader, u64::MAX).map(|(answer, _)| answer);
        };
        let failed = match ask(&mut self.reader, fallback.probation_fuel()) {
            Err(QueryError::Failed(CallError::Fault(fault))) => fault,
            answered => return answered.map(|(answer, _)| answer),
        };
        let (answer, fuel) = match ask(&mut fallback.reader(), u64::MAX) {
            Ok((answer, fuel)) => (Ok(answer), fuel),
            Err(QueryError::Rejected(rejection)) => (Err(QueryError::Rejected(rejection)), 0),
            Err(QueryError::Failed(CallError::Fault(_))) => {
                return Err(CallError::Fault(failed).into());
            }
            Err(error) => return Err(error),
        };
        // What costs any machine much is no reason to give this one up.
        if !failed.is_out_of_fuel() || fallback.more_on_probation(fuel).is_none() {
            self.machines.failing.send_replace(Some(self.digest));
        }
        answer
    }

    /// Where this process has not compiled the machine of a state, it is out of service, and what is asked all the same is
    /// its alarms.
    fn follow(&mut self, view: &View) -> &mut Self {
        let wanted = view.mark().machine;
        if wanted != self.digest {
            let machine = self.machines.compiled(&wanted);
            let machine = machine.unwrap_or_else(|| self.machines.active());
            if machine.digest() != self.digest {
                self.digest = machine.digest();
                self.reader = machine.reader();
            }
        }
        self
    }
}
