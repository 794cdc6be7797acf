//! Tests of the queueing policy. Each request's item is the number of its client.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

const UNLIMITED: usize = 1 << 40;

fn client(number: usize) -> Client {
    weighted(number, DEFAULT_WEIGHT)
}

fn weighted(number: usize, weight: u32) -> Client {
    let mut client = Client::new(ClientId::User(number.to_string().into()));
    client.weight = weight;
    client
}

fn seeded() -> StdRng {
    let seed = rand::random();
    println!("seed {seed}");
    StdRng::seed_from_u64(seed)
}

/// A queue that runs one request at a time.
fn serial() -> FairQueue<usize> {
    FairQueue::new(Limits::new(1, 1, UNLIMITED))
}

fn push(queue: &mut FairQueue<usize>, number: usize, requests: usize) {
    for _ in 0..requests {
        queue.push(&client(number), 1, number);
    }
}

/// Runs the next request to its end, at its client's cost. Returns the client.
fn serve(queue: &mut FairQueue<usize>, costs: &[u64]) -> usize {
    let Request { size, item } = queue.start_next().expect("a request can start");
    queue.finish(&client(item).id, size, costs[item] - size as u64);
    item
}

fn start_all(queue: &mut FairQueue<usize>) -> Vec<usize> {
    std::iter::from_fn(|| queue.start_next()).map(|request| request.item).collect()
}

#[test]
fn new_client_overtakes_a_backlog() {
    let mut queue = serial();
    push(&mut queue, 0, 1_000);
    (0..10).for_each(|_| assert_eq!(serve(&mut queue, &[100]), 0));
    push(&mut queue, 1, 1);
    assert_eq!(serve(&mut queue, &[100, 100]), 1);
}

#[test]
fn shares_are_equal_in_cost_and_not_in_requests() {
    let mut queue = serial();
    push(&mut queue, 0, 200);
    push(&mut queue, 1, 200);
    let served: Vec<_> = (0..110).map(|_| serve(&mut queue, &[1_000, 100])).collect();
    assert_eq!(served.iter().filter(|client| **client == 0).count(), 10);
}

#[test]
fn idle_client_saves_no_credit() {
    let mut queue = serial();
    push(&mut queue, 1, 1);
    push(&mut queue, 0, 200);
    (0..100).for_each(|_| _ = serve(&mut queue, &[10, 10]));
    push(&mut queue, 1, 100);
    let served: Vec<_> = (0..6).map(|_| serve(&mut queue, &[10, 10])).collect();
    assert_eq!(served, [1, 0, 1, 0, 1, 0]);
}

/// A client that sends one expensive request after another is idle between them.
#[test]
fn idle_client_keeps_its_debt() {
    let mut queue = serial();
    push(&mut queue, 0, 1);
    serve(&mut queue, &[950]);
    // Enough other clients come and go that idle accounts are removed.
    for number in 2..5 * limits::IDLE_CLIENTS {
        assert!(queue.try_start(&client(number), 1));
        queue.finish(&client(number).id, 1, 0);
    }
    assert!(queue.accounts.len() <= 2 * limits::IDLE_CLIENTS);
    push(&mut queue, 0, 1);
    push(&mut queue, 1, 20);
    let position = (0..21).position(|_| serve(&mut queue, &[1_000, 100]) == 0);
    assert_eq!(position, Some(10));
}

#[test]
fn share_leaves_room_for_others_and_grows_with_the_weight() {
    let mut queue = FairQueue::new(Limits::new(2, 5, UNLIMITED));
    push(&mut queue, 0, 10);
    assert_eq!(start_all(&mut queue), [0, 0]);
    assert!(!queue.try_start(&client(0), 1));
    assert!(queue.try_start(&client(1), 1));
    queue.resize(3, 8);
    assert_eq!(start_all(&mut queue), [0]);
    for _ in 0..10 {
        queue.push(&weighted(2, 2 * DEFAULT_WEIGHT), 1, 2);
    }
    assert_eq!(start_all(&mut queue), [2; 4], "up to the capacity");
}

