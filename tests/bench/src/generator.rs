//! The load generator: minimal `h2` clients on current-thread runtimes.
//!
//! A load consists of parts, each a group of clients with one role (see `client`). Threads share
//! only a few atomics, and the clients of a thread share one recorder. The calling thread sleeps,
//! and samples the CPU time of all processes at the start and end of the measurement window.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use super::client::{Client, Context, MEASURE, Recorder, Role, STOP, Shared};
use super::error::BenchError;
use super::grpc::{self, CallError};
use super::histogram::Histogram;
use super::process::{self, Memory};
use super::workload::ClientGroup;

/// How long requests may stay in flight after a timed run ends before the run fails.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// How much longer a window stays open if it has recorded nothing, and how often that is checked.
const EXTENSION_MAX: Duration = Duration::from_secs(30);
const EXTENSION_STEP: Duration = Duration::from_millis(100);
/// The timeout of a run that is bounded by a request count.
const COUNTED_RUN_TIMEOUT: Duration = Duration::from_secs(1_800);
/// The timeout for opening all streams.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);

/// When a load ends.
#[derive(Clone, Copy, Debug)]
pub enum Bound {
    /// Warms up, then measures for a fixed time.
    Time { warm_up: Duration, measured: Duration },
    /// Measures until every client has finished. Callers send this many requests in total.
    Requests(u64),
}

/// A group of clients with the same role.
#[derive(Debug)]
pub struct Part {
    pub role: Role,
    /// The member of each connection.
    pub connections: Vec<SocketAddr>,
    /// Clients on each connection.
    pub streams: usize,
}

impl Part {
    /// Assigns the connections of `group` to the members round-robin.
    pub fn new(role: Role, members: &[SocketAddr], group: ClientGroup) -> Self {
        let connections = members.iter().copied().cycle().take(group.connections).collect();
        Self { role, connections, streams: group.streams }
    }
}

/// One load on running members.
#[derive(Debug)]
pub struct Load<'a> {
    pub parts: Vec<Part>,
    pub threads: usize,
    pub bound: Bound,
    /// Whether clients wait for the slowest member.
    pub is_paced: bool,
    /// The server processes whose CPU time and memory are measured.
    pub pids: &'a [u32],
}

/// The results of a load's measurement window.
pub struct Outcome {
    pub elapsed: Duration,
    /// The latencies of unary calls, and of deliveries: watch events, lease renewals, watcher
    /// catch-ups, lease expiries and filters.
    pub calls: Histogram,
    pub deliveries: Histogram,
    /// For each switch, the longest gap between responses during it (`switched`) and in an equally
    /// long interval without one (`quiet`).
    pub switched: Histogram,
    pub quiet: Histogram,
    /// The number of error responses, and the first error.
    pub failures: u64,
    pub first_failure: Option<String>,
    /// The servers' memory at the end of the window, with all connections still open.
    pub memory: Memory,
    pub servers_cpu: Duration,
    pub generator_cpu: Duration,
    /// The CPU time used by everything else on the host: a measure of noise.
    pub others_cpu: Duration,
}

enum Report {
    /// The thread has connected. Holds the path of its CPU clock.
    Ready(String),
    Ended(Result<(), BenchError>),
}

/// Runs a load to completion.
pub fn run(load: &Load) -> Result<Outcome, BenchError> {
    let requests_max = match load.bound {
        Bound::Time { .. } => u64::MAX,
        Bound::Requests(requests) => requests,
    };
    let shared = Arc::new(Shared::new(requests_max, load.is_paced));
    let recorders: Vec<Arc<Mutex<Recorder>>> = (0..load.threads).map(|_| Arc::default()).collect();
    let (report, reports) = channel();
    std::thread::scope(|scope| {
        let mut gates = Vec::new();
        for (index, recorder) in recorders.iter().enumerate() {
            let (gate, opened) = channel();
            gates.push(gate);
            let thread = Thread { load, index, shared: shared.clone(), recorder: recorder.clone() };
            let report = report.clone();
            scope.spawn(move || thread.run(&report, &opened));
        }
        drop(report);
        let window = control(load, &shared, &reports, &gates, &recorders);
        // On success or failure, stop the running threads. Dropping the gates releases the waiting
        // ones.
        shared.phase.store(STOP, Ordering::Relaxed);
        window
    })
    .map(|window| merge_recorders(&window, recorders))
}

/// The readings at the start and end of the measurement window.
struct Window {
    start: Reading,
    end: Reading,
    memory: Memory,
}

struct Reading {
    at: Instant,
    servers: Duration,
    generator: Duration,
    busy: Duration,
}

fn read(load: &Load, clocks: &[String]) -> Result<Reading, BenchError> {
    let mut generator = Duration::ZERO;
    for clock in clocks {
        generator += process::thread_cpu(clock)?;
    }
    let (servers, busy) = (process::cpu_of(load.pids)?, process::host_busy_time()?);
    Ok(Reading { at: Instant::now(), servers, generator, busy })
}

