//! A long-lived instance that applies successive batches.
//!
//! When the guest asks for entries and there are none, its call does not return. It is suspended on
//! its own stack and resumed with the next batch. Creating an instance per batch and zeroing its
//! memory took a third of the time to apply a lone client's put.
//!
//! Instance memory is still not state. An instance is reused only if the tables are as it left
//! them, and only for a limited number of batches. Members replace instances at different entries,
//! so a state machine that does keep state in memory is detected.

use std::convert::Infallible;
use std::future::poll_fn;
use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use wasmtime::component::{ComponentExportIndex, InstancePre, TypedFunc};

use super::abi;
use super::host_state::{HostState, Instance, Source};
use crate::limits::APPLIED_BATCHES;
use crate::{CallError, Fault, LocalFailure};

/// The result of the long-running call, which ends only by failing. The state is `None` if
/// instantiation failed.
type CallResult = (Option<HostState>, CallError);

pub(crate) struct ApplyInstance {
    slot: Arc<BatchSlot>,
    call: Pin<Box<dyn Future<Output = CallResult> + Send>>,
    batches: u32,
    has_grown: bool,
    /// The digest of the state after the last batch, once known.
    pub state_digest: Option<u128>,
}

impl ApplyInstance {
    /// Creates an instance that waits for its first batch.
    pub fn new(
        pre: &InstancePre<HostState>,
        apply: ComponentExportIndex,
        state: HostState,
    ) -> Result<Self, CallError> {
        let slot = Arc::<BatchSlot>::default();
        let state = HostState { slot: Some(slot.clone()), ..state };
        let call = Box::pin(call(pre.clone(), apply, state));
        let applying =
            ApplyInstance { slot, call, batches: 0, has_grown: false, state_digest: None };
        let (_, result) = applying.resume();
        result
    }

    /// Applies the batch in `state`. Returns the state, and the instance if it did not fail.
    pub fn apply(mut self, state: HostState) -> (Option<HostState>, Result<Self, CallError>) {
        self.batches += 1;
        let state = HostState { slot: Some(self.slot.clone()), ..state };
        self.slot.put(SlotContent::Batch(Box::new(state)));
        self.resume()
    }

    /// Whether the instance should get another batch. One whose memory has grown should not,
    /// because Wasm memory never shrinks.
    pub fn is_reusable(&self) -> bool {
        self.batches < APPLIED_BATCHES && !self.has_grown
    }

    /// Whether it has applied nothing yet.
    pub fn is_new(&self) -> bool {
        self.batches == 0
    }

    fn resume(mut self) -> (Option<HostState>, Result<Self, CallError>) {
        match self.call.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready((state, error)) => (state, Err(error)),
            Poll::Pending => match self.slot.take() {
                SlotContent::Finished(state) => {
                    self.has_grown |= state.call.has_grown();
                    (Some(*state), Ok(self))
                }
                // No import can suspend for any other reason.
                SlotContent::Batch(_) | SlotContent::Nothing => {
                    (None, Err(LocalFailure::Broken.into()))
                }
            },
        }
    }
}

async fn call(
    pre: InstancePre<HostState>,
    apply: ComponentExportIndex,
    state: HostState,
) -> CallResult {
    let mut instance = match Instance::new_async(&pre, state).await {
        Ok(instance) => instance,
        Err(error) => return (None, error),
    };
    let Err(error) = apply_all(&mut instance, &apply).await;
    (Some(instance.into_state()), error)
}

/// Applies batches until a failure.
async fn apply_all(
    instance: &mut Instance,
    apply: &ComponentExportIndex,
) -> Result<Infallible, CallError> {
    // In version 2 of the WIT interface, `apply` may have either signature: existing data
    // directories hold components that use the earlier, single-entry one.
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

/// Calls an `apply` that fetches the entries after the first one itself.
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
        if let Some(entry) = instance.state().batch.begin() {
            return entry;
        }
        next_batch(instance.state()).await;
    }
}

/// Returns the finished batch to the host, and waits for the next.
pub(crate) async fn next_batch(state: &mut HostState) {
    let Some(slot) = state.slot.take() else { return };
    let waiting = HostState::new(None, Source::Nothing, state.call.budget());
    slot.put(SlotContent::Finished(Box::new(mem::replace(state, waiting))));
    *state = poll_fn(|_| slot.poll_batch()).await;
}

/// Passes a [`HostState`] back and forth between the apply thread and the suspended instance.
#[derive(Default)]
pub(crate) struct BatchSlot(Mutex<SlotContent>);

#[derive(Default)]
enum SlotContent {
    #[default]
    Nothing,
    /// To the instance.
    Batch(Box<HostState>),
    /// From the instance.
    Finished(Box<HostState>),
}

impl BatchSlot {
    fn put(&self, content: SlotContent) {
        *self.0.lock() = content;
    }

    fn take(&self) -> SlotContent {
        mem::take(&mut *self.0.lock())
    }

    /// Polled by the instance. No waker is needed: the host polls again after it has put a batch
    /// in.
    fn poll_batch(&self) -> Poll<HostState> {
        match self.take() {
            SlotContent::Batch(state) => Poll::Ready(*state),
            other => {
                self.put(other);
                Poll::Pending
            }
        }
    }
}
