//! The load generator's clients: what each role sends, checks and records.
//!
//! Callers and lease keep-alives are closed-loop: they send the next request when the previous
//! response arrives. Fixed-rate puts are open-loop. Each watcher has one watch on its own stream
//! and requires consecutive versions of its key, so a lost or duplicate event fails the run.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use h2::client::SendRequest;
use http::Request;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use super::error::BenchError;
use super::grpc::{self, CallError, Stream};
use super::histogram::Histogram;
use super::member::Member;
use super::message::{self, Keyed, bytes_field, number_field};
use super::module_client::{self, SeenCounter};
use super::operator::{self, Operator};
use super::workload::{Action, Caller, kept_bytes};

/// How long a client waits before it retries after an error.
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// The limit on fixed-rate puts in flight. A server that falls this far behind cannot sustain the
/// rate.
const IN_FLIGHT_PUTS_MAX: usize = 10_000;
/// With this many fixed-rate puts in flight, a quick run skips further ones. On a busy host, their
/// backlog would otherwise grow until requests time out.
const SKIPPING_FROM_PUTS: usize = 100;
/// How often an idle client polls the phase of the run.
const PHASE_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How often the remaining leases are listed. This is infrequent, because listing also loads the
/// server.
const LEASE_LIST_INTERVAL: Duration = Duration::from_secs(1);
/// How often a lease that should expire is polled.
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long after the run a watcher may take to receive its key's last put.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long clients write before the first switch, to warm up connections and caches.
const SWITCH_WARM_UP: Duration = Duration::from_secs(1);
/// How long pauses are still attributed to a switch after its response.
const AFTER_SWITCH: Duration = Duration::from_millis(100);
/// How many bytes of a put response are kept.
const PUT_RESPONSE_BYTES: usize = 1024;

pub const WARM_UP: u8 = 0;
pub const MEASURE: u8 = 1;
pub const STOP: u8 = 2;

/// The epoch of the timestamps in values.
static START: LazyLock<Instant> = LazyLock::new(Instant::now);

fn now_ns() -> u64 {
    START.elapsed().as_nanos() as u64
}

/// What a client does.
#[derive(Clone, Copy, Debug)]
pub enum Role {
    /// Keeps one request in flight.
    Call(Action),
    /// Puts keys round-robin at a fixed rate. Each value carries its send time. With `may_skip`,
    /// the rate drops if the server cannot sustain it.
    PutAtRate { keys: u64, puts_per_s: u64, may_skip: bool },
    /// Watches one of `keys` keys until the run ends.
    Watch { keys: u64 },
    /// Like `Watch`, but then waits until it has received every put.
    WatchToTheEnd { keys: u64 },
    /// Watches one of `keys` keys from the first revision until it has received `events` events.
    CatchUp { keys: u64, events: u64 },
    /// Keeps alive the lease whose ID is the client's number plus 1.
    KeepAlive,
    /// Grants leases one at a time and waits for each to expire, which must not happen early.
    LetExpire { ttl_s: u64 },
    /// Lists leases until all `leases` of them have expired.
    AwaitExpiry { leases: u64 },
    /// Alternately activates the prepared state machine with this digest and rolls it back,
    /// `switches` times in total. The last switch ends the run.
    Switch { machine: [u8; 32], switches: u64 },
    /// Increments the shared counter, retrying each transaction until it succeeds.
    CompareAndSwap,
    /// Has `search` filter `values` values, again and again.
    Filter { values: u64 },
}

impl Role {
    /// The path of the gRPC method.
    pub fn path(self) -> &'static str {
        match self {
            Self::Call(action) => action.path(),
            Self::PutAtRate { .. } => grpc::PUT,
            Self::Watch { .. } | Self::WatchToTheEnd { .. } | Self::CatchUp { .. } => grpc::WATCH,
            Self::LetExpire { .. } => grpc::LEASE_GRANT,
            Self::KeepAlive => grpc::LEASE_KEEP_ALIVE,
            Self::AwaitExpiry { .. } => grpc::LEASE_LEASES,
            Self::Switch { .. } => operator::ACTIVATE,
            Self::CompareAndSwap => grpc::TXN,
            Self::Filter { .. } => grpc::QUERY_MODULE,
        }
    }
}

