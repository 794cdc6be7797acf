//! The calls that wait on this member: wakes them when what they wait for changes, and keeps them in
//! order. `api/src/services/waiting.rs` decides what a woken call does.
//!
//! - A call subscribes before it reads the state, and the apply thread notifies after it has
//!   published the state, so no change is missed.
//! - Everything here belongs to an open call, so the API's `OPEN_CALLS` bounds it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use instar_env::Bug;
use instar_runtime::Outcome;
use instar_storage::host_table::HOST_TABLE;
use instar_storage::{StorageError, Tables, View, Writes};
use parking_lot::Mutex;
use tokio::sync::{Mutex as Queue, Notify, OwnedMutexGuard};

use super::commands::row_prefix;
use super::request_ids::Fingerprint;
use super::wait::Wait;
use crate::events::feed::KEYS;
use crate::fields::Fields;
use crate::limits::{MODULE_EVENTS, MODULE_WAITING_KINDS};

/// `key` of a KeyValue.
const KEY: u32 = 1;

#[derive(Default)]
pub struct Waiters(Mutex<State>);

#[derive(Default)]
struct State {
    keys: Prefixes,
    /// Rows of the host table.
    rows: Prefixes,
    /// The subscriptions by the number of their call, which is its order of arrival.
    subscribed: BTreeMap<u64, Arc<Notify>>,
    last_number: u64,
    /// The number of waiting calls of each module that has any.
    waiting: BTreeMap<String, u64>,
    /// Each queue with the number of its members.
    queues: BTreeMap<Fingerprint, (Arc<Queue<()>>, usize)>,
    /// The calls that the log has told to wait.
    known: BTreeSet<Fingerprint>,
}

/// Finds the calls that wait for a key, at a cost that does not depend on the number of calls.
#[derive(Default)]
struct Prefixes(BTreeMap<usize, BTreeMap<Vec<u8>, BTreeSet<u64>>>);

impl Prefixes {
    fn add(&mut self, prefix: &[u8], number: u64) {
        self.0.entry(prefix.len()).or_default().entry(prefix.to_vec()).or_default().insert(number);
    }

    fn remove(&mut self, prefix: &[u8], number: u64) {
        let Some(of_length) = self.0.get_mut(&prefix.len()) else { return };
        let Some(numbers) = of_length.get_mut(prefix) else { return };
        numbers.remove(&number);
        if numbers.is_empty() {
            of_length.remove(prefix);
        }
        if of_length.is_empty() {
            self.0.remove(&prefix.len());
        }
    }

    /// Adds the prefixes of `key` to `found`, with their calls.
    fn find<'a>(&'a self, key: &[u8], found: &mut BTreeMap<&'a [u8], &'a BTreeSet<u64>>) {
        for (length, of_length) in self.0.range(..=key.len()) {
            if let Some((prefix, numbers)) = of_length.get_key_value(&key[..*length]) {
                found.insert(prefix, numbers);
            }
        }
    }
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
        let Arrival { module, number, .. } = *call;
        let own = row_prefix(module);
        let rows: Vec<_> = wait.rows.iter().map(|row| [&own[..], row].concat()).collect();
        let mut state = self.0.lock();
        let changed = Arc::new(Notify::new());
        wait.keys.iter().for_each(|prefix| state.keys.add(prefix, number));
        rows.iter().for_each(|prefix| state.rows.add(prefix, number));
        let earlier = state.subscribed.insert(number, changed.clone());
        debug_assert!(earlier.is_none(), "a call has one subscription at a time");
        Subscription { waiters: self, number, keys: wait.keys.clone(), rows, changed }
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

    /// Remembers that applying this call has told it to wait.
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
        state.subscribed.values().for_each(|changed| changed.notify_one());
    }

    /// The keys of the host table's rows among a batch's writes.
    pub(crate) fn rows_of(writes: &Writes) -> Vec<Bytes> {
        let own = writes.rows().filter(|(table, ..)| *table == HOST_TABLE);
        own.map(|(_, key, _)| key.clone()).collect()
    }

    /// Wakes the calls that wait for a batch's changes. `view` has committed it.
    pub(crate) fn applied(
        &self,
        view: &View,
        rows: &[Bytes],
        outcomes: &[Outcome],
    ) -> Result<(), StorageError> {
        let state = self.0.lock();
        if state.subscribed.is_empty() || Bug::WaitingCallNotWoken.is_planted() {
            return Ok(());
        }
        let mut of_rows = BTreeMap::new();
        let mut of_keys = BTreeMap::new();
        rows.iter().for_each(|row| state.rows.find(row, &mut of_rows));
        let keys = if state.keys.0.is_empty() { None } else { view.table_named(KEYS) };
        let events = outcomes.iter().flat_map(|outcome| &outcome.events);
        let mut events = events.filter(|event| Some(event.table) == keys);
        for event in events.by_ref().take(MODULE_EVENTS) {
            view.get(event.table, &event.key, &mut |value| {
                if let Some((_, key)) = Fields(value).find(|(number, _)| *number == KEY) {
                    state.keys.find(key, &mut of_keys);
                }
            })?;
        }
        if events.next().is_some() {
            // Reading them all would hold the lock, and so the API threads, for too long.
            of_keys.extend(state.keys.0.values().flatten().map(|(key, calls)| (&key[..], calls)));
        }
        let woken: BTreeSet<_> =
            of_rows.into_values().chain(of_keys.into_values()).flatten().collect();
        woken.into_iter().filter_map(|it| state.subscribed.get(it)).for_each(|it| it.notify_one());
        Ok(())
    }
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
    keys: Vec<Vec<u8>>,
    rows: Vec<Vec<u8>>,
    changed: Arc<Notify>,
}

impl Subscription<'_> {
    /// Returns once something has changed since the subscription began, or since this last returned.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }
}

impl Drop for Subscription<'_> {
    fn drop(&mut self) {
        let mut state = self.waiters.0.lock();
        self.keys.iter().for_each(|prefix| state.keys.remove(prefix, self.number));
        self.rows.iter().for_each(|prefix| state.rows.remove(prefix, self.number));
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
        assert!(state.keys.0.is_empty() && state.rows.0.is_empty());
    }
}
