//! Wakes this member's waiting calls and live queries when the data that they depend on changes,
//! and keeps the calls in order of arrival. `api/src/services/waiting.rs` decides what a woken call
//! does, and `api/src/services/live/` what a woken query does.
//!
//! - A call subscribes before it reads the state, and the apply thread notifies after it has
//!   published the state, so no change is missed.
//! - Everything here belongs to an open call or a live query, so the API's `OPEN_CALLS` and
//!   `LIVE_QUERIES` bound it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use instar_env::Bug;
use instar_runtime::Outcome;
use instar_storage::host_table::HOST_TABLE;
use instar_storage::{StorageError, Tables, View, Writes};
use parking_lot::Mutex;
use tokio::sync::{Mutex as Queue, Notify, OwnedMutexGuard};

use super::commands::row_prefix;
use super::read_set::{Ranges, ReadSet};
use super::request_ids::Fingerprint;
use super::wait::Wait;
use crate::events::event::WatchEvent;
use crate::events::feed::KEYS;
use crate::events::intervals::Intervals;
use crate::fields::Fields;
use crate::limits::{MODULE_EVENTS, MODULE_WAITING_KINDS, MODULE_WAKE_MATCHES};

/// `key` of a KeyValue.
const KEY: u32 = 1;

#[derive(Default)]
pub struct Waiters(Mutex<State>);

#[derive(Default)]
struct State {
    keys: Intervals<u64>,
    /// Rows of the host table.
    rows: Intervals<u64>,
    /// The subscriptions by the number of their call, which is its order of arrival.
    subscribed: BTreeMap<u64, Arc<Signal>>,
    last_number: u64,
    /// The number of waiting calls of each module that has any.
    waiting: BTreeMap<String, u64>,
    /// Each queue with the number of its members.
    queues: BTreeMap<Fingerprint, (Arc<Queue<()>>, usize)>,
    /// The calls that have been applied through the log, with the result that they must wait.
    known: BTreeSet<Fingerprint>,
}

impl State {
    fn wake_all(&self) {
        self.subscribed.values().for_each(|changed| changed.fire());
    }
}

/// What a committed batch has changed.
pub(crate) struct Changes<'a> {
    /// Rows of the host table. `None` if any of them may have changed.
    pub rows: Option<Vec<Bytes>>,
    /// `None` unless the batch's events were built for watchers.
    pub events: Option<&'a [Arc<WatchEvent>]>,
    pub outcomes: &'a [Outcome],
}

impl Waiters {
    /// Counts a call that begins to wait, until the result is dropped.
    pub fn arrive<'a>(&'a self, module: &'a str) -> Arrival<'a> {
        let mut state = self.0.lock();
        state.last_number += 1;
        *state.waiting.entry(module.to_owned()).or_default() += 1;
        Arrival { waiters: self, module, number: state.last_number }
    }

    /// The number of a module's calls that wait.
    pub fn waiting(&self, module: &str) -> u64 {
        self.0.lock().waiting.get(module).copied().unwrap_or(0)
    }

    /// A call has one subscription at a time.
    pub fn subscribe(&self, call: &Arrival<'_>, wait: &Wait) -> Subscription<'_> {
        let own = row_prefix(call.module);
        let rows = Ranges::of_prefixes(wait.rows.iter().map(|row| [&own[..], row].concat()));
        let keys = Ranges::of_prefixes(wait.keys.iter().cloned());
        self.add(&mut self.0.lock(), call.number, Arc::new(ReadSet { keys, rows }))
    }

    /// Subscribes to the changes of a live query's read set. A subscription to the empty set is still
    /// woken when the modules change.
    pub fn subscribe_to(&self, reads: Arc<ReadSet>) -> Subscription<'_> {
        let mut state = self.0.lock();
        state.last_number += 1;
        let number = state.last_number;
        self.add(&mut state, number, reads)
    }