/// State shared by all threads of a load.
pub struct Shared {
    pub phase: AtomicU8,
    next: AtomicU64,
    requests_max: u64,
    /// Whether clients wait for the slowest member.
    is_paced: bool,
    /// The number of successful responses so far.
    acknowledged: AtomicU64,
    members: Mutex<Vec<Arc<Member>>>,
}

impl Shared {
    /// Creates the state in the warm-up phase.
    pub fn new(requests_max: u64, is_paced: bool) -> Self {
        Self {
            phase: WARM_UP.into(),
            next: 0.into(),
            requests_max,
            is_paced,
            acknowledged: 0.into(),
            members: Mutex::default(),
        }
    }

    /// The state shared by all clients of the member at `address`.
    pub fn member(&self, address: SocketAddr) -> Arc<Member> {
        let mut members = self.members.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(member) = members.iter().find(|member| member.address == address) {
            return member.clone();
        }
        let member = Arc::new(Member::new(address, now_ns()));
        members.push(member.clone());
        member
    }

    /// The longest gap between responses from any one member since the previous call.
    fn take_longest_pause_ns(&self) -> u64 {
        let (members, now_ns) = (self.members.lock(), now_ns());
        let members = members.unwrap_or_else(PoisonError::into_inner);
        members.iter().map(|member| member.take_longest_pause_ns(now_ns)).max().unwrap_or(0)
    }

    /// Waits until the warm-up phase ends.
    async fn warmed_up(&self) {
        while self.phase.load(Ordering::Relaxed) == WARM_UP {
            tokio::time::sleep(PHASE_POLL_INTERVAL).await;
        }
    }

    /// Waits until the run ends.
    pub async fn stopped(&self) {
        while self.phase.load(Ordering::Relaxed) != STOP {
            tokio::time::sleep(PHASE_POLL_INTERVAL).await;
        }
    }
}

/// The measurements of one thread's clients.
#[derive(Default)]
pub struct Recorder {
    pub calls: Histogram,
    pub deliveries: Histogram,
    /// For each switch, the longest gap between responses during it (`switched`) and in an equally
    /// long interval without one (`quiet`).
    pub switched: Histogram,
    pub quiet: Histogram,
    pub failures: u64,
    pub first_failure: Option<String>,
}

/// A client's handle to the generator's shared state.
#[derive(Clone)]
pub struct Context {
    pub shared: Arc<Shared>,
    pub recorder: Arc<Mutex<Recorder>>,
    /// The member that the client is connected to.
    pub member: Arc<Member>,
}

impl Context {
    fn phase(&self) -> u8 {
        self.shared.phase.load(Ordering::Relaxed)
    }

    /// Whether to hold a request back, so that a member that gets less CPU time can catch up.
    fn must_wait(&self) -> bool {
        let Shared { is_paced, acknowledged, members, .. } = &*self.shared;
        *is_paced && {
            let members = members.lock().unwrap_or_else(PoisonError::into_inner);
            self.member.is_too_far_ahead(&members, acknowledged.load(Ordering::Relaxed))
        }
    }

    fn record(&self, change: impl FnOnce(&mut Recorder)) {
        change(&mut self.recorder.lock().unwrap_or_else(PoisonError::into_inner));
    }

    /// Records only during the measurement window.
    fn measured(&self, change: impl FnOnce(&mut Recorder)) {
        if self.phase() == MEASURE {
            self.record(change);
        }
    }

    /// Records a successful response.
    fn record_response(&self, started_ns: u64) {
        let now_ns = now_ns();
        self.shared.acknowledged.fetch_add(1, Ordering::Relaxed);
        self.member.record_response(now_ns);
        self.measured(|recorder| recorder.calls.record(now_ns.saturating_sub(started_ns)));
    }

    /// Records the delivery of an event whose put was sent at `sent_at_ns`.
    fn record_delivery(&self, sent_at_ns: u64) {
        let elapsed_ns = now_ns().saturating_sub(sent_at_ns);
        self.measured(|recorder| recorder.deliveries.record(elapsed_ns));
    }

    /// Records an error response. A connection failure fails the run instead.
    fn failed(&self, error: CallError) -> Result<(), BenchError> {
        let CallError::Status { .. } = &error else { return Err(load_error(error)) };
        self.record(|recorder| {
            recorder.failures += 1;
            recorder.first_failure.get_or_insert_with(|| error.to_string());
        });
        Ok(())
    }
}