#[test]
fn request_larger_than_the_capacity_runs_alone() {
    let mut queue = FairQueue::new(Limits::new(2, 4, UNLIMITED));
    queue.push(&weighted(0, 1), 100, 0);
    push(&mut queue, 1, 1);
    assert_eq!(start_all(&mut queue), [0]);
    queue.finish(&client(0).id, 100, 0);
    assert_eq!(start_all(&mut queue), [1]);
}

#[test]
fn full_queue_refuses_the_newest_request_of_the_heaviest_client() {
    let mut queue = FairQueue::new(Limits::new(1, 1, 10));
    (0..4).for_each(|request| _ = queue.push(&client(0), 2, request));
    queue.push(&client(1), 1, 10);
    queue.push(&client(1), 1, 11);
    assert_eq!(queue.refuse_next(0), None);
    queue.push(&client(1), 1, 12);
    assert_eq!(queue.refuse_next(0), Some(Request { size: 2, item: 3 }));
    assert_eq!(queue.refuse_next(0), None);
    queue.push(&client(0), 2, 4);
    assert_eq!(queue.refuse_next(0), Some(Request { size: 2, item: 4 }));
}

#[test]
fn memory_stops_its_client_first_and_then_all() {
    let limits = Limits::new(10, 10, UNLIMITED);
    let mut queue = FairQueue::new(Limits { memory_bytes: 200, memory_share_bytes: 100, ..limits });
    queue.hold(&client(0).id, 0, 5_000);
    push(&mut queue, 0, 1);
    push(&mut queue, 1, 1);
    assert_eq!(start_all(&mut queue), [1]);
    queue.hold(&client(1).id, 0, 100);
    push(&mut queue, 2, 1);
    assert_eq!(start_all(&mut queue), [0; 0]);
    queue.hold(&client(0).id, 5_000, 99);
    assert_eq!(start_all(&mut queue), [0, 2]);
}

/// The bound of start-time fair queueing: among clients that always wait, the service divided by
/// the weight differs by at most one request of each.
#[test]
fn random_backlogged_clients_get_their_weighted_shares() {
    const MAX_COST: u64 = 1_000;
    let mut random = seeded();
    for _ in 0..50 {
        let clients: Vec<_> = (0..random.random_range(2..8))
            .map(|number| weighted(number, random.random_range(1..1_000)))
            .collect();
        let mut queue = serial();
        for (number, client) in clients.iter().enumerate() {
            // More requests at once gain nothing.
            (0..random.random_range(1..50)).for_each(|_| _ = queue.push(client, 1, number));
        }
        let mut served = vec![0; clients.len()];
        for _ in 0..2_000 {
            let number = queue.start_next().expect("a request").item;
            queue.push(&clients[number], 1, number);
            let cost = random.random_range(1..=MAX_COST >> number);
            queue.finish(&clients[number].id, 1, cost - 1);
            served[number] += cost;
            let share = |number: usize, cost| cost as f64 / f64::from(clients[number].weight);
            for other in 0..clients.len() {
                let lead = share(number, served[number]) - share(other, served[other]);
                assert!(lead <= share(number, MAX_COST + 1), "{served:?} for {clients:?}");
            }
        }
    }
}

/// What the queue should hold, kept in plain lists.
#[derive(Default)]
struct Model {
    /// Ticket, client and size.
    waiting: Vec<(Ticket, usize, usize)>,
    running: Vec<(usize, usize)>,
    memory: [usize; CLIENTS],
}

const CLIENTS: usize = 5;