    fn add(&self, state: &mut State, number: u64, reads: Arc<ReadSet>) -> Subscription<'_> {
        let changed = Arc::<Signal>::default();
        reads.keys.0.iter().for_each(|(start, end)| state.keys.insert(start, end, number));
        reads.rows.0.iter().for_each(|(start, end)| state.rows.insert(start, end, number));
        let earlier = state.subscribed.insert(number, changed.clone());
        debug_assert!(earlier.is_none(), "a call has one subscription at a time");
        Subscription { waiters: self, number, reads, changed }
    }

    /// Waits until all that entered this queue earlier have left it.
    pub async fn queue(&self, name: Fingerprint) -> Place<'_> {
        let queue = {
            let mut state = self.0.lock();
            let (queue, members) = state.queues.entry(name).or_default();
            *members += 1;
            queue.clone()
        };
        // Made before the wait, so that a cancelled call leaves the queue too.
        let mut place = Place { waiters: self, name, front: None };
        place.front.replace(queue.lock_owned().await);
        place
    }

    /// Remembers that this call was applied, with the result that it must wait.
    pub fn note(&self, call: Fingerprint) {
        let mut state = self.0.lock();
        if state.known.len() >= MODULE_WAITING_KINDS {
            state.known.clear();
        }
        state.known.insert(call);
    }

    pub fn knows_any(&self) -> bool {
        !self.0.lock().known.is_empty()
    }

    pub fn knows(&self, call: &Fingerprint) -> bool {
        self.0.lock().known.contains(call)
    }

    /// Has every call start again, because the modules or the whole state have changed.
    pub(crate) fn reset(&self) {
        let mut state = self.0.lock();
        state.known.clear();
        state.wake_all();
    }

    /// Wakes every subscription, because users or roles have changed.
    pub fn wake_all(&self) {
        self.0.lock().wake_all();
    }

    /// The keys of the host table's rows among a batch's writes. `None` if the batch is too large for memory.
    pub(crate) fn rows_of(writes: &Writes) -> Result<Option<Vec<Bytes>>, StorageError> {
        if writes.has_spilled() {
            return Ok(None);
        }
        let mut rows = Vec::new();
        writes.visit(HOST_TABLE, |key, _| rows.push(Bytes::copy_from_slice(key)))?;
        Ok(Some(rows))
    }

    /// Wakes the subscriptions to a batch's changes. `view` has committed the batch.
    pub(crate) fn applied(&self, view: &View, changes: &Changes<'_>) -> Result<(), StorageError> {
        let state = self.0.lock();
        if state.keys.is_empty() && state.rows.is_empty() || Bug::WaitingCallNotWoken.is_planted() {
            return Ok(());
        }
        let mut woken = Vec::new();
        let mut find = |ranges: &Intervals<u64>, key: &[u8]| {
            if woken.len() <= MODULE_WAKE_MATCHES {
                ranges.containing(key, &mut |number| woken.push(number));
            }
        };
        let Some(rows) = &changes.rows else {
            state.wake_all();
            return Ok(());
        };
        rows.iter().for_each(|row| find(&state.rows, row));
        let mut is_complete = true;
        match changes.events {
            _ if state.keys.is_empty() => {}
            Some(events) => events.iter().for_each(|event| find(&state.keys, event.key())),
            None => is_complete = read_keys(view, changes.outcomes, |key| find(&state.keys, key))?,
        }
        if !is_complete || woken.len() > MODULE_WAKE_MATCHES {
            state.wake_all();
            return Ok(());
        }
        woken.sort_unstable();
        woken.dedup();
        woken.iter().filter_map(|it| state.subscribed.get(it)).for_each(|it| it.fire());
        Ok(())
    }
}

/// Visits the keys that the outcomes have changed. Returns false if it has left some out, because
/// reading them all would hold the lock, and so the API threads, for too long.
fn read_keys(
    view: &View,
    outcomes: &[Outcome],
    mut visit: impl FnMut(&[u8]),
) -> Result<bool, StorageError> {
    let keys = view.table_named(KEYS);
    let events = outcomes.iter().flat_map(|outcome| outcome.events.iter());
    let mut events = events.filter(|event| Some(event.table) == keys);
    for event in events.by_ref().take(MODULE_EVENTS) {
        view.get(event.table, &event.key, &mut |value| {
            if let Some((_, key)) = Fields(value).find(|(number, _)| *number == KEY) {
                visit(key);
            }
        })?;
    }
    Ok(events.next().is_none())
}