fn load_error(error: CallError) -> BenchError {
    BenchError::Load(error.to_string())
}

/// A connected client.
pub struct Client {
    work: Work,
    sender: SendRequest<Bytes>,
    head: Request<()>,
    context: Context,
}

enum Work {
    Call { caller: Caller, kept_bytes: usize },
    PutAtRate { keys: u64, puts_per_s: u64, may_skip: bool },
    Watch(Watch),
    WatchToTheEnd { key: u64, watch: Watch },
    LetExpire { number: u64, ttl_s: u64 },
    CatchUp { key: u64, events: u64 },
    KeepAlive { id: i64, stream: Stream },
    AwaitExpiry { leases: u64 },
    Switch { machine: [u8; 32], switches: u64, operator: Operator },
    CompareAndSwap,
    Filter { values: u64 },
}

impl Client {
    /// Creates client `number`. Opens its stream, unless opening it is part of the measurement.
    pub async fn open(
        role: Role,
        number: u64,
        sender: &SendRequest<Bytes>,
        head: &Request<()>,
        context: &Context,
    ) -> Result<Self, CallError> {
        let mut sender = sender.clone();
        let work = match role {
            Role::Call(action) => {
                context.member.add_caller();
                Work::Call { caller: Caller::new(action, number), kept_bytes: kept_bytes(action) }
            }
            Role::PutAtRate { keys, puts_per_s, may_skip } => {
                Work::PutAtRate { keys, puts_per_s, may_skip }
            }
            Role::Watch { keys } => {
                let create = message::watch(number % keys, 0);
                Work::Watch(Watch::new(Stream::open(&mut sender, head, create).await?))
            }
            Role::WatchToTheEnd { keys } => {
                let key = number % keys;
                let stream = Stream::open(&mut sender, head, message::watch(key, 0)).await?;
                Work::WatchToTheEnd { key, watch: Watch::new(stream) }
            }
            Role::LetExpire { ttl_s } => Work::LetExpire { number, ttl_s },
            Role::CatchUp { keys, events } => Work::CatchUp { key: number % keys, events },
            Role::KeepAlive => {
                let id = number as i64 + 1;
                let stream = Stream::open(&mut sender, head, message::keep_alive(id)).await?;
                Work::KeepAlive { id, stream }
            }
            Role::AwaitExpiry { leases } => Work::AwaitExpiry { leases },
            Role::Switch { machine, switches } => {
                let operator = Operator::new(sender.clone(), context.member.address);
                Work::Switch { machine, switches, operator }
            }
            Role::CompareAndSwap => Work::CompareAndSwap,
            Role::Filter { values } => Work::Filter { values },
        };
        Ok(Self { work, sender, head: head.clone(), context: context.clone() })
    }

    /// Waits for the first response on the client's stream, if it has one.
    pub async fn opened(&mut self) -> Result<(), BenchError> {
        match &mut self.work {
            Work::Watch(watch) | Work::WatchToTheEnd { watch, .. } => watch.created().await,
            Work::KeepAlive { stream, .. } => kept_alive(stream).await,
            _ => Ok(()),
        }
    }

    /// Whether the client never finishes on its own.
    pub fn is_endless(&self) -> bool {
        matches!(self.work, Work::Watch(_))
    }

    /// Runs the client to completion.
    pub async fn run(self) -> Result<(), BenchError> {
        let Self { work, sender, head, context } = self;
        match work {
            Work::Call { caller, kept_bytes } => {
                Calls { caller, kept_bytes, sender, head, context }.run().await
            }
            Work::PutAtRate { keys, puts_per_s, may_skip } => {
                put_at_rate(keys, puts_per_s, may_skip, &sender, &head, &context).await
            }
            Work::Watch(mut watch) => loop {
                watch.events(|sent_at_ns| context.record_delivery(sent_at_ns)).await?;
            },
            Work::WatchToTheEnd { key, watch } => {
                watch_to_the_end(key, watch, sender, &context).await
            }
            Work::LetExpire { number, ttl_s } => {
                let_expire(number, ttl_s, sender, &head, &context).await
            }
            Work::CatchUp { key, events } => catch_up(key, events, sender, &head, &context).await,
            Work::KeepAlive { id, stream } => keep_alive(id, stream, &context).await,
            Work::AwaitExpiry { leases } => await_expiry(leases, sender, &head, &context).await,
            Work::Switch { machine, switches, operator } => {
                switch(&machine, switches, operator, &context).await
            }
            Work::CompareAndSwap => compare_and_swap(sender, &head, &context).await,
            Work::Filter { values } => filter(values, sender, &head, &context).await,
        }
    }
}

