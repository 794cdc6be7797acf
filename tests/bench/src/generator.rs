//! The load generator: runs clients as tasks, and measures them during a window.
//!
//! A workload connects the clients of a `Load` and gives each its work. They start together, and
//! share only the phase, some counters and one recorder. The first error of any client, other than
//! an error response, fails the run.

use std::cell::RefCell;
use std::ops::Range;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Builder;
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinSet, LocalSet};
use tokio::time::{sleep, timeout};

use crate::cluster::Cluster;
use crate::grpc::{Api, Endpoint, Rejected};
use crate::meter::{Cost, Failures, Histogram, Meter, Sample, now_ns};
use crate::options::Config;
use crate::progress::Member;

/// How long a client waits before it retries after an error, or asks again whether it may send.
pub const RETRY_DELAY: Duration = Duration::from_millis(10);
/// How long clients may take to finish after the window.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
/// How much longer a window stays open if it has recorded nothing.
const EXTENSION_MAX: Duration = Duration::from_secs(30);
/// The timeout of a load that is bounded by a request count.
const COUNTED_TIMEOUT: Duration = Duration::from_secs(1_800);
/// A server that falls this many requests behind a fixed rate cannot sustain it.
const IN_FLIGHT_MAX: usize = 20_000;
/// With `may_skip`, the number of requests in flight from which further ones are skipped.
const SKIPPING_FROM: usize = 32;
/// The connections of `closed_loop`.
const CONNECTIONS: usize = 6;

pub type Tasks = JoinSet<Result<()>>;

/// Runs a future, and the tasks that it spawns, on `threads` threads. Local tasks stay on this one.
pub fn block_on<T>(threads: usize, work: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = match threads {
        1 => Builder::new_current_thread().enable_all().build()?,
        _ => Builder::new_multi_thread().worker_threads(threads).enable_all().build()?,
    };
    LocalSet::new().block_on(&runtime, work)
}

/// Runs a bulk transfer on its own thread and connection, so that receiving it does not delay the
/// requests whose latency is measured.
pub async fn in_background<T: Send + 'static>(
    address: Endpoint,
    work: impl AsyncFnOnce(Api) -> Result<T> + Send + 'static,
) -> Result<T> {
    let run = move || block_on(1, async { work(Api::connect(address).await?).await });
    tokio::task::spawn_blocking(run).await?
}

/// Runs `work`, unless one of the tasks fails first.
pub async fn supervise<T>(tasks: &mut Tasks, work: impl Future<Output = Result<T>>) -> Result<T> {
    let mut work = pin!(work);
    loop {
        tokio::select! {
            result = &mut work => return result,
            Some(ended) = tasks.join_next() => ended??,
        }
    }
}

pub async fn join_all(tasks: &mut Tasks) -> Result<()> {
    while let Some(ended) = tasks.join_next().await {
        ended??;
    }
    Ok(())
}

/// Calls `request` once for each number, with `clients` calls in flight.
pub async fn closed_loop(
    members: &[Endpoint],
    clients: usize,
    numbers: Range<usize>,
    request: impl AsyncFn(&Api, usize) -> Result<()> + 'static,
) -> Result<()> {
    let connections = Api::connect_all(members, CONNECTIONS).await?;
    let (numbers, request) = (Rc::new(RefCell::new(numbers)), Rc::new(request));
    let mut running = Tasks::new();
    for api in connections.into_iter().cycle().take(clients) {
        let (numbers, request) = (numbers.clone(), request.clone());
        let next = move || numbers.borrow_mut().next();
        running.spawn_local(async move {
            while let Some(number) = next() {
                (*request)(&api, number).await?;
            }
            Ok(())
        });
    }
    join_all(&mut running).await
}

/// Starts a `request` with its due time `per_s` times per second, whatever is still in flight,
/// until `work` has finished. The first precedes the work, so that no phase is empty.
///
/// With `may_skip`, the rate drops if the servers cannot sustain it. Otherwise the backlog grows
/// until requests time out.
pub async fn open_loop<T, F: Future<Output = Result<()>> + 'static>(
    per_s: f64,
    may_skip: bool,
    mut request: impl FnMut(u64) -> F,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    let (mut schedule, mut work, mut in_flight) = (schedule(per_s), pin!(work), Tasks::new());
    in_flight.spawn_local(request(now_ns()));
    let result = loop {
        tokio::select! {
            result = &mut work => break result?,
            Some(ended) = in_flight.join_next() => ended??,
            Some(due_ns) = schedule.recv() => {
                if !may_skip || in_flight.len() < SKIPPING_FROM {
                    in_flight.spawn_local(request(due_ns));
                }
            }
        }
        ensure!(in_flight.len() <= IN_FLIGHT_MAX, "{IN_FLIGHT_MAX} writes are in flight");
    };
    join_all(&mut in_flight).await?;
    Ok(result)
}