/// A call that waits.
pub struct Arrival<'a> {
    waiters: &'a Waiters,
    module: &'a str,
    /// Calls are woken in this order.
    number: u64,
}

impl Drop for Arrival<'_> {
    fn drop(&mut self) {
        let mut state = self.waiters.0.lock();
        let Some(calls) = state.waiting.get_mut(self.module) else { return };
        *calls -= 1;
        if *calls == 0 {
            state.waiting.remove(self.module);
        }
    }
}

pub struct Subscription<'a> {
    waiters: &'a Waiters,
    number: u64,
    reads: Arc<ReadSet>,
    changed: Arc<Signal>,
}

impl Subscription<'_> {
    /// Returns once something has changed since the subscription began, or since this last returned.
    pub async fn changed(&self) {
        self.changed.notify.notified().await;
    }

    pub fn state(&self) -> SubscriptionState {
        SubscriptionState(Arc::downgrade(&self.changed))
    }
}

#[derive(Default)]
struct Signal {
    notify: Notify,
    has_fired: AtomicBool,
}

impl Signal {
    fn fire(&self) {
        self.has_fired.store(true, Ordering::SeqCst);
        self.notify.notify_one();
    }
}

/// Lets any thread check a subscription without waiting for its owner.
#[derive(Default)]
pub struct SubscriptionState(Weak<Signal>);

impl SubscriptionState {
    /// Whether the subscription still exists, and nothing has changed up to the event feed's revision.
    pub fn is_unchanged(&self) -> bool {
        self.0.upgrade().is_some_and(|signal| !signal.has_fired.load(Ordering::SeqCst))
    }
}

impl Drop for Subscription<'_> {
    fn drop(&mut self) {
        let mut state = self.waiters.0.lock();
        for (start, end) in &self.reads.keys.0 {
            state.keys.remove(start, end, self.number);
        }
        for (start, end) in &self.reads.rows.0 {
            state.rows.remove(start, end, self.number);
        }
        let subscription = state.subscribed.remove(&self.number);
        debug_assert!(subscription.is_some(), "a subscription lasts as long as its call");
    }
}

/// A place in a queue.
pub struct Place<'a> {
    waiters: &'a Waiters,
    name: Fingerprint,
    front: Option<OwnedMutexGuard<()>>,
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut state = self.waiters.0.lock();
        let Some((_, members)) = state.queues.get_mut(&self.name) else { return };
        *members -= 1;
        if *members == 0 {
            state.queues.remove(&self.name);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn queue_is_in_order_and_cancelled_calls_leave_nothing() {
        let waiters = Waiters::default();
        let first = waiters.queue([1; 16]).now_or_never().expect("the queue is empty");
        assert!(waiters.queue([2; 16]).now_or_never().is_some(), "queues are independent");
        let mut later = [(); 3].map(|()| Box::pin(waiters.queue([1; 16])));
        assert!(later.iter_mut().all(|call| call.now_or_never().is_none()));
        let [cancelled, mut second, mut third] = later;
        drop((cancelled, first));
        assert!(third.as_mut().now_or_never().is_none());
        assert!(second.as_mut().now_or_never().is_some());
        assert!(third.as_mut().now_or_never().is_some());

        let wait = Wait { keys: vec![vec![1], vec![1]], rows: vec![vec![]], ..Wait::default() };
        let call = waiters.arrive("m");
        drop(waiters.subscribe(&call, &wait));
        assert_eq!([waiters.waiting("m"), waiters.waiting("other")], [1, 0]);
        drop(call);
        let state = waiters.0.lock();
        assert!(state.queues.is_empty() && state.subscribed.is_empty() && state.waiting.is_empty());
        assert!(state.keys.is_empty() && state.rows.is_empty());
    }
}
