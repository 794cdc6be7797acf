//! One instance of a machine, in a store of its own, and the division of what can go wrong in it.

use instar_config::limits::MACHINE_CALL_BYTES;
use wasmtime::component::{
    ComponentExportIndex, ComponentNamedList, InstancePre, Lift, Lower, TypedFunc,
};
use wasmtime::{Store, Trap};

use super::host_state::{Ended, HostState};
use crate::runtime::error::FaultKind;
use crate::runtime::{CallError, Fault, LocalFailure};

/// What a store holds: a [`HostState`], and whatever else an instance's imports reach.
pub(crate) trait Behind: Send + 'static {
    fn host(&mut self) -> &mut HostState;
}

impl Behind for HostState {
    fn host(&mut self) -> &mut HostState {
        self
    }
}

pub(crate) struct Instance<S: Behind = HostState> {
    store: Store<S>,
    instance: wasmtime::component::Instance,
}

impl<S: Behind> Instance<S> {
    /// Makes an instance.
    pub fn new(pre: &InstancePre<S>, state: S) -> Result<Self, CallError> {
        let mut store = store(pre, state);
        let instance = pre.instantiate(&mut store);
        Self::made(store, instance)
    }

    /// Makes an instance whose imports may wait: its exports are to be called by [`Self::call_async`].
    pub async fn new_async(pre: &InstancePre<S>, state: S) -> Result<Self, CallError> {
        let mut store = store(pre, state);
        let instance = pre.instantiate_async(&mut store).await;
        Self::made(store, instance)
    }

    fn made(
        mut store: Store<S>,
        instance: wasmtime::Result<wasmtime::component::Instance>,
    ) -> Result<Self, CallError> {
        match instance {
            Ok(instance) => Ok(Instance { store, instance }),
            Err(error) => {
                let ended = store.data_mut().host().ended.take();
                // Before the machine's first instruction, what fails is the host.
                let resources = || LocalFailure::Resources(format!("{error:#}")).into();
                Err(divide(ended, &error).unwrap_or_else(resources))
            }
        }
    }

    /// Looks up an export, whose type was checked when the machine was loaded; do it once an instance.
    pub fn export<P, R>(
        &mut self,
        index: &ComponentExportIndex,
    ) -> Result<TypedFunc<P, R>, LocalFailure>
    where
        P: ComponentNamedList + Lower,
        R: ComponentNamedList + Lift,
    {
        self.typed(index).map_err(|_| LocalFailure::Broken)
    }

    /// Looks up an export whose type is not known to be right.
    pub fn typed<P, R>(&mut self, index: &ComponentExportIndex) -> wasmtime::Result<TypedFunc<P, R>>
    where
        P: ComponentNamedList + Lower,
        R: ComponentNamedList + Lift,
    {
        self.instance.get_typed_func(&mut self.store, index)
    }

    /// Calls an export with the whole budget. After an error the instance is of no use any more.
    pub fn call<P, R>(&mut self, export: &TypedFunc<P, R>, parameters: P) -> Result<R, CallError>
    where
        P: ComponentNamedList + Lower,
        R: ComponentNamedList + Lift + 'static,
    {
        self.begin_call();
        let result = export.call(&mut self.store, parameters);
        self.end_call(result)
    }

    /// As [`Self::call`], on a stack of its own, where the machine stays while an import waits.
    pub async fn call_async<P, R>(
        &mut self,
        export: &TypedFunc<P, R>,
        parameters: P,
    ) -> Result<R, CallError>
    where
        P: ComponentNamedList + Lower + Send + Sync,
        R: ComponentNamedList + Lift + Send + Sync + 'static,
    {
        self.begin_call();
        let result = export.call_async(&mut self.store, parameters).await;
        self.end_call(result)
    }

    fn begin_call(&mut self) {
        let state = self.store.data_mut().host();
        state.begin_call();
        let fuel = state.budget.fuel;
        set_fuel(&mut self.store, fuel);
    }

    fn end_call<R>(&mut self, result: wasmtime::Result<R>) -> Result<R, CallError> {
        let left = self.store.get_fuel().unwrap_or(u64::MAX);
        let state = self.store.data_mut().host();
        state.fuel_used += state.budget.fuel.saturating_sub(left);
        result.map_err(|error| {
            let ended = self.store.data_mut().host().ended.take();
            divide(ended, &error).unwrap_or_else(|| malformed().into())
        })
    }

    pub fn state(&mut self) -> &mut S {
        self.store.data_mut()
    }

    /// What calls have used with the state that is behind the instance now.
    pub fn fuel_used(&mut self) -> u64 {
        self.state().host().fuel_used
    }

    /// Throws the instance away, and gives back what stood behind it.
    pub fn into_state(self) -> S {
        self.store.into_data()
    }
}

fn store<S: Behind>(pre: &InstancePre<S>, mut state: S) -> Store<S> {
    let fuel = state.host().budget.fuel;
    let mut store = Store::new(pre.engine(), state);
    store.limiter(|state| state.host());
    store.set_hostcall_fuel(MACHINE_CALL_BYTES);
    set_fuel(&mut store, fuel);
    store
}

fn set_fuel<S>(store: &mut Store<S>, fuel: u64) {
    store.set_fuel(fuel).expect("the engine consumes fuel");
}

/// What neither trapped nor was ended by the host is a result that does not follow the canonical ABI: a list beyond
/// the end of memory, a string that is not UTF-8, a case that the type does not have.
fn malformed() -> Fault {
    Fault::new("it returned what the contract does not allow")
}

/// Tells the machine's failures from this member's; none if the error itself does not say.
fn divide(ended: Option<Ended>, error: &wasmtime::Error) -> Option<CallError> {
    match ended {
        Some(Ended::Fault(fault)) => return Some(fault.into()),
        Some(Ended::Local(failure)) => return Some(failure.into()),
        None => {}
    }
    if error.is::<wasmtime::OutOfMemory>() || error.is::<wasmtime::PoolConcurrencyLimitError>() {
        return Some(LocalFailure::Resources(format!("{error:#}")).into());
    }
    let fault = match error.downcast_ref::<Trap>()? {
        Trap::OutOfFuel => Fault::out_of_fuel(),
        Trap::StackOverflow => FaultKind::StackOverflow.into(),
        Trap::UnreachableCodeReached => FaultKind::Panic.into(),
        trap => Fault::trap(trap.to_string()),
    };
    Some(fault.into())
}