/// Starts the threads together, opens and closes the window, and waits until all have finished. A
/// finished thread stays alive until its gate is dropped, so that its CPU clock remains readable.
fn control(
    load: &Load,
    shared: &Shared,
    reports: &Receiver<Report>,
    gates: &[Sender<()>],
    recorders: &[Arc<Mutex<Recorder>>],
) -> Result<Window, BenchError> {
    let mut clocks = Vec::new();
    while clocks.len() < load.threads {
        match reports.recv() {
            Ok(Report::Ready(clock)) => clocks.push(clock),
            Ok(Report::Ended(result)) => return Err(ended_early(result)),
            Err(_) => return Err(ended_early(Ok(()))),
        }
    }
    let open = || {
        for gate in gates {
            // A thread that has exited has already reported its error.
            let _ = gate.send(());
        }
    };
    match load.bound {
        Bound::Time { warm_up, measured } => {
            open();
            pause(reports, warm_up)?;
            let start = read(load, &clocks)?;
            shared.phase.store(MEASURE, Ordering::Relaxed);
            pause(reports, measured)?;
            // One stall of a busy host or its disk can last longer than the whole window.
            while lacks_results(load, recorders) && start.at.elapsed() < measured + EXTENSION_MAX {
                pause(reports, EXTENSION_STEP)?;
            }
            let end = read(load, &clocks)?;
            let memory = process::memory_of(load.pids)?;
            shared.phase.store(STOP, Ordering::Relaxed);
            wait_for_threads(reports, load.threads)?;
            Ok(Window { start, end, memory })
        }
        Bound::Requests(_) => {
            shared.phase.store(MEASURE, Ordering::Relaxed);
            let start = read(load, &clocks)?;
            open();
            wait_for_threads(reports, load.threads)?;
            let (end, memory) = (read(load, &clocks)?, process::memory_of(load.pids)?);
            Ok(Window { start, end, memory })
        }
    }
}

/// Whether some part of the load has recorded neither a result nor an error yet.
fn lacks_results(load: &Load, recorders: &[Arc<Mutex<Recorder>>]) -> bool {
    let has_result = |part: &Part, recorder: &Recorder| match part.role {
        _ if recorder.failures > 0 => true,
        Role::Watch { .. } | Role::KeepAlive => recorder.deliveries.count() > 0,
        _ => recorder.calls.count() > 0,
    };
    load.parts.iter().any(|part| {
        !recorders
            .iter()
            .any(|it| has_result(part, &it.lock().unwrap_or_else(PoisonError::into_inner)))
    })
}

fn pause(reports: &Receiver<Report>, time: Duration) -> Result<(), BenchError> {
    match reports.recv_timeout(time) {
        Err(RecvTimeoutError::Timeout) => Ok(()),
        Ok(Report::Ended(result)) => Err(ended_early(result)),
        Ok(Report::Ready(_)) | Err(RecvTimeoutError::Disconnected) => Err(ended_early(Ok(()))),
    }
}

fn wait_for_threads(reports: &Receiver<Report>, threads: usize) -> Result<(), BenchError> {
    for _ in 0..threads {
        match reports.recv() {
            Ok(Report::Ended(result)) => result?,
            Ok(Report::Ready(_)) | Err(_) => return Err(ended_early(Ok(()))),
        }
    }
    Ok(())
}

fn ended_early(result: Result<(), BenchError>) -> BenchError {
    let unexplained = || BenchError::Load("a generator thread exited early".into());
    result.err().unwrap_or_else(unexplained)
}

fn merge_recorders(window: &Window, recorders: Vec<Arc<Mutex<Recorder>>>) -> Outcome {
    let Window { start, end, memory } = window;
    let servers_cpu = end.servers.saturating_sub(start.servers);
    let generator_cpu = end.generator.saturating_sub(start.generator);
    let busy = end.busy.saturating_sub(start.busy);
    let mut outcome = Outcome {
        elapsed: end.at - start.at,
        calls: Histogram::default(),
        deliveries: Histogram::default(),
        switched: Histogram::default(),
        quiet: Histogram::default(),
        failures: 0,
        first_failure: None,
        memory: *memory,
        servers_cpu,
        generator_cpu,
        others_cpu: busy.saturating_sub(servers_cpu + generator_cpu),
    };
    for recorder in recorders {
        let mut recorder = recorder.lock().unwrap_or_else(PoisonError::into_inner);
        outcome.calls.merge(&recorder.calls);
        outcome.deliveries.merge(&recorder.deliveries);
        outcome.switched.merge(&recorder.switched);
        outcome.quiet.merge(&recorder.quiet);
        outcome.failures += recorder.failures;
        outcome.first_failure = outcome.first_failure.or(recorder.first_failure.take());
    }
    outcome
}

/// One generator thread, with its own runtime, recorder and share of the connections.
struct Thread<'a> {
    load: &'a Load<'a>,
    index: usize,
    shared: Arc<Shared>,
    recorder: Arc<Mutex<Recorder>>,
}