/// Yields each request's due time when it has come, until the receiver is dropped. It uses a thread
/// because tokio's timers would add a millisecond to every latency.
fn schedule(per_s: f64) -> mpsc::Receiver<u64> {
    let (sender, receiver) = mpsc::channel(IN_FLIGHT_MAX);
    let (mut due_ns, interval_ns) = (now_ns(), (1e9 / per_s) as u64);
    std::thread::spawn(move || {
        loop {
            due_ns += interval_ns;
            std::thread::sleep(Duration::from_nanos(due_ns.saturating_sub(now_ns())));
            if sender.blocking_send(due_ns).is_err() {
                break;
            }
        }
    });
    receiver
}

/// A number of connections, and the number of clients on each.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Group(pub usize, pub usize);

impl Group {
    pub const ONE: Self = Self(1, 1);

    pub fn clients(self) -> u64 {
        (self.0 * self.1) as u64
    }
}

#[derive(Clone, Copy, PartialEq, PartialOrd, Debug)]
pub enum Phase {
    Connect,
    WarmUp,
    Measure,
    Stop,
}

/// What the clients have measured.
#[derive(Default)]
pub struct Recorder {
    /// The latencies of unary calls.
    pub calls: Histogram,
    /// Those of anything else: watch events, lease renewals, catch-ups and filters.
    pub deliveries: Histogram,
    pub failures: Failures,
}

/// The state that all clients of a load share.
pub struct Shared {
    phase: watch::Sender<Phase>,
    /// The numbers of the requests that are still to be sent.
    next: AtomicU64,
    end: AtomicU64,
    /// Whether clients wait for the slowest member.
    is_paced: bool,
    /// The number of successful responses so far.
    pub acknowledged: AtomicU64,
    members: Vec<Arc<Member>>,
    recorder: Mutex<Recorder>,
}

impl Shared {
    pub fn is_stopped(&self) -> bool {
        *self.phase.borrow() == Phase::Stop
    }

    pub async fn reached(&self, phase: Phase) {
        // It fails only without a sender, and `self` is one.
        drop(self.phase.subscribe().wait_for(|&at| at >= phase).await);
    }

    pub fn recorder(&self) -> MutexGuard<'_, Recorder> {
        self.recorder.lock()
    }

    /// The recorder, but only during the window.
    fn measuring(&self) -> Option<MutexGuard<'_, Recorder>> {
        (*self.phase.borrow() == Phase::Measure).then(|| self.recorder())
    }

    /// The longest gap between responses from any one member since the previous call.
    pub fn take_longest_pause_ns(&self) -> u64 {
        let now_ns = now_ns();
        self.members.iter().map(|member| member.take_longest_pause_ns(now_ns)).max().unwrap_or(0)
    }
}

/// One client of a load.
#[derive(Clone)]
pub struct Client {
    pub api: Api,
    /// Its position in its group.
    pub number: u64,
    pub shared: Arc<Shared>,
    pub member: Arc<Member>,
}

impl Client {
    /// Whether to hold a request back, so that a member that gets less CPU time can catch up.
    pub fn must_wait(&self) -> bool {
        let Shared { is_paced, acknowledged, members, .. } = &*self.shared;
        *is_paced && self.member.is_too_far_ahead(members, acknowledged.load(Relaxed))
    }

    /// The number of the next request to send, or `None` at the end of the load.
    pub async fn next_request(&self) -> Option<u64> {
        let (shared, end) = (&self.shared, self.shared.end.load(Relaxed));
        // After the last request, the slowest member reports no more progress.
        while self.must_wait() && shared.next.load(Relaxed) < end && !shared.is_stopped() {
            sleep(RETRY_DELAY).await;
        }
        Some(shared.next.fetch_add(1, Relaxed)).filter(|&next| next < end && !shared.is_stopped())
    }

    pub fn record_response(&self, started_ns: u64) {
        let now_ns = now_ns();
        self.shared.acknowledged.fetch_add(1, Relaxed);
        self.member.record_response(now_ns);
        if let Some(mut recorder) = self.shared.measuring() {
            recorder.calls.record(now_ns.saturating_sub(started_ns));
        }
    }

    pub fn record_delivery(&self, started_ns: u64) {
        if let Some(mut recorder) = self.shared.measuring() {
            recorder.deliveries.record_since(started_ns);
        }
    }

    /// Counts an error response, and returns `None` for it. Any other error remains one.
    pub fn tolerate<T>(&self, result: Result<T>) -> Result<Option<T>> {
        match result {
            Err(error) if error.is::<Rejected>() => {
                self.shared.recorder().failures.record(&error);
                Ok(None)
            }
            result => result.map(Some),
        }
    }
}

/// Clients that are waiting to start.
pub struct Load {
    pub shared: Arc<Shared>,
    pids: Vec<u32>,
    tasks: Tasks,
    /// Clients that are cancelled when the others have finished.
    endless: Tasks,
}

/// The results of a load's window.
pub struct Outcome {
    pub cost: Cost,
    pub recorded: Recorder,
}

