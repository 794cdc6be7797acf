//! The queueing policy, as a data structure without a clock or threads: start-time fair queueing
//! (Goyal, Vin and Cheng, 1996) in front of a resource with a limited capacity.
//!
//! Each client has a *virtual time*: the cost of its requests so far, divided by its weight. The
//! next request to start is the oldest one of the eligible client with the lowest virtual time. A
//! request is charged its size when it starts, and the rest of its cost when it ends.
//!
//! Invariants:
//! - A client is *eligible* while it is below its shares of the capacity and of the memory.
//! - No client's virtual time is less than that at which the last request started. A client therefore earns no
//!   priority by being idle, but an expensive request still delays its next ones.
//! - `ready` holds the eligible clients that have waiting requests, and `backlogs` all clients that have any.

use std::collections::BTreeMap;

use instar_config::DEFAULT_WEIGHT;

use super::client::{Client, ClientId};
use crate::limits;

/// Virtual times and backlogs are scaled by this, so that dividing by a weight loses little.
const SCALE: u128 = 1 << 20;

/// The first three limits are in the unit of the requests' sizes. A request starts while the usage
/// is below the limits, so the last one may exceed them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Limits {
    /// The total size of the requests that one client of the default weight may have in flight.
    pub(super) share: usize,
    /// The total size of the requests that all clients together may have in flight.
    pub(super) capacity: usize,
    pub(super) waiting: usize,
    /// The limit on the memory that all requests hold, including requests that have ended.
    pub(super) memory_bytes: usize,
    /// One client's share of `memory_bytes`. Memory that a client holds beyond its share does not
    /// count towards the total, so that one huge response does not block other clients.
    pub(super) memory_share_bytes: usize,
}

impl Limits {
    /// Limits without one on memory.
    pub(super) fn new(share: usize, capacity: usize, waiting: usize) -> Limits {
        let memory_bytes = usize::MAX;
        let memory_share_bytes = usize::MAX;
        Limits { share, capacity, waiting, memory_bytes, memory_share_bytes }
    }
}

/// Identifies a waiting request. Tickets ascend in order of arrival.
pub(super) type Ticket = u64;

/// A request that has left the queue.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Request<T> {
    pub(super) size: usize,
    pub(super) item: T,
}

pub(super) struct FairQueue<T> {
    limits: Limits,
    accounts: BTreeMap<ClientId, Account<T>>,
    /// The eligible clients that have waiting requests, ordered by virtual time, and then by the ticket of
    /// their oldest request. The first client's request starts next.
    ready: BTreeMap<(u128, Ticket), ClientId>,
    /// The clients that have waiting requests, ordered by the size of those requests divided by the client's
    /// weight, and then by the ticket of the newest. If too much is waiting, the last client's newest request
    /// is rejected.
    backlogs: BTreeMap<(u128, Ticket), ClientId>,
    /// The virtual time at which the last request started.
    clock: u128,
    in_flight: usize,
    waiting: usize,
    memory_bytes: usize,
    last_ticket: Ticket,
    /// The number of accounts at which idle ones are removed.
    sweep_at: usize,
}

struct Account<T> {
    weight: u32,
    time: u128,
    in_flight: usize,
    memory_bytes: usize,
    requests: BTreeMap<Ticket, Request<T>>,
    /// The total size of `requests`.
    waiting: usize,
    ready_key: Option<(u128, Ticket)>,
    backlog_key: Option<(u128, Ticket)>,
}

impl<T> Account<T> {
    fn new() -> Account<T> {
        Account {
            weight: DEFAULT_WEIGHT,
            time: 0,
            in_flight: 0,
            memory_bytes: 0,
            requests: BTreeMap::new(),
            waiting: 0,
            ready_key: None,
            backlog_key: None,
        }
    }

    fn weighted(&self, amount: u64) -> u128 {
        u128::from(amount) * SCALE / u128::from(self.weight.max(1))
    }

    fn is_eligible(&self, limits: &Limits) -> bool {
        let share = limits.share.saturating_mul(self.weight as usize) / DEFAULT_WEIGHT as usize;
        self.in_flight < share.max(1) && self.memory_bytes < limits.memory_share_bytes
    }

    fn is_idle(&self) -> bool {
        self.requests.is_empty() && self.in_flight == 0 && self.memory_bytes == 0
    }

    /// Starts a request. Returns the virtual time at which it starts.
    fn start(&mut self, size: usize) -> u128 {
        let started = self.time;
        self.in_flight += size;
        self.time += self.weighted(size as u64);
        started
    }

    fn remove(&mut self, ticket: Ticket) -> Option<Request<T>> {
        let request = self.requests.remove(&ticket)?;
        self.waiting -= request.size;
        Some(request)
    }
}

impl<T> FairQueue<T> {
    pub(super) fn new(limits: Limits) -> FairQueue<T> {
        FairQueue {
            limits,
            accounts: BTreeMap::new(),
            ready: BTreeMap::new(),
            backlogs: BTreeMap::new(),
            clock: 0,
            in_flight: 0,
            waiting: 0,
            memory_bytes: 0,
            last_ticket: 0,
            sweep_at: 2 * limits::IDLE_CLIENTS,
        }
    }

    /// The total size of the waiting requests.
    pub(super) fn waiting(&self) -> usize {
        self.waiting
    }

