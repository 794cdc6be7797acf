//! A connection to one of the endpoints, and calls over it.
//!
//! The first endpoint that answers serves, beginning with any; where it is lost, requests that only read
//! are sent to another until the command's time is over. Writes are not, unless they do nothing the second time.

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::path::PathBuf;
use std::pin::Pin;
use std::time::{Duration, Instant};

use hyper_util::rt::TokioIo;
use instar_net::discovery::Tls;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::auth_client::AuthClient;
use proto::etcdserverpb::cluster_client::ClusterClient;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::instar::v1::machine_client::MachineClient;
use proto::instar::v1::module_client::ModuleClient;
use proto::instar::v1::upgrade_client::UpgradeClient;
use tokio::net::UnixStream;
use tonic::body::Body;
use tonic::codegen::{Body as _, Service as _, http};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status};

use crate::failure::{self, Failure, innermost};
use crate::logging;
use crate::settings::{Credentials, Settings};

/// What a request may have, in bytes, unless a flag says otherwise.
const REQUEST_BYTES_MAX: usize = 2 << 20;
const RESPONSE_BYTES_MAX: usize = i32::MAX as usize;
/// Between two rounds over endpoints of which none answers.
const RETRY_EVERY: Duration = Duration::from_millis(100);
/// What etcd says where a token has run out, is from before users changed, or is missing. It has done nothing then.
const TOKEN_REFUSED: [&str; 3] =
    ["etcdserver: invalid auth token", USERS_CHANGED, "etcdserver: user name is empty"];
/// Users changed while a request was on its way. For whoever is known by his certificate there is nothing to renew.
const USERS_CHANGED: &str = "etcdserver: revision of auth store is old";
/// What a learner answers that is asked for what only voters do. Where there are other endpoints, one of those may be a voter.
const LEARNER_REFUSES: &str = "etcdserver: rpc not supported for learner";
/// How often a learner may be come upon until its answer is that of the command.
const LEARNERS_MAX: usize = 30;
/// gRPC's own clients never ask more often, and etcd hangs up on those that do.
const PING_EVERY_LEAST: Duration = Duration::from_secs(10);
pub const API_VERSION: &str = "3.7";

pub type Service = InterceptedService<Channel, Headers>;

/// What every request carries.
#[derive(Clone, Debug, Default)]
pub struct Headers {
    token: Option<MetadataValue<Ascii>>,
}

impl Interceptor for Headers {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let metadata = request.metadata_mut();
        metadata.insert("client-api-version", MetadataValue::from_static(API_VERSION));
        if let Some(token) = &self.token {
            metadata.insert("token", token.clone());
        }
        Ok(request)
    }
}

/// Whether a request may be sent again when it is not known what became of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repeat {
    Reading,
    /// It writes, but what was done once is not done again.
    Idempotent,
    Never,
}

/// Whether a server was lost, and not what it said.
pub fn is_lost(status: &Status) -> bool {
    // What the connection itself has to say has a cause behind it.
    status.code() == Code::Unavailable || std::error::Error::source(status).is_some()
}

/// Whether the server could not even propose the request: it was not done, and never will be. etcd's client tries all such
/// again, as long as the command may take.
fn was_not_proposed(status: &Status) -> bool {
    status.code() == Code::DeadlineExceeded && status.message() == "context deadline exceeded"
}

#[derive(Debug)]
pub struct Client {
    settings: Settings,
    /// When the command's time is over, if it has one.
    deadline: Option<Instant>,
    channel: RefCell<Channel>,
    headers: RefCell<Headers>,
}

// The limits are the same for each of etcd's services.
macro_rules! with_limits {
    ($($name:ident: $client:ident),* $(,)?) => {$(
        pub fn $name(&self, service: Service) -> $client<Service> {
            let (requests, responses) = self.limits();
            $client::new(service)
                .max_encoding_message_size(requests)
                .max_decoding_message_size(responses)
        }
    )*};
}

impl Client {
    /// Connects within the dial timeout, or as long as the command may take.
    pub async fn connect(settings: &Settings, timeout: Option<Duration>) -> Result<Self, Failure> {
        let deadline = timeout.map(|timeout| Instant::now() + timeout);
        let channel = dial(settings, deadline, None).await?;
        Self::over(channel, settings, deadline).await
    }