impl Thread<'_> {
    /// Connects, waits for its gate, runs its clients, and stays alive until the gate is dropped.
    /// If a report cannot be sent, the run has already failed.
    fn run(&self, report: &Sender<Report>, opened: &Receiver<()>) {
        let result = self.work(report, opened);
        if result.is_err() {
            self.shared.phase.store(STOP, Ordering::Relaxed);
        }
        drop(report.send(Report::Ended(result)));
        while opened.recv().is_ok() {}
    }

    fn work(&self, report: &Sender<Report>, opened: &Receiver<()>) -> Result<(), BenchError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(BenchError::io("start a runtime"))?;
        let clients =
            runtime.block_on(async { tokio::time::timeout(OPEN_TIMEOUT, self.connect()).await });
        let clients = clients.map_err(|_| {
            BenchError::Load(format!("timed out opening streams after {OPEN_TIMEOUT:?}"))
        })??;
        drop(report.send(Report::Ready(process::this_thread()?)));
        if opened.recv().is_err() {
            return Ok(());
        }
        let time_max = match self.load.bound {
            Bound::Time { warm_up, measured } => warm_up + measured + EXTENSION_MAX + DRAIN_TIMEOUT,
            Bound::Requests(_) => COUNTED_RUN_TIMEOUT,
        };
        let all = async { tokio::time::timeout(time_max, self.run_all(clients)).await };
        runtime.block_on(all).unwrap_or_else(|_| {
            Err(BenchError::Load(format!("requests are still in flight after {time_max:?}")))
        })
    }

    /// Opens this thread's connections and the streams that must be open before the run. Opens all
    /// streams first, then waits for their first responses.
    async fn connect(&self) -> Result<Vec<Client>, BenchError> {
        let broken = |error: CallError| BenchError::Load(error.to_string());
        let mut clients = Vec::new();
        for part in &self.load.parts {
            let mine = part.connections.iter().enumerate().skip(self.index);
            for (connection, &address) in mine.step_by(self.load.threads) {
                let sender = grpc::connect(address).await.map_err(broken)?;
                let head = grpc::head(address, part.role.path()).map_err(broken)?;
                let (shared, recorder) = (self.shared.clone(), self.recorder.clone());
                let context = Context { member: shared.member(address), shared, recorder };
                for stream in 0..part.streams {
                    let number = (connection * part.streams + stream) as u64;
                    let client = Client::open(part.role, number, &sender, &head, &context).await;
                    clients.push(client.map_err(broken)?);
                }
            }
        }
        for client in &mut clients {
            client.opened().await?;
        }
        Ok(clients)
    }

    /// Runs finite clients to completion, and endless ones until the run ends.
    async fn run_all(&self, clients: Vec<Client>) -> Result<(), BenchError> {
        let failed = |error| BenchError::Load(format!("a client failed: {error}"));
        let (mut finite, mut endless) = (JoinSet::new(), JoinSet::new());
        for client in clients {
            if client.is_endless() { &mut endless } else { &mut finite }.spawn(client.run());
        }
        if !endless.is_empty() {
            let shared = self.shared.clone();
            finite.spawn(async move {
                shared.stopped().await;
                Ok(())
            });
        }
        loop {
            tokio::select! {
                Some(ended) = endless.join_next() => ended.map_err(failed)??,
                ended = finite.join_next() => match ended {
                    Some(ended) => ended.map_err(failed)??,
                    None => return Ok(()),
                },
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::super::floor;
    use super::super::workload::Action;
    use super::*;

    /// Starts the no-op server on a thread that lives until the process exits.
    fn floor_server() -> SocketAddr {
        let free = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr());
        let address = free.expect("a free port");
        std::thread::spawn(move || floor::serve(address.port()).expect("the server"));
        while TcpStream::connect(address).is_err() {
            std::thread::yield_now();
        }
        address
    }

    fn load(action: Action, address: SocketAddr, bound: Bound) -> Load<'static> {
        let group = ClientGroup { connections: 3, streams: 4 };
        let parts = vec![Part::new(Role::Call(action), &[address], group)];
        Load { parts, threads: 2, bound, is_paced: false, pids: &[] }
    }

    const BRIEF: Bound =
        Bound::Time { warm_up: Duration::from_millis(20), measured: Duration::from_millis(100) };

    #[test]
    fn request_bound_is_exact_and_time_bound_is_reached() {
        let address = floor_server();
        let counted = run(&load(Action::Put, address, Bound::Requests(500))).expect("puts");
        assert_eq!((counted.calls.count(), counted.failures), (500, 0));
        let timed = run(&load(Action::Get { serializable: true }, address, BRIEF)).expect("gets");
        assert!(timed.calls.count() > 0 && timed.elapsed >= Duration::from_millis(100));
        assert!(timed.generator_cpu > Duration::ZERO);
    }

    #[test]
    fn errors_are_counted_and_connection_failures_fail_the_run() {
        let rejected = run(&load(Action::Transaction, floor_server(), BRIEF)).expect("a run");
        assert_eq!(rejected.calls.count(), 0);
        assert!(rejected.failures > 0);
        assert!(rejected.first_failure.is_some_and(|failure| failure.contains("code 12")));

        // Accepts connections and closes them at once.
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("its address");
        std::thread::spawn(move || listener.incoming().for_each(drop));
        assert!(run(&load(Action::Put, address, Bound::Requests(1))).is_err());
    }
}
