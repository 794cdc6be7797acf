//! A [`FairQueue`] that threads share, at which requests wait for a [`Slot`].
//!
//! While little is in flight and nothing waits, a request takes a fast path, called *unscheduled*:
//! it takes no lock, is not charged to its client, and does not count against the queue's capacity.
//!
//! Invariant: whenever the lock is released, no waiting request could start.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use instar_env::Bug;
use instar_metrics::{QueueMetrics, metrics};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::allowance::Allowance;
use super::client::{Client, ClientId};
use super::connection::Reservation;
use super::fair_queue::{FairQueue, Limits, Request, Ticket};
use super::refused::Refused;
use super::work::{Work, WriteCost};
use super::write_window::{EndedWrite, WriteWindow};

/// A waiting request's client, and where to send its slot.
type Waiter = (Client, oneshot::Sender<Result<Slot, Refused>>);

pub(super) struct Gate {
    /// The size of the unscheduled requests in flight.
    unscheduled: AtomicUsize,
    unscheduled_limit: usize,
    /// A copy of [`FairQueue::waiting`].
    waiting: AtomicUsize,
    /// The part of `waiting` that stands for expected work, and not for bytes in memory.
    pub(super) waiting_work: Arc<Allowance>,
    state: Mutex<State>,
    metrics: QueueMetrics,
}

struct State {
    queue: FairQueue<Waiter>,
    /// Sets the limits of a gate for writes.
    window: Option<WriteWindow>,
}

impl State {
    fn follow_window(&mut self) {
        if let Some(limits) = self.window.as_ref().map(WriteWindow::limits) {
            self.queue.resize(limits.share, limits.capacity);
        }
    }

    /// How to count a request that the queue has just started.
    fn started(&self) -> Counted {
        match &self.window {
            Some(window) => Counted::Write { began: Instant::now(), began_wide: window.is_wide() },
            None => Counted::Scheduled,
        }
    }
}

impl Gate {
    pub(super) fn new(limits: Limits, unscheduled: usize, metrics: QueueMetrics) -> Arc<Gate> {
        Gate::with(State { queue: FairQueue::new(limits), window: None }, unscheduled, metrics)
    }

    pub(super) fn for_writes(
        window: WriteWindow,
        unscheduled: usize,
        metrics: QueueMetrics,
    ) -> Arc<Gate> {
        let queue = FairQueue::new(window.limits());
        Gate::with(State { queue, window: Some(window) }, unscheduled, metrics)
    }

    fn with(state: State, unscheduled: usize, metrics: QueueMetrics) -> Arc<Gate> {
        Arc::new(Gate {
            unscheduled: AtomicUsize::new(0),
            unscheduled_limit: unscheduled,
            waiting: AtomicUsize::new(0),
            waiting_work: Allowance::new(usize::MAX),
            state: Mutex::new(state),
            metrics,
        })
    }

    /// The total size of the waiting requests.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }

    /// Returns a slot if the request need not wait, and otherwise the client.
    pub(super) fn try_enter(self: &Arc<Self>, client: Client, size: usize) -> Result<Slot, Client> {
        let is_below_limit = self.unscheduled.load(Ordering::Relaxed) < self.unscheduled_limit;
        let counted = if is_below_limit && self.waiting() == 0 {
            self.unscheduled.fetch_add(size, Ordering::Relaxed);
            Some(Counted::Unscheduled)
        } else {
            self.change(|state| {
                if state.queue.try_start(&client, size) { Some(state.started()) } else { None }
            })
        };
        match counted {
            Some(counted) => {
                Ok(Slot::new(client, Some(Place { gate: self.clone(), size, counted })))
            }
            None => Err(client),
        }
    }

    /// Like [`Self::try_enter`], if the client's connection has room for the response too.
    pub(super) fn try_enter_with_room(
        self: &Arc<Self>,
        client: Client,
        work: Work,
        size: usize,
    ) -> Result<Slot, Client> {
        let Some(reservation) = client.try_reserve(work) else { return Err(client) };
        let mut slot = self.try_enter(client, size)?;
        slot.reservation = reservation;
        Ok(slot)
    }