    /// Connects for as long as that takes; after the dial timeout it says once what is in the way.
    pub async fn connect_to_stay(settings: &Settings) -> Result<Self, Failure> {
        let soon = Instant::now() + settings.dial_timeout;
        let channel = match dial(settings, Some(soon), None).await {
            // Only who is not reached in time gets a hint.
            Err(failure) if !failure.hint.is_empty() => {
                eprintln!("Hint: {}", failure.hint);
                dial(settings, None, None).await?
            }
            dialled => dialled?,
        };
        Self::over(channel, settings, None).await
    }

    async fn over(
        channel: Channel,
        settings: &Settings,
        deadline: Option<Instant>,
    ) -> Result<Self, Failure> {
        let client = Self {
            settings: settings.clone(),
            deadline,
            channel: RefCell::new(channel),
            headers: RefCell::default(),
        };
        let authenticated = client.authenticate().await;
        authenticated.map_err(|failure| failure.with_code(failure::BAD_CONNECTION))?;
        Ok(client)
    }

    /// The same connection, for what has no limit on its time.
    pub fn patient(self) -> Self {
        Self { deadline: None, ..self }
    }

    /// Gets a token, if there is a password; from now on requests carry it.
    pub async fn authenticate(&self) -> Result<(), Failure> {
        let token = match self.settings.credentials.clone() {
            None => return Ok(()),
            Some(Credentials::Token(token)) => token,
            Some(Credentials::Password { user, password }) => {
                let request = pb::AuthenticateRequest { name: user, password };
                let answer = self
                    .send(Repeat::Reading, |service| {
                        let (mut client, request) = (self.auth(service), request.clone());
                        async move { client.authenticate(request).await }
                    })
                    .await;
                match answer {
                    Ok(answer) => answer.token,
                    // Where authentication is off, it does not matter who asks.
                    Err(failure) if failure.message.ends_with("authentication is not enabled") => {
                        return Ok(());
                    }
                    Err(failure) => return Err(failure),
                }
            }
        };
        let token = token
            .parse()
            .map_err(|_| Failure::error("the token is no text that a header can have"))?;
        self.headers.replace(Headers { token: Some(token) });
        Ok(())
    }

    fn limits(&self) -> (usize, usize) {
        let or = |given: usize, default: usize| if given == 0 { default } else { given };
        (
            or(self.settings.request_bytes_max, REQUEST_BYTES_MAX),
            or(self.settings.response_bytes_max, RESPONSE_BYTES_MAX),
        )
    }

    /// Whether a request may be sent. Where the library below finds that out, it breaks the call off without a reason.
    pub fn check_size(&self, request: &impl Message) -> Result<(), Failure> {
        let ((most, _), bytes) = (self.limits(), request.encoded_len());
        match bytes <= most {
            true => Ok(()),
            false => Err(Status::resource_exhausted(format!(
                "trying to send message larger than max ({bytes} vs. {most})"
            ))
            .into()),
        }
    }

    with_limits! {
        kv: KvClient,
        watch: WatchClient,
        lease: LeaseClient,
        cluster: ClusterClient,
        maintenance: MaintenanceClient,
        machine: MachineClient,
        module: ModuleClient,
        upgrade: UpgradeClient,
        auth: AuthClient,
    }

    /// The connection, for streams.
    pub fn service(&self) -> Service {
        InterceptedService::new(self.channel.borrow().clone(), self.headers.borrow().clone())
    }

    /// Sends a request and waits for the answer, as long as the command may take. Where its token is refused, it is sent
    /// once more with a new one.
    pub async fn call<T, F, A>(&self, repeat: Repeat, attempt: F) -> Result<T, Failure>
    where
        F: Fn(Service) -> A,
        A: Future<Output = Result<Response<T>, Status>>,
    {
        let answer = self.send(repeat, &attempt).await;
        let has_password = matches!(self.settings.credentials, Some(Credentials::Password { .. }));
        let is_refused = |failure: &Failure| TOKEN_REFUSED.contains(&failure.message.as_str());
        if !has_password || !answer.as_ref().is_err_and(is_refused) {
            return answer;
        }
        self.authenticate().await?;
        self.send(repeat, &attempt).await
    }