impl Load {
    pub fn new(cluster: &Cluster) -> Self {
        Self::on(&cluster.members(), cluster.pids(), cluster.is_host_busy)
    }

    pub fn on(members: &[Endpoint], pids: Vec<u32>, is_paced: bool) -> Self {
        let shared = Arc::new(Shared {
            phase: watch::Sender::new(Phase::Connect),
            next: 0.into(),
            end: u64::MAX.into(),
            is_paced,
            acknowledged: 0.into(),
            members: members.iter().map(|&member| Member::new(member, now_ns()).into()).collect(),
            recorder: Mutex::default(),
        });
        Self { shared, pids, tasks: Tasks::new(), endless: Tasks::new() }
    }

    /// Connects a group of clients, to the members in turn.
    pub async fn connect(&self, members: &[Endpoint], group: Group) -> Result<Vec<Client>> {
        let mut clients = Vec::new();
        for api in Api::connect_all(members, group.0).await? {
            let member = self
                .shared
                .members
                .iter()
                .find(|member| member.address.socket == api.address.socket);
            let member = member.context("a client's member is not in the cluster")?;
            for _ in 0..group.1 {
                let (api, shared, member) = (api.clone(), self.shared.clone(), member.clone());
                clients.push(Client { api, number: clients.len() as u64, shared, member });
            }
        }
        Ok(clients)
    }

    /// Adds a client's work, which must end when the load has stopped.
    pub fn spawn(&mut self, work: impl Future<Output = Result<()>> + Send + 'static) {
        self.tasks.spawn(after_start(self.shared.clone(), work));
    }

    pub fn spawn_local(&mut self, work: impl Future<Output = Result<()>> + 'static) {
        self.tasks.spawn_local(after_start(self.shared.clone(), work));
    }

    /// Starts work that only receives, and never ends.
    pub fn spawn_endless(&mut self, work: impl Future<Output = Result<()>> + Send + 'static) {
        self.endless.spawn(work);
    }

    /// Measures until the clients have sent this many requests and finished.
    pub async fn counted(mut self, requests: u64) -> Result<Outcome> {
        self.shared.end.store(requests, Relaxed);
        let meter = Meter::start(&self.pids)?;
        self.shared.phase.send_replace(Phase::Measure);
        self.finish(COUNTED_TIMEOUT).await?;
        let cost = meter.cost(&self.pids)?;
        Ok(Outcome { cost, recorded: std::mem::take(&mut self.shared.recorder()) })
    }

    /// Warms up, then measures for the configured time, or until `counted` has an entry: one stall
    /// of a busy host or its disk can last longer than the whole window.
    pub async fn timed(
        self,
        config: &Config,
        counted: fn(&Recorder) -> &Histogram,
    ) -> Result<Outcome> {
        let shared = self.shared.clone();
        let is_empty = |it: &Recorder| counted(it).count() + it.failures.count == 0;
        let window = async {
            sleep(config.measured).await;
            let due_at = Instant::now();
            while is_empty(&shared.recorder()) && due_at.elapsed() < EXTENSION_MAX {
                sleep(RETRY_DELAY).await;
            }
            Ok(())
        };
        Ok(self.during(config.warm_up, window).await?.1)
    }

    /// Warms up, then measures until `work` has finished.
    pub async fn during<T>(
        mut self,
        warm_up: Duration,
        work: impl Future<Output = Result<T>>,
    ) -> Result<(T, Outcome)> {
        let (phase, pids) = (&self.shared.phase, &self.pids);
        let window = async {
            phase.send_replace(Phase::WarmUp);
            sleep(warm_up).await;
            let meter = Meter::start(pids)?;
            phase.send_replace(Phase::Measure);
            let result = work.await?;
            phase.send_replace(Phase::Stop);
            Ok((result, meter.cost(pids)?))
        };
        let (result, cost) =
            supervise(&mut self.endless, supervise(&mut self.tasks, window)).await?;
        self.finish(DRAIN_TIMEOUT).await?;
        Ok((result, Outcome { cost, recorded: std::mem::take(&mut self.shared.recorder()) }))
    }

    async fn finish(&mut self, limit: Duration) -> Result<()> {
        let all = timeout(limit, supervise(&mut self.endless, join_all(&mut self.tasks)));
        all.await.with_context(|| format!("requests are still in flight after {limit:?}"))?
    }
}

async fn after_start(shared: Arc<Shared>, work: impl Future<Output = Result<()>>) -> Result<()> {
    shared.reached(Phase::WarmUp).await;
    work.await
}

impl Outcome {
    /// The standard figures, per entry of `counted`.
    pub fn sample(&self, counted: &Histogram) -> Result<Sample> {
        let failures = self.recorded.failures.clone();
        let why = failures.first.as_deref().unwrap_or("no errors either");
        ensure!(counted.count() > 0, "no request succeeded: {why}");
        Ok(Sample { failures, ..self.cost.sample(counted) })
    }
}
