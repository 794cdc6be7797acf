//! An instance that applies one batch after the other.
//!
//! Where a machine asks for entries and there are none, its call does not end: it waits, on a stack of its own, and goes on
//! with the next batch. An instance for each batch, and memory that is cleared after it, were a third of what it took to
//! apply the put of a client that is alone.
//!
//! What an instance has in its memory is no state all the same. It goes on only where the tables are as it left them, and not
//! for ever: a machine that does remember something is found out, because members begin with new instances at different
//! entries.

use std::convert::Infallible;
use std::future::poll_fn;
use std::mem;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Waker};

use instar_config::limits::APPLIED_BATCHES;
use wasmtime::component::{ComponentExportIndex, InstancePre, TypedFunc};

use super::abi;
use super::host_state::{HostState, Source};
use super::instance::Instance;
use crate::runtime::{CallError, Fault, LocalFailure};

/// What the call comes to, which only a failure ends; without a state if there was no instance.
type Ended = (Option<HostState>, CallError);

pub(crate) struct Applying {
    exchange: Arc<Exchange>,
    call: Pin<Box<dyn Future<Output = Ended> + Send>>,
    batches: u32,
    has_grown: bool,
    /// The digest of the state that the last batch has led to, once that is known.
    pub left_at: Option<u128>,
}

impl Applying {
    /// Makes an instance, which waits for its first batch.
    pub fn new(
        pre: &InstancePre<HostState>,
        apply: ComponentExportIndex,
        state: HostState,
    ) -> Result<Self, CallError> {
        let exchange = Arc::<Exchange>::default();
        let state = HostState { exchange: Some(exchange.clone()), ..state };
        let call = Box::pin(call(pre.clone(), apply, state));
        let applying = Applying { exchange, call, batches: 0, has_grown: false, left_at: None };
        let (_, ended) = applying.go_on();
        ended
    }

    /// Applies what the state's work is. Gives the state back, and the instance if it may go on.
    pub fn apply(mut self, state: HostState) -> (Option<HostState>, Result<Self, CallError>) {
        self.batches += 1;
        let state = HostState { exchange: Some(self.exchange.clone()), ..state };
        self.exchange.give(Passed::Batch(Box::new(state)));
        self.go_on()
    }

    /// Whether it should have another batch. Memory that it once asked for it would keep.
    pub fn may_go_on(&self) -> bool {
        self.batches < APPLIED_BATCHES && !self.has_grown
    }

    /// Whether it has applied nothing yet.
    pub fn is_new(&self) -> bool {
        self.batches == 0
    }

    fn go_on(mut self) -> (Option<HostState>, Result<Self, CallError>) {
        match self.call.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready((state, error)) => (state, Err(error)),
            Poll::Pending => match self.exchange.take() {
                Passed::Back(state) => {
                    self.has_grown |= state.has_grown;
                    (Some(*state), Ok(self))
                }
                // Nothing else that it can wait for is in its imports.
                Passed::Batch(_) | Passed::Nothing => (None, Err(LocalFailure::Broken.into())),
            },
        }
    }
}

async fn call(pre: InstancePre<HostState>, apply: ComponentExportIndex, state: HostState) -> Ended {
    let mut instance = match Instance::new_async(&pre, state).await {
        Ok(instance) => instance,
        Err(error) => return (None, error),
    };
    let Err(error) = apply_all(&mut instance, &apply).await;
    (Some(instance.into_state()), error)
}

/// Applies batch after batch.
async fn apply_all(
    instance: &mut Instance,
    apply: &ComponentExportIndex,
) -> Result<Infallible, CallError> {
    // A machine of the contract's second version may have either type: there are some in data directories from before that
    // one had the first.
    if let Ok(many) = instance.typed(apply) {
        return apply_many(instance, &many).await;
    }
    let one: TypedFunc<(abi::Entry,), (abi::Outcome,)> = instance.export(apply)?;
    loop {
        let entry = next_entry(instance).await;
        let (outcome,) = instance.call_async(&one, (entry,)).await?;
        instance.state().end_entry(outcome.into())?;
    }
}

/// Calls an `apply` that asks for the entries behind the first one itself.
async fn apply_many(
    instance: &mut Instance,
    apply: &TypedFunc<(abi::Entry,), ()>,
) -> Result<Infallible, CallError> {
    let first = next_entry(instance).await;
    instance.call_async(apply, (first,)).await?;
    Err(Fault::new("it returned before it had applied an entry").into())
}

async fn next_entry(instance: &mut Instance) -> abi::Entry {
    loop {
        if let Some(entry) = instance.state().work.begin() {
            return entry;
        }
        next_batch(instance.state()).await;
    }
}

/// Gives back what was applied, and waits until there is more to do.
pub(crate) async fn next_batch(state: &mut HostState) {
    let Some(exchange) = state.exchange.take() else { return };
    let waiting = HostState::new(None, Source::Nothing, state.budget);
    exchange.give(Passed::Back(Box::new(mem::replace(state, waiting))));
    *state = poll_fn(|_| exchange.batch()).await;
}

/// Where a state lies that one side has done with, until the other takes it: the instance, or whoever gives it batches.
#[derive(Default)]
pub(crate) struct Exchange(Mutex<Passed>);

#[derive(Default)]
enum Passed {
    #[default]
    Nothing,
    /// To the instance.
    Batch(Box<HostState>),
    /// From it.
    Back(Box<HostState>),
}

impl Exchange {
    fn give(&self, passed: Passed) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = passed;
    }

    fn take(&self) -> Passed {
        mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// For the instance; it is only asked again when there is one.
    fn batch(&self) -> Poll<HostState> {
        match self.take() {
            Passed::Batch(state) => Poll::Ready(*state),
            other => {
                self.give(other);
                Poll::Pending
            }
        }
    }
}
