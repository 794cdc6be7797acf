//! A [`FairQueue`] that threads share, at which requests wait for a [`Slot`].
//!
//! While little is in flight and nothing waits, a request passes *unscheduled*: it takes no lock,
//! and is not charged to its client. Such requests are in flight in addition to the capacity.
//!
//! Invariant: whenever the lock is released, no waiting request could start.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use instar_env::Bug;
use tokio::sync::oneshot;

use super::client::{Client, ClientId};
use super::fair_queue::{FairQueue, Limits, Request, Ticket};
use super::refused::Refused;
use crate::metrics::{QueueMetrics, metrics};

/// A waiting request's client, and where to send its slot.
type Waiter = (Client, oneshot::Sender<Result<Slot, Refused>>);

pub(super) struct Gate {
    /// The size of the unscheduled requests in flight.
    unscheduled: AtomicUsize,
    unscheduled_limit: usize,
    /// A copy of [`FairQueue::waiting`].
    waiting: AtomicUsize,
    queue: Mutex<FairQueue<Waiter>>,
    metrics: QueueMetrics,
}

impl Gate {
    pub(super) fn new(limits: Limits, unscheduled: usize, metrics: QueueMetrics) -> Arc<Gate> {
        Arc::new(Gate {
            unscheduled: AtomicUsize::new(0),
            unscheduled_limit: unscheduled,
            waiting: AtomicUsize::new(0),
            queue: Mutex::new(FairQueue::new(limits)),
            metrics,
        })
    }

    /// The total size of the waiting requests.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }

    /// Adopts the share and the capacity of `limits`.
    pub(super) fn resize(self: &Arc<Self>, limits: Limits) {
        self.change(|queue| queue.resize(limits.share, limits.capacity));
    }

    /// Returns a slot if the request need not wait, and otherwise the client.
    pub(super) fn try_enter(self: &Arc<Self>, client: Client, size: usize) -> Result<Slot, Client> {
        let is_below_limit = self.unscheduled.load(Ordering::Relaxed) < self.unscheduled_limit;
        let is_scheduled = !is_below_limit || self.waiting() > 0;
        if !is_scheduled {
            self.unscheduled.fetch_add(size, Ordering::Relaxed);
        } else if !self.change(|queue| queue.try_start(&client, size)) {
            return Err(client);
        }
        Ok(Slot::new(client, Some(Place { gate: self.clone(), size, is_scheduled })))
    }

    /// Joins the queue immediately. The future returns when it is the request's turn.
    pub(super) fn enter(
        self: &Arc<Self>,
        client: Client,
        size: usize,
    ) -> impl Future<Output = Result<Slot, Refused>> + use<> {
        let (sender, receiver) = oneshot::channel();
        let waiting = self.metrics.begin_wait();
        let ticket = self.change(|queue| queue.push(&client, size, (client.clone(), sender)));
        let mut queued = Queued { gate: self.clone(), id: client.id, ticket: Some(ticket) };
        async move {
            // Only `queued` removes a sender from the queue without using it.
            let admitted = receiver.await.unwrap_or(Err(Refused::QueueFull));
            queued.has_left();
            let waited = waiting.end();
            let mut slot = admitted?;
            slot.add_queue_time(Some(waited));
            Ok(slot)
        }
    }

    /// Changes the queue, and then starts and refuses what has become due.
    fn change<R>(self: &Arc<Self>, change: impl FnOnce(&mut FairQueue<Waiter>) -> R) -> R {
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        let result = change(&mut queue);
        let started: Vec<_> = std::iter::from_fn(|| queue.start_next()).collect();
        let refused: Vec<_> = std::iter::from_fn(|| queue.refuse_next()).collect();
        self.waiting.store(queue.waiting(), Ordering::Relaxed);
        // Sending fails if the request has just been dropped. That drops its slot, which locks.
        drop(queue);
        for Request { size, item: (client, sender) } in started {
            let place = Place { gate: self.clone(), size, is_scheduled: true };
            drop(sender.send(Ok(Slot::new(client, Some(place)))));
        }
        for Request { item: (_, sender), .. } in refused {
            self.metrics.refused.inc();
            drop(sender.send(Err(Refused::QueueFull)));
        }
        result
    }
}

/// Removes a request from its queue if it is dropped while it waits.
struct Queued {
    gate: Arc<Gate>,
    id: ClientId,
    ticket: Option<Ticket>,
}

impl Queued {
    fn has_left(&mut self) {
        self.ticket = None;
    }
}

impl Drop for Queued {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket {
            self.gate.change(|queue| queue.cancel(&self.id, ticket));
        }
    }
}

/// A request's permission to run, with its client, queue time and cost. Dropping it ends the
/// request, and charges the cost to the client.
#[must_use]
pub struct Slot {
    client: Client,
    /// `None` if the request has not waited.
    queue_time: Option<Duration>,
    /// Nanoseconds of a thread's time, plus one for each byte.
    cost: u64,
    /// `None` for work that has no gate.
    place: Option<Place>,
}

struct Place {
    gate: Arc<Gate>,
    size: usize,
    is_scheduled: bool,
}

impl Slot {
    fn new(client: Client, place: Option<Place>) -> Slot {
        Slot { client, queue_time: None, cost: 0, place }
    }

    /// A slot for work that has no gate.
    pub(super) fn free(client: Client) -> Slot {
        Slot::new(client, None)
    }

    pub fn client(&self) -> &Client {
        &self.client
    }

    /// How long the request has waited. `None` if it could start at once.
    pub fn queue_time(&self) -> Option<Duration> {
        self.queue_time
    }

    pub(super) fn add_queue_time(&mut self, time: Option<Duration>) {
        if let Some(time) = time {
            self.queue_time = Some(self.queue_time.unwrap_or_default() + time);
        }
    }

    /// Adds a thread's time, and bytes that were read or sent, to the cost.
    pub fn charge(&mut self, time: Duration, bytes: usize) {
        let nanoseconds = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.cost = self.cost.saturating_add(nanoseconds).saturating_add(bytes as u64);
    }

    pub(super) fn is_at(&self, gate: &Arc<Gate>) -> bool {
        self.place.as_ref().is_some_and(|place| Arc::ptr_eq(&place.gate, gate))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        match &self.place {
            Some(_) if Bug::WaitedSlotKept.is_planted() && self.queue_time.is_some() => {}
            Some(Place { gate, size, is_scheduled: true }) => {
                gate.change(|queue| queue.finish(&self.client.id, *size, self.cost));
            }
            Some(Place { gate, size, .. }) => {
                gate.unscheduled.fetch_sub(*size, Ordering::Relaxed);
            }
            None => {}
        }
    }
}

/// Counts a response against the memory budget, until it is dropped.
pub struct Memory {
    gate: Arc<Gate>,
    id: ClientId,
    bytes: usize,
}

impl Memory {
    pub(super) fn new(gate: &Arc<Gate>, client: &Client) -> Memory {
        Memory { gate: gate.clone(), id: client.id.clone(), bytes: 0 }
    }

    pub(super) fn set(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if before != bytes {
            metrics().scheduler.response_bytes.add(bytes as i64 - before as i64);
            self.gate.change(|queue| queue.hold(&self.id, before, bytes));
        }
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        if !Bug::ResponseMemoryKept.is_planted() {
            self.set(0);
        }
    }
}