    /// The total size of the requests that have started.
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Changes the share and the capacity.
    pub(super) fn resize(&mut self, share: usize, capacity: usize) {
        if (share, capacity) != (self.limits.share, self.limits.capacity) {
            self.limits = Limits { share, capacity, ..self.limits };
            let waiting: Vec<_> = self.backlogs.values().cloned().collect();
            waiting.iter().for_each(|id| self.update(id, |_| ()));
        }
    }

    /// Starts a request if it need not wait.
    pub(super) fn try_start(&mut self, client: &Client, size: usize) -> bool {
        if !self.has_room() || !self.ready.is_empty() {
            return false;
        }
        let limits = self.limits;
        let started = self.update(&client.id, |account| {
            account.weight = client.weight;
            let may_start = account.requests.is_empty() && account.is_eligible(&limits);
            if may_start { Some(account.start(size)) } else { None }
        });
        self.clock = started.unwrap_or(self.clock);
        started.is_some()
    }

    /// Adds a waiting request. Call `start_next` and `refuse_next` afterwards.
    pub(super) fn push(&mut self, client: &Client, size: usize, item: T) -> Ticket {
        self.last_ticket += 1;
        let ticket = self.last_ticket;
        self.update(&client.id, |account| {
            account.weight = client.weight;
            account.waiting += size;
            account.requests.insert(ticket, Request { size, item });
        });
        ticket
    }

    /// Starts the next request, if one can start.
    pub(super) fn start_next(&mut self) -> Option<Request<T>> {
        if !self.has_room() {
            return None;
        }
        let (&(_, ticket), id) = self.ready.first_key_value()?;
        let (request, started) = self.update(&id.clone(), |account| {
            let request = account.remove(ticket)?;
            let started = account.start(request.size);
            Some((request, started))
        })?;
        self.clock = started;
        Some(request)
    }

    /// If the queue is over its limit, removes the newest request of the client with the largest backlog. `work` is
    /// the part of the waiting sizes that stands for expected work: it takes no memory, so it does not count.
    pub(super) fn refuse_next(&mut self, work: usize) -> Option<Request<T>> {
        if self.waiting.saturating_sub(work) <= self.limits.waiting {
            return None;
        }
        let (&(_, ticket), id) = self.backlogs.last_key_value()?;
        self.cancel(&id.clone(), ticket)
    }

    /// Removes a request, if it is still waiting.
    pub(super) fn cancel(&mut self, id: &ClientId, ticket: Ticket) -> Option<Request<T>> {
        self.update(id, |account| account.remove(ticket))
    }

    /// Ends a request that has started, and charges `cost` in addition to its size.
    pub(super) fn finish(&mut self, id: &ClientId, size: usize, cost: u64) {
        self.update(id, |account| {
            account.in_flight -= size;
            account.time += account.weighted(cost);
        });
    }

    /// Records that one of a client's responses now holds `after` bytes of memory instead of `before`.
    pub(super) fn hold(&mut self, id: &ClientId, before: usize, after: usize) {
        self.update(id, |account| account.memory_bytes = account.memory_bytes - before + after);
    }

    fn has_room(&self) -> bool {
        self.in_flight < self.limits.capacity && self.memory_bytes < self.limits.memory_bytes
    }

    /// Changes an account, and keeps the totals and both indexes consistent with it.
    fn update<R>(&mut self, id: &ClientId, change: impl FnOnce(&mut Account<T>) -> R) -> R {
        if self.accounts.len() >= self.sweep_at {
            self.sweep();
        }
        let limits = &self.limits;
        let account = self.accounts.entry(id.clone()).or_insert_with(Account::new);
        self.in_flight -= account.in_flight;
        self.waiting -= account.waiting;
        self.memory_bytes -= account.memory_bytes.min(limits.memory_share_bytes);
        account.ready_key.and_then(|key| self.ready.remove(&key));
        account.backlog_key.and_then(|key| self.backlogs.remove(&key));

        account.time = account.time.max(self.clock);
        let result = change(account);

        self.in_flight += account.in_flight;
        self.waiting += account.waiting;
        self.memory_bytes += account.memory_bytes.min(limits.memory_share_bytes);
        let mut tickets = account.requests.keys().copied();
        let (oldest, newest) = (tickets.clone().next(), tickets.next_back());
        account.ready_key = match oldest {
            Some(ticket) if account.is_eligible(limits) => Some((account.time, ticket)),
            _ => None,
        };
        account.backlog_key = newest.map(|it| (account.weighted(account.waiting as u64), it));
        self.ready.extend(account.ready_key.map(|key| (key, id.clone())));
        self.backlogs.extend(account.backlog_key.map(|key| (key, id.clone())));
        result
    }

    /// Removes the idle accounts, except for those with the highest virtual times.
    fn sweep(&mut self) {
        let idle = self.accounts.iter().filter(|(_, account)| account.is_idle());
        let mut idle: Vec<_> = idle.map(|(id, account)| (account.time, id.clone())).collect();
        idle.sort_unstable();
        idle.truncate(idle.len().saturating_sub(limits::IDLE_CLIENTS));
        for (_, id) in idle {
            self.accounts.remove(&id);
        }
        self.sweep_at = 2 * self.accounts.len().max(limits::IDLE_CLIENTS);
    }
}

#[cfg(test)]
mod tests;
