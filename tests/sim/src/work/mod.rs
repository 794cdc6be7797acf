//! What clients and operators do during a run. Each file has one kind of work and its checks.
//!
//! A request that fails may still take effect later. No check may assume otherwise.

pub mod archive;
pub mod auth;
pub mod backlog;
pub mod backups;
pub mod bursts;
mod calls;
pub mod heavy;
pub mod leases;
pub mod machines;
pub mod maintenance;
pub mod membership;
pub mod modules;
pub mod recording;
pub mod transfers;
pub mod watches;

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use hyper_util::rt::TokioIo;
use proto::instar::v1::upgrade_client::UpgradeClient;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use tests::client::{Client, Service, Token, within};
use tokio::time::sleep;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use crate::plan::one_of;
use crate::world::{self, CLIENT_PORT, MEMBER_HOSTS, world};

/// The client's timeout for an ordinary request.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a step may take once faults have ended.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// What all actors share.
pub struct Shared {
    began: Instant,
    /// Root's token, if authentication is on.
    pub token: Token,
    /// When the faults ended, and when the cluster was seen to serve again.
    pub healed: Cell<Option<Duration>>,
    pub recovered: Cell<Option<Duration>>,
    /// Whether the last compaction, and the other work that checks itself, has ended.
    pub operators_finished: Cell<bool>,
    /// When no member could reach another.
    pub outages: RefCell<Vec<Range<Duration>>>,
    pub recording: recording::ReadBack,
    /// One connection to each host.
    channels: Vec<Channel>,
}

/// One client or operator.
pub struct Actor {
    pub shared: Rc<Shared>,
    pub random: StdRng,
}

/// Opens a connection to a host on its first use. The window is what a stream can receive unread.
pub fn channel(host: usize, window_bytes: Option<u32>) -> Channel {
    let connect = move |_| async move { world::connect(host, CLIENT_PORT).await.map(TokioIo::new) };
    Endpoint::from_static("http://member")
        .connect_timeout(REQUEST_TIMEOUT)
        .initial_stream_window_size(window_bytes)
        .connect_with_connector_lazy(tower::service_fn(connect))
}

/// The hosts that have a member.
pub fn member_hosts() -> impl Iterator<Item = usize> {
    (0..MEMBER_HOSTS).filter(|host| world().members[*host].is_deployed())
}

impl Actor {
    /// The first actor of a run.
    pub fn first() -> Self {
        let shared = Shared {
            began: Instant::now(),
            token: Token::default(),
            healed: Cell::default(),
            recovered: Cell::default(),
            operators_finished: Cell::default(),
            outages: RefCell::default(),
            recording: recording::ReadBack::default(),
            channels: (0..MEMBER_HOSTS).map(|host| channel(host, None)).collect(),
        };
        Self { shared: Rc::new(shared), random: StdRng::seed_from_u64(world().plan.seed ^ 1 << 63) }
    }

    pub fn fork(&mut self) -> Self {
        Self { shared: self.shared.clone(), random: StdRng::from_rng(&mut self.random) }
    }

    /// The time on the clients' clock.
    pub fn now(&self) -> Duration {
        self.shared.began.elapsed()
    }

    pub fn is_healed(&self) -> bool {
        self.shared.healed.get().is_some()
    }

    /// Sleeps for a random time up to `longest`.
    pub async fn pause(&mut self, longest: Duration) {
        sleep(longest.mul_f64(self.random.random())).await;
    }

    /// Pauses, and returns whether the faults, and with them the operators' work, continue.
    pub async fn continues_after(&mut self, longest: Duration) -> bool {
        // In parts, so that a long pause does not delay the checks after the faults.
        let part = longest.mul_f64(self.random.random());
        for _ in 0..world().plan.pause_factor {
            sleep(part).await;
            if self.is_healed() {
                return false;
            }
        }
        true
    }

    pub fn any_host(&mut self) -> usize {
        member_hosts().choose(&mut self.random).expect("a cluster has a member")
    }

    pub fn client(&self, host: usize) -> Client {
        Client::from_channel(self.shared.channels[host].clone(), self.shared.token.clone())
    }

    pub fn upgrade_client(&self, host: usize) -> UpgradeClient<Service> {
        let Shared { channels, token, .. } = &*self.shared;
        UpgradeClient::new(Service::new(channels[host].clone(), token.clone()))
    }

    pub fn any_client(&mut self) -> Client {
        let host = self.any_host();
        self.client(host)
    }

    /// The host of a member that says that it leads.
    pub async fn leader(&self) -> Option<usize> {
        let leads = async |host| {
            let status =
                within(Duration::from_millis(100), self.client(host).status()).await.ok()?;
            (status.leader == status.header?.member_id).then_some(host)
        };
        futures_util::future::join_all(member_hosts().map(leads)).await.into_iter().flatten().next()
    }

    /// Repeats a request, each time on a random member, until it succeeds.
    ///
    /// # Errors
    /// It still fails `RECOVERY_TIMEOUT` after the faults have ended.
    pub async fn retry<T>(
        &mut self,
        what: &str,
        request: impl AsyncFn(Client) -> Result<T, Status>,
    ) -> Result<T> {
        self.retry_with(Self::any_host, what, request).await
    }

    /// Like `retry`, on the members of these hosts.
    pub async fn retry_on<T>(
        &mut self,
        hosts: &[usize],
        what: &str,
        request: impl AsyncFn(Client) -> Result<T, Status>,
    ) -> Result<T> {
        self.retry_with(|actor| one_of(&mut actor.random, hosts), what, request).await
    }

    async fn retry_with<T>(
        &mut self,
        choose_host: impl Fn(&mut Self) -> usize,
        what: &str,
        request: impl AsyncFn(Client) -> Result<T, Status>,
    ) -> Result<T> {
        let began = self.now();
        loop {
            let host = choose_host(self);
            let error = match within(REQUEST_TIMEOUT, request(self.client(host))).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            let since = self.shared.healed.get().map(|healed| healed.max(began));
            if since.is_some_and(|since| self.now() > since + RECOVERY_TIMEOUT) {
                return Err(anyhow!("without faults, cannot {what}: {}", error.message()));
            }
            sleep(RETRY_DELAY).await;
        }
    }
}

/// Sends an operator's request with a timeout, and adds it and its outcome to the timeline.
pub async fn operate<T>(
    what: &str,
    request: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let result = within(Duration::from_secs(8), request).await;
    let outcome = result.as_ref().map_or_else(Status::message, |_| "done");
    world().trace.note(format_args!("{what}: {outcome}"));
    if result.is_ok() {
        world().count(&format!("work: {}", what.split(" (").next().unwrap_or(what)), 1);
    }
    result
}