/// A client with the role [`Role::Call`].
struct Calls {
    caller: Caller,
    kept_bytes: usize,
    sender: SendRequest<Bytes>,
    head: Request<()>,
    context: Context,
}

impl Calls {
    async fn run(mut self) -> Result<(), BenchError> {
        while self.context.phase() != STOP {
            let Shared { next, requests_max, .. } = &*self.context.shared;
            // After the last request, the slowest member reports no more progress.
            if self.context.must_wait() && next.load(Ordering::Relaxed) < *requests_max {
                tokio::time::sleep(PHASE_POLL_INTERVAL).await;
                continue;
            }
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= *requests_max {
                break;
            }
            self.request(number).await?;
        }
        Ok(())
    }

    /// Retries one request until it succeeds, so that a load bounded by a count misses no key.
    async fn request(&mut self, number: u64) -> Result<(), BenchError> {
        loop {
            let frame = self.caller.next(number);
            let acknowledged = self.context.shared.acknowledged.load(Ordering::Relaxed);
            let started_ns = now_ns();
            match grpc::call(&mut self.sender, &self.head, frame, self.kept_bytes).await {
                Ok(response) => {
                    self.context.member.record_progress(acknowledged);
                    self.context.record_response(started_ns);
                    self.caller.accept(&response).map_err(BenchError::Load)?;
                    return Ok(());
                }
                Err(error) => {
                    self.context.failed(error)?;
                    self.caller.failed();
                    if self.context.phase() == STOP {
                        return Ok(());
                    }
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }
}

async fn put_at_rate(
    keys: u64,
    puts_per_s: u64,
    may_skip: bool,
    sender: &SendRequest<Bytes>,
    head: &Request<()>,
    context: &Context,
) -> Result<(), BenchError> {
    let flatten = |joined: Result<_, tokio::task::JoinError>| {
        joined.unwrap_or_else(|error| Err(BenchError::Load(format!("a put failed: {error}"))))
    };
    let put = Keyed::put();
    let mut due = tokio::time::interval(Duration::from_secs(1) / puts_per_s as u32);
    due.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let mut in_flight = JoinSet::new();
    for number in 0_u64.. {
        due.tick().await;
        if context.phase() == STOP {
            break;
        }
        while let Some(result) = in_flight.try_join_next() {
            flatten(result)?;
        }
        if (may_skip && in_flight.len() >= SKIPPING_FROM_PUTS) || context.must_wait() {
            continue;
        }
        if in_flight.len() >= IN_FLIGHT_PUTS_MAX {
            let reason = format!("{IN_FLIGHT_PUTS_MAX} puts are in flight at {puts_per_s} puts/s");
            return Err(BenchError::Load(reason));
        }
        let (mut sender, head, context) = (sender.clone(), head.clone(), context.clone());
        let started_ns = now_ns();
        let frame = put.with_time(number % keys, started_ns);
        in_flight.spawn(async move {
            match grpc::call(&mut sender, &head, frame, PUT_RESPONSE_BYTES).await {
                Ok(_) => {
                    context.record_response(started_ns);
                    Ok(())
                }
                Err(error) => context.failed(error),
            }
        });
    }
    while let Some(result) = in_flight.join_next().await {
        flatten(result)?;
    }
    Ok(())
}

/// A watch on one key, starting before the key's first put.
struct Watch {
    stream: Stream,
    version: u64,
}

impl Watch {
    fn new(stream: Stream) -> Self {
        Self { stream, version: 0 }
    }

    async fn created(&mut self) -> Result<(), BenchError> {
        match message::watch_events(&self.stream.next().await.map_err(load_error)?, |_, _| {}) {
            Some(true) => Ok(()),
            other => Err(BenchError::Load(format!("unexpected watch create response: {other:?}"))),
        }
    }

    /// Waits for one response, and calls `visit` with the send time of each event.
    async fn events(&mut self, mut visit: impl FnMut(u64)) -> Result<(), BenchError> {
        let response = self.stream.next().await.map_err(load_error)?;
        let (before, mut gaps) = (self.version, false);
        let read = message::watch_events(&response, |version, sent_at_ns| {
            gaps |= version != self.version + 1;
            self.version = version;
            visit(sent_at_ns);
        });
        match read {
            Some(_) if !gaps => Ok(()),
            Some(_) => {
                let (from, to) = (before, self.version);
                Err(BenchError::Load(format!("non-consecutive versions from {from} to {to}")))
            }
            None => {
                Err(BenchError::Load("a watch was cancelled or received a non-put event".into()))
            }
        }
    }
}

/// Watches until the run ends, then until the key's last put has been delivered.
async fn watch_to_the_end(
    key: u64,
    mut watch: Watch,
    mut sender: SendRequest<Bytes>,
    context: &Context,
) -> Result<(), BenchError> {
    let mut stopped = pin!(context.shared.stopped());
    loop {
        tokio::select! {
            biased;
            () = &mut stopped => break,
            result = watch.events(|sent_at_ns| context.record_delivery(sent_at_ns)) => result?,
        }
    }
    let head = grpc::head(context.member.address, grpc::RANGE).map_err(load_error)?;
    let get = Keyed::get(false).with_key(key);
    let response = grpc::call(&mut sender, &head, get, usize::MAX).await.map_err(load_error)?;
    let version = bytes_field(&response.message, 2).and_then(|pair| number_field(pair, 4));
    let version = version
        .ok_or_else(|| BenchError::Load("cannot read the version of a watched key".into()))?;
    let rest = async {
        while watch.version < version {
            watch.events(|_| {}).await?;
        }
        Ok(())
    };
    tokio::time::timeout(DELIVERY_TIMEOUT, rest).await.unwrap_or_else(|_| {
        let reason = format!("a watch did not receive all {version} puts of its key");
        Err(BenchError::Load(reason))
    })
}

async fn let_expire(
    number: u64,
    ttl_s: u64,
    mut sender: SendRequest<Bytes>,
    head: &Request<()>,
    context: &Context,
) -> Result<(), BenchError> {
    let ttl_head =
        grpc::head(context.member.address, grpc::LEASE_TIME_TO_LIVE).map_err(load_error)?;
    // Use IDs above those of the leases that other clients keep alive.
    let mut ids = (1 + number as i64) << 32..;
    while context.phase() != STOP
        && let Some(id) = ids.next()
    {
        let started_at = Instant::now();
        let grant = message::grant(id, ttl_s as i64);
        if let Err(error) = grpc::call(&mut sender, head, grant, PUT_RESPONSE_BYTES).await {
            context.failed(error)?;
            continue;
        }
        let mut exists = true;
        while exists && context.phase() != STOP {
            tokio::time::sleep(LEASE_POLL_INTERVAL).await;
            match grpc::call(&mut sender, &ttl_head, message::time_to_live(id), usize::MAX).await {
                // A TTL of -1 means that the lease does not exist.
                Ok(response) => exists = number_field(&response.message, 3) != Some(u64::MAX),
                Err(error) => context.failed(error)?,
            }
        }
        let lived = started_at.elapsed();
        if !exists && lived < Duration::from_secs(ttl_s) {
            return Err(BenchError::Load(format!("a lease of {ttl_s} s expired after {lived:?}")));
        }
    }
    Ok(())
}

async fn catch_up(
    key: u64,
    events: u64,
    mut sender: SendRequest<Bytes>,
    head: &Request<()>,
    context: &Context,
) -> Result<(), BenchError> {
    context.shared.warmed_up().await;
    let started = Instant::now();
    let create = message::watch(key, 1);
    let stream = Stream::open(&mut sender, head, create).await.map_err(load_error)?;
    let mut watch = Watch::new(stream);
    watch.created().await?;
    while watch.version < events {
        watch.events(|_| {}).await?;
    }
    // Record even outside the measurement window, or the slowest watchers would be omitted.
    let elapsed_ns = started.elapsed().as_nanos() as u64;
    context.record(|recorder| recorder.deliveries.record(elapsed_ns));
    Ok(())
}

async fn keep_alive(id: i64, mut stream: Stream, context: &Context) -> Result<(), BenchError> {
    let frame = message::keep_alive(id);
    while context.phase() != STOP {
        let started = Instant::now();
        stream.send(frame.clone()).map_err(load_error)?;
        kept_alive(&mut stream).await?;
        let elapsed_ns = started.elapsed().as_nanos() as u64;
        context.measured(|recorder| recorder.deliveries.record(elapsed_ns));
    }
    Ok(())
}

/// Waits for a keep-alive response, which must report a positive TTL.
async fn kept_alive(stream: &mut Stream) -> Result<(), BenchError> {
    let response = stream.next().await.map_err(load_error)?;
    match number_field(&response, 3) {
        Some(1..) => Ok(()),
        other => Err(BenchError::Load(format!("a keep-alive returned the TTL {other:?}"))),
    }
}

/// Records, for each lease, when it was first observed to have expired.
async fn await_expiry(
    leases: u64,
    mut sender: SendRequest<Bytes>,
    head: &Request<()>,
    context: &Context,
) -> Result<(), BenchError> {
    let started = Instant::now();
    let mut left = leases;
    let mut due = tokio::time::interval(LEASE_LIST_INTERVAL);
    due.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while left > 0 {
        due.tick().await;
        let list = grpc::call(&mut sender, head, message::leases(), usize::MAX).await;
        let response = match list {
            Ok(response) => response,
            Err(error) => {
                context.failed(error)?;
                continue;
            }
        };
        bytes_field(&response.message, 1)
            .filter(|header| !header.is_empty())
            .ok_or_else(|| BenchError::Load("a lease list response has no header".into()))?;
        let listed = message::leases_listed(&response.message).filter(|&listed| listed <= left);
        let listed = listed.ok_or_else(|| {
            BenchError::Load(format!("the lease list is invalid or has more than {left} leases"))
        })?;
        let elapsed_ns = started.elapsed().as_nanos() as u64;
        context.record(|recorder| {
            (listed..left).for_each(|_| recorder.deliveries.record(elapsed_ns));
        });
        left = listed;
    }
    Ok(())
}

/// Records each increment once, with the time of all its attempts.
async fn compare_and_swap(
    mut sender: SendRequest<Bytes>,
    head: &Request<()>,
    context: &Context,
) -> Result<(), BenchError> {
    let (mut counter, mut started_ns) = (SeenCounter::default(), now_ns());
    while context.phase() != STOP {
        if counter.swap(&mut sender, head).await? {
            context.record_response(started_ns);
            started_ns = now_ns();
        }
    }
    Ok(())
}

/// Records every filter, because one may take longer than the measurement window.
async fn filter(
    values: u64,
    mut sender: SendRequest<Bytes>,
    head: &Request<()>,
    context: &Context,
) -> Result<(), BenchError> {
    while context.phase() != STOP {
        let started = Instant::now();
        module_client::filter(values, &mut sender, head).await?;
        let elapsed_ns = started.elapsed().as_nanos() as u64;
        context.record(|recorder| recorder.deliveries.record(elapsed_ns));
    }
    Ok(())
}

/// Alternates activation and rollback. For each switch, records the longest gap between responses
/// during it, and in an equally long interval after it.
async fn switch(
    machine: &[u8],
    switches: u64,
    mut operator: Operator,
    context: &Context,
) -> Result<(), BenchError> {
    tokio::time::sleep(SWITCH_WARM_UP).await;
    context.shared.take_longest_pause_ns();
    for number in 0..switches {
        if context.phase() == STOP {
            break;
        }
        let started_at = Instant::now();
        let is_activation = number % 2 == 0;
        let active = if is_activation {
            operator.activate(machine).await
        } else {
            operator.roll_back().await
        };
        if (active.map_err(load_error)? == machine) != is_activation {
            let reason = format!("the wrong state machine is active after switch {number}");
            return Err(BenchError::Load(reason));
        }
        tokio::time::sleep(AFTER_SWITCH).await;
        let switched_ns = context.shared.take_longest_pause_ns();
        tokio::time::sleep(started_at.elapsed()).await;
        let quiet_ns = context.shared.take_longest_pause_ns();
        context.record(|recorder| {
            recorder.switched.record(switched_ns);
            recorder.quiet.record(quiet_ns);
        });
    }
    context.shared.phase.store(STOP, Ordering::Relaxed);
    Ok(())
}