    async fn send<T, F, A>(&self, repeat: Repeat, attempt: F) -> Result<T, Failure>
    where
        F: Fn(Service) -> A,
        A: Future<Output = Result<Response<T>, Status>>,
    {
        let mut learners = if self.settings.endpoints.len() > 1 { LEARNERS_MAX } else { 0 };
        loop {
            let status = match before(self.deadline, attempt(self.service())).await? {
                Ok(answer) => return Ok(answer.into_inner()),
                Err(status) => status,
            };
            let has_certificate_only = self.settings.credentials.is_none();
            if was_not_proposed(&status)
                || (has_certificate_only && status.message() == USERS_CHANGED)
            {
                debug(&self.settings, "not done", "", status.message());
                before(self.deadline, tokio::time::sleep(RETRY_EVERY)).await?;
                continue;
            }
            let why = Some(failure::text(&status));
            if learners > 0 && status.message() == LEARNER_REFUSES {
                learners -= 1;
            } else if repeat == Repeat::Never || !is_lost(&status) {
                return Err(status.into());
            } else {
                debug(&self.settings, "connection lost", "", why.as_deref().unwrap_or_default());
                tokio::time::sleep(RETRY_EVERY).await;
            }
            let channel = dial(&self.settings, self.deadline, why).await?;
            self.channel.replace(channel);
        }
    }

    /// A page that the server has beside its API, or its first bytes. Over TLS only: without, servers take all HTTP/2 for
    /// gRPC.
    pub async fn page(&self, path: &'static str, bytes_max: usize) -> Result<Vec<u8>, Failure> {
        before(self.deadline, self.read_page(path, bytes_max)).await?
    }

    async fn read_page(&self, path: &'static str, bytes_max: usize) -> Result<Vec<u8>, Failure> {
        let failed = |error: tonic::transport::Error| Failure::error(innermost(&error));
        let mut channel = self.channel.borrow().clone();
        poll_fn(|context| channel.poll_ready(context)).await.map_err(failed)?;
        let mut request = http::Request::new(Body::empty());
        *request.uri_mut() = http::Uri::from_static(path);
        let mut body = channel.call(request).await.map_err(failed)?.into_body();
        let mut page = Vec::new();
        while page.len() < bytes_max
            && let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await
        {
            // What is no data is trailers.
            if let Ok(data) = frame?.into_data() {
                page.extend_from_slice(&data);
            }
        }
        Ok(page)
    }

    /// The endpoints that were given.
    pub fn endpoints(&self) -> &[String] {
        &self.settings.endpoints
    }
}

/// Waits for what may last until the deadline.
async fn before<T>(deadline: Option<Instant>, work: impl Future<Output = T>) -> Result<T, Failure> {
    match deadline {
        None => Ok(work.await),
        Some(deadline) => {
            let answer = tokio::time::timeout_at(deadline.into(), work).await;
            answer.map_err(|_| Failure::deadline())
        }
    }
}

/// Connects to the first endpoint that answers, until the deadline. `why` is the reason for another try.
async fn dial(
    settings: &Settings,
    deadline: Option<Instant>,
    why: Option<String>,
) -> Result<Channel, Failure> {
    // A comma at the end of the list adds one without a name, which keeps nobody from the others.
    let mut endpoints: Vec<&String> = settings.endpoints.iter().collect();
    if endpoints.len() > 1 {
        endpoints.retain(|address| !address.is_empty());
    }
    if endpoints.is_empty() {
        return Err(Failure::new(failure::BAD_CONNECTION, "etcdclient: no available endpoints"));
    }
    let mut last = why.unwrap_or_default();
    let mut at = rand::random_range(0..endpoints.len());
    let mut left = endpoints.len();
    loop {
        let address = endpoints[at];
        let endpoint = endpoint(address, settings)?;
        match before(deadline, connect(&endpoint, address, settings)).await {
            Ok(Ok(channel)) => {
                debug(settings, "connected", address, "");
                return Ok(channel);
            }
            Ok(Err(error)) => {
                let why = innermost(&error);
                debug(settings, "cannot connect", address, &why);
                last = format!("{address}: {why}");
            }
            Err(failure) => return Err(failure.with_hint(unreachable_hint(&last, settings))),
        }
        at = (at + 1) % endpoints.len();
        left -= 1;
        if left == 0 {
            left = endpoints.len();
            let pause = before(deadline, tokio::time::sleep(RETRY_EVERY)).await;
            pause.map_err(|failure| failure.with_hint(unreachable_hint(&last, settings)))?;
        }
    }
}