    /// Joins the queue immediately. The future returns when it is the request's turn.
    pub(super) fn enter(
        self: &Arc<Self>,
        client: Client,
        size: usize,
    ) -> impl Future<Output = Result<Slot, Refused>> + use<> {
        let (sender, receiver) = oneshot::channel();
        let waiting = self.metrics.begin_wait();
        let ticket = self.change(|state| state.queue.push(&client, size, (client.clone(), sender)));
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

    /// Changes the queue, then starts the requests that now fit, and refuses those that exceed the queue's limit.
    fn change<R>(self: &Arc<Self>, change: impl FnOnce(&mut State) -> R) -> R {
        let mut state = self.state.lock();
        state.follow_window();
        let result = change(&mut state);
        let started = std::iter::from_fn(|| Some((state.queue.start_next()?, state.started())));
        let started: Vec<_> = started.collect();
        let work = self.waiting_work.used();
        let refused: Vec<_> = std::iter::from_fn(|| state.queue.refuse_next(work)).collect();
        self.waiting.store(state.queue.waiting(), Ordering::Relaxed);
        // Unlock first: sending to a request that was just cancelled drops its slot, which takes this lock.
        drop(state);
        for (Request { size, item: (client, sender) }, counted) in started {
            let place = Place { gate: self.clone(), size, counted };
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
            self.gate.change(|state| state.queue.cancel(&self.id, ticket));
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
    reservation: Reservation,
    is_applied: bool,
    pub(super) write_cost: WriteCost,
    pub(super) is_costly: bool,
}

struct Place {
    gate: Arc<Gate>,
    size: usize,
    counted: Counted,
}

/// How a gate counts a request in flight.
#[derive(Clone, Copy)]
enum Counted {
    Unscheduled,
    Scheduled,
    Write { began: Instant, began_wide: bool },
}

impl Slot {
    fn new(client: Client, place: Option<Place>) -> Slot {
        let reservation = Reservation::default();
        Slot {
            client,
            queue_time: None,
            cost: 0,
            place,
            reservation,
            is_applied: false,
            write_cost: WriteCost::NONE,
            is_costly: false,
        }
    }

    /// A slot for work that has no gate.
    pub(super) fn free(client: Client) -> Slot {
        Slot::new(client, None)
    }

    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Whether this is a write that is expected to take more work than its bytes alone would.
    pub fn is_costly(&self) -> bool {
        self.is_costly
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

    /// Records the whole wait of a request, and the room that it got on its connection.
    pub(super) fn set_wait(&mut self, time: Duration, reservation: Reservation) {
        self.queue_time = Some(time);
        self.reservation = reservation;
    }

    pub(super) fn take_reservation(&mut self) -> Reservation {
        std::mem::take(&mut self.reservation)
    }

    /// Ends a write that has been applied. Only such a write's latency is used to measure the cluster's load.
    pub fn applied(mut self, response_bytes: usize) {
        self.charge(Duration::ZERO, response_bytes);
        self.is_applied = true;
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
        let Some(Place { gate, size, counted }) = &self.place else { return };
        if Bug::WaitedSlotKept.is_planted() && self.queue_time.is_some() {
            return;
        }
        if let Counted::Unscheduled = counted {
            gate.unscheduled.fetch_sub(*size, Ordering::Relaxed);
            return;
        }
        gate.change(|state| {
            if let Counted::Write { began, began_wide } = *counted
                && let Some(window) = &mut state.window
            {
                window.observe(EndedWrite {
                    bytes: *size,
                    latency: if self.is_applied { Some(began.elapsed()) } else { None },
                    began_wide,
                    in_flight_bytes: state.queue.in_flight(),
                    waiting_bytes: state.queue.waiting(),
                });
                state.follow_window();
            }
            state.queue.finish(&self.client.id, *size, self.cost);
        });
    }
}

/// Counts a response against the memory budget, until it is dropped.
pub(super) struct Memory {
    gate: Arc<Gate>,
    id: ClientId,
    bytes: usize,
    /// The most bytes that this response is charged, so that one connection cannot take its client's whole share.
    counted_bytes: usize,
}

impl Memory {
    pub(super) fn new(gate: &Arc<Gate>, client: &Client, counted_bytes: usize) -> Memory {
        Memory { gate: gate.clone(), id: client.id.clone(), bytes: 0, counted_bytes }
    }

    pub(super) fn set(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if before != bytes {
            metrics().scheduler.response_bytes.add(bytes as i64 - before as i64);
            let [before, after] = [before, bytes].map(|it| it.min(self.counted_bytes));
            self.gate.change(|state| state.queue.hold(&self.id, before, after));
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
