//! A component instance in its own store, and the classification of its errors.

use std::time::Duration;

use wasmtime::component::{
    ComponentExportIndex, ComponentNamedList, InstancePre, Lift, Lower, TypedFunc,
};
use wasmtime::{Store, Trap};

use super::call_state::{Abort, CallState, StoreData};
use crate::engine::address_space;
use crate::engine::depth::OVERFLOW_TRAP;
use crate::engine::meter::EXHAUSTED;
use crate::engine::stack::GuestStack;
use crate::error::FaultKind;
use crate::limits::{INSTANCE_WAIT, MACHINE_CALL_BYTES};
use crate::{CallError, Fault, LocalFailure};

pub(crate) struct Instance<S: StoreData> {
    store: Store<S>,
    instance: wasmtime::component::Instance,
}

impl<S: StoreData> Instance<S> {
    pub fn new(pre: &InstancePre<S>, state: S) -> Result<Self, CallError> {
        let mut store = store(pre, state);
        let mut wait = PoolWait::default();
        loop {
            let instance = GuestStack::of(pre.engine()).run(|| pre.instantiate(&mut store))?;
            if !wait.pause_if_full(&instance) {
                return Self::instantiated(store, instance);
            }
        }
    }

    /// Creates an instance whose imports may suspend. Call its exports with [`Self::call_async`].
    pub async fn new_async(pre: &InstancePre<S>, state: S) -> Result<Self, CallError> {
        let mut store = store(pre, state);
        let mut wait = PoolWait::default();
        loop {
            let instance = pre.instantiate_async(&mut store).await;
            if !wait.pause_if_full(&instance) {
                return Self::instantiated(store, instance);
            }
        }
    }

    fn instantiated(
        mut store: Store<S>,
        instance: wasmtime::Result<wasmtime::component::Instance>,
    ) -> Result<Self, CallError> {
        match instance {
            Ok(instance) => Ok(Instance { store, instance }),
            Err(error) => {
                // An unclassified instantiation error is the host's failure, not the guest's.
                let resources = || LocalFailure::Resources(format!("{error:#}")).into();
                Err(classify(store.data_mut().call_state(), &error).unwrap_or_else(resources))
            }
        }
    }

    /// Looks up an export whose type was checked at load time. Do this once per instance.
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

    /// Looks up an export and checks its type.
    pub fn typed<P, R>(&mut self, index: &ComponentExportIndex) -> wasmtime::Result<TypedFunc<P, R>>
    where
        P: ComponentNamedList + Lower,
        R: ComponentNamedList + Lift,
    {
        self.instance.get_typed_func(&mut self.store, index)
    }

    /// Calls an export with a full budget. After an error the instance is unusable.
    pub fn call<P, R>(&mut self, export: &TypedFunc<P, R>, parameters: P) -> Result<R, CallError>
    where
        P: ComponentNamedList + Lower,
        R: ComponentNamedList + Lift + 'static,
    {
        self.begin_call();
        let stack = GuestStack::of(self.store.engine());
        let result = stack.run(|| export.call(&mut self.store, parameters))?;
        self.end_call(result)
    }

    /// Like [`Self::call`], but an import can suspend the guest.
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
        let state = self.store.data_mut();
        state.begin_call();
        state.call_state().renew_fuel();
    }

    fn end_call<R>(&mut self, result: wasmtime::Result<R>) -> Result<R, CallError> {
        let call = self.store.data_mut().call_state();
        call.record_fuel();
        result.map_err(|error| classify(call, &error).unwrap_or_else(|| malformed().into()))
    }

    pub fn state(&mut self) -> &mut S {
        self.store.data_mut()
    }

    /// Fuel used by calls since the current state was installed.
    pub fn fuel_used(&mut self) -> u64 {
        self.state().call_state().fuel_used()
    }

    /// Drops the instance and returns its store data.
    pub fn into_state(self) -> S {
        self.store.into_data()
    }
}

/// The time that a call has waited for a slot of the pool. The engine counts a component's instance
/// before it allocates or runs any part of it, so a retry changes no result.
#[derive(Default)]
struct PoolWait(Duration);

impl PoolWait {
    /// The pool cannot notify a waiter.
    const PAUSE: Duration = Duration::from_millis(2);

    /// Returns whether to retry.
    fn pause_if_full<T>(&mut self, attempt: &wasmtime::Result<T>) -> bool {
        let is_full =
            attempt.as_ref().is_err_and(|it| it.is::<wasmtime::PoolConcurrencyLimitError>());
        if !is_full || self.0 >= INSTANCE_WAIT {
            return false;
        }
        instar_env::thread::sleep(Self::PAUSE);
        self.0 += Self::PAUSE;
        true
    }
}

fn store<S: StoreData>(pre: &InstancePre<S>, state: S) -> Store<S> {
    let mut store = Store::new(pre.engine(), state);
    store.limiter(|state| state.call_state());
    store.set_hostcall_fuel(MACHINE_CALL_BYTES);
    let state = store.data_mut();
    state.call_state().renew_fuel();
    let counter = std::ptr::from_mut(state.call_state().counter());
    assert!(std::ptr::addr_eq(counter, state), "the guest writes its fuel to the first field");
    store
}

/// An error that is neither a trap nor an abort by the host means that the result violates the
/// canonical ABI: an out-of-bounds list, invalid UTF-8, or an unknown variant case.
fn malformed() -> Fault {
    Fault::new("it returned what the contract does not allow")
}

/// Classifies an error as a guest fault or a local failure. `None` if the error does not say which.
fn classify(call: &mut CallState, error: &wasmtime::Error) -> Option<CallError> {
    match call.take_abort() {
        Some(Abort::Fault(fault)) => return Some(fault.into()),
        Some(Abort::Local(failure)) => return Some(failure.into()),
        None => {}
    }
    classify_trap(error, *call.counter())
}

/// Like [`classify`], for a call that the host did not abort. `counter` is that of the fuel.
pub(crate) fn classify_trap(error: &wasmtime::Error, counter: i64) -> Option<CallError> {
    if error.is::<wasmtime::OutOfMemory>() || error.is::<wasmtime::PoolConcurrencyLimitError>() {
        return Some(LocalFailure::Resources(format!("{error:#}")).into());
    }
    // The oldest environment stores these texts, so they must not follow the engine's.
    let trap = |text| Fault::trap(format!("wasm trap: {text}"));
    let fault = match *error.downcast_ref::<Trap>()? {
        Trap::OutOfFuel => Fault::out_of_fuel(),
        Trap::UnreachableCodeReached if counter == EXHAUSTED => Fault::out_of_fuel(),
        Trap::UnreachableCodeReached => FaultKind::Panic.into(),
        Trap::StackOverflow if address_space::is_small() => {
            let reason = "a guest's stack overflowed, which this member cannot decide in this \
                          execution environment; run it without a limit on its address space";
            return Some(LocalFailure::Resources(reason.to_owned()).into());
        }
        Trap::StackOverflow | OVERFLOW_TRAP => FaultKind::StackOverflow.into(),
        Trap::MemoryOutOfBounds => trap("out of bounds memory access"),
        Trap::TableOutOfBounds => trap("undefined element: out of bounds table access"),
        Trap::IndirectCallToNull => trap("uninitialized element"),
        Trap::BadSignature => trap("indirect call type mismatch"),
        Trap::IntegerOverflow => trap("integer overflow"),
        Trap::IntegerDivisionByZero => trap("integer divide by zero"),
        Trap::BadConversionToInteger => trap("invalid conversion to integer"),
        of_canonical_abi => Fault::trap(of_canonical_abi.to_string()),
    };
    Some(fault.into())
}