impl Model {
    fn may_start(&self, number: usize, limits: &Limits) -> bool {
        let running = |of: &dyn Fn(usize) -> bool| -> usize {
            self.running.iter().filter(|it| of(it.0)).map(|it| it.1).sum()
        };
        let memory: usize = self.memory.iter().map(|it| *it.min(&limits.memory_share_bytes)).sum();
        running(&|_| true) < limits.capacity
            && running(&|it| it == number) < limits.share
            && memory < limits.memory_bytes
            && self.memory[number] < limits.memory_share_bytes
    }

    fn backlog(&self, number: usize) -> usize {
        self.waiting.iter().filter(|it| it.1 == number).map(|it| it.2).sum()
    }

    /// Starts and refuses requests as a gate does, and checks each decision.
    fn settle(&mut self, queue: &mut FairQueue<usize>) {
        while let Some(Request { size, item }) = queue.start_next() {
            assert!(self.may_start(item, &queue.limits));
            let oldest = self.waiting.iter().position(|it| it.1 == item).expect("it waits");
            assert_eq!(self.waiting.remove(oldest).2, size);
            self.running.push((item, size));
        }
        assert!(!self.waiting.iter().any(|it| self.may_start(it.1, &queue.limits)));
        let total = |model: &Model| (0..CLIENTS).map(|it| model.backlog(it)).sum::<usize>();
        while let Some(Request { size, item }) = queue.refuse_next(0) {
            assert!(total(self) > queue.limits.waiting);
            assert!((0..CLIENTS).all(|other| self.backlog(other) <= self.backlog(item)));
            let newest = self.waiting.iter().rposition(|it| it.1 == item).expect("it waits");
            assert_eq!(self.waiting.remove(newest).2, size);
        }
        assert_eq!(queue.waiting(), total(self));
        assert!(queue.waiting() <= queue.limits.waiting);
    }

    fn change(&mut self, queue: &mut FairQueue<usize>, random: &mut StdRng) {
        let (number, size) = (random.random_range(0..CLIENTS), random.random_range(1..10));
        match random.random_range(0..10) {
            0..3 => self.waiting.push((queue.push(&client(number), size, number), number, size)),
            3 => {
                let may_start = self.may_start(number, &queue.limits);
                assert_eq!(queue.try_start(&client(number), size), may_start);
                self.running.extend(may_start.then_some((number, size)));
            }
            4..7 if !self.running.is_empty() => {
                let (number, size) = self.running.remove(size % self.running.len());
                queue.finish(&client(number).id, size, random.random_range(0..1_000));
            }
            7 if !self.waiting.is_empty() => {
                let (ticket, number, size) = self.waiting.remove(size % self.waiting.len());
                let id = client(number).id;
                assert_eq!(queue.cancel(&id, ticket), Some(Request { size, item: number }));
                assert_eq!(queue.cancel(&id, ticket), None);
            }
            8 => queue.resize(size, random.random_range(1..40)),
            _ => {
                let after = random.random_range(0..130);
                queue.hold(&client(number).id, self.memory[number], after);
                self.memory[number] = after;
            }
        }
    }
}

#[test]
fn random_operations_keep_the_limits_and_lose_no_request() {
    let mut random = seeded();
    for _ in 0..100 {
        let limits = Limits::new(10, 20, random.random_range(0..100));
        let limits = Limits { memory_bytes: 350, memory_share_bytes: 100, ..limits };
        let (mut queue, mut model) = (FairQueue::new(limits), Model::default());
        for _ in 0..1_000 {
            model.change(&mut queue, &mut random);
            model.settle(&mut queue);
        }
        for (number, held) in model.memory.iter_mut().enumerate() {
            queue.hold(&client(number).id, std::mem::take(held), 0);
        }
        model.settle(&mut queue);
        while let Some((number, size)) = model.running.pop() {
            queue.finish(&client(number).id, size, 0);
            model.settle(&mut queue);
        }
        assert_eq!(model.waiting, []);
        assert!(queue.accounts.values().all(Account::is_idle));
        assert_eq!((queue.in_flight, queue.memory_bytes), (0, 0));
    }
}