async fn connect(
    endpoint: &Endpoint,
    address: &str,
    settings: &Settings,
) -> Result<Channel, tonic::transport::Error> {
    let is_secure = settings.is_secure(address);
    let mut channel = match socket_path(address) {
        Some(path) if is_secure => {
            let path = PathBuf::from(path);
            let socket = move |_: http::Uri| {
                let path = path.clone();
                async move { UnixStream::connect(path).await.map(TokioIo::new) }
            };
            endpoint.connect_with_connector(tower::service_fn(socket)).await?
        }
        _ => endpoint.connect().await?,
    };
    if is_secure {
        // With TLS 1.3 a client hears only behind the handshake that its certificate is not taken, and a write could not be sent
        // again then. So the first question is one that does nothing; any answer will do.
        poll_fn(|context| channel.poll_ready(context)).await?;
        channel.call(http::Request::new(Body::empty())).await?;
    }
    Ok(channel)
}

/// For `--debug`.
fn debug(settings: &Settings, message: &str, endpoint: &str, error: &str) {
    if settings.debug {
        let fields = [("endpoint", endpoint), ("error", error)];
        let fields = fields.iter().copied().filter(|(_, value)| !value.is_empty());
        logging::log("debug", message, &fields.collect::<Vec<_>>());
    }
}

fn unreachable_hint(last: &str, settings: &Settings) -> String {
    match last {
        "" => format!("no answer from {}", settings.endpoints.join(", ")),
        last if last.starts_with("rpc error") => format!("the last answer was: {last}"),
        last => format!("cannot connect to {last}; is this the endpoint of a server that runs?"),
    }
}

fn endpoint(address: &str, settings: &Settings) -> Result<Endpoint, Failure> {
    let socket = socket_path(address);
    let secure = settings.is_secure(address);
    if let Some(path) = socket.filter(|_| !secure) {
        return unix_endpoint(path, settings);
    }
    // The server behind a socket is called as its file.
    let named = socket.map(|path| path.rsplit('/').next().unwrap_or(path));
    let address = named.unwrap_or(address);
    let (scheme, rest) = address.split_once("://").unwrap_or(("", address));
    if !["", "http", "https"].contains(&scheme) {
        let message = format!("an endpoint's scheme is http, https or unix, not {scheme:?}");
        return Err(Failure::new(failure::BAD_CONNECTION, message));
    }
    let rest = rest.split('/').next().unwrap_or_default();
    // A port alone is one of this machine's.
    let host = if rest.starts_with(':') { "localhost" } else { "" };
    let uri = format!("{}://{host}{rest}", if secure { "https" } else { "http" });
    let invalid = |error: tonic::transport::Error| {
        Failure::new(
            failure::BAD_CONNECTION,
            format!("endpoint {address:?}: {}", innermost(&error)),
        )
    };
    let endpoint = with_times(Endpoint::from_shared(uri).map_err(invalid)?, settings);
    match (secure, &settings.tls) {
        (false, _) => Ok(endpoint),
        (true, Some(tls)) => tls.secure(endpoint).map_err(invalid),
        (true, None) => Tls::by_default()?.secure(endpoint).map_err(invalid),
    }
}

/// The file of an endpoint that is a unix socket.
fn socket_path(address: &str) -> Option<&str> {
    let path = ["unix:", "unixs:"].iter().find_map(|scheme| address.strip_prefix(scheme))?;
    Some(path.strip_prefix("//").unwrap_or(path))
}

fn unix_endpoint(path: &str, settings: &Settings) -> Result<Endpoint, Failure> {
    let endpoint = Endpoint::from_shared(format!("unix:{path}")).map_err(|error| {
        Failure::new(failure::BAD_CONNECTION, format!("endpoint {path:?}: {}", innermost(&error)))
    })?;
    Ok(with_times(endpoint, settings))
}

fn with_times(endpoint: Endpoint, settings: &Settings) -> Endpoint {
    endpoint
        .connect_timeout(settings.dial_timeout)
        .http2_keep_alive_interval(settings.keepalive_time.max(PING_EVERY_LEAST))
        .keep_alive_timeout(settings.keepalive_timeout)
        .tcp_nodelay(true)
}
