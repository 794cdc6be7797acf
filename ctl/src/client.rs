//! The gRPC client: connects to one of the endpoints, authenticates and retries.
//!
//! The client starts at a random endpoint and uses the first that responds. If that connection is lost, reads and
//! idempotent writes are retried on another endpoint until the command's deadline. Other writes are retried only if
//! the member has not proposed them. Every retry prefers another endpoint, because a member without a quorum still
//! accepts connections. If the first request gets no response, `probe` looks for the reason.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::path::PathBuf;
use std::pin::Pin;
use std::time::{Duration, Instant};

use futures_util::future::select_ok;
use hyper_util::rt::TokioIo;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::auth_client::AuthClient;
use proto::etcdserverpb::cluster_client::ClusterClient;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::grpc::health::v1::HealthCheckRequest;
use proto::grpc::health::v1::health_check_response::ServingStatus;
use proto::grpc::health::v1::health_client::HealthClient;
use proto::instar::v1::cluster_client::ClusterClient as InstarClusterClient;
use proto::instar::v1::load_client::LoadClient;
use proto::instar::v1::machine_client::MachineClient;
use proto::instar::v1::module_client::ModuleClient;
use proto::instar::v1::tenants_client::TenantsClient;
use proto::instar::v1::upgrade_client::UpgradeClient;
use tokio::net::UnixStream;
use tokio::sync::watch;
use tonic::body::Body;
use tonic::codegen::{Body as _, Service as _, http};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status};

use crate::failure::{self, Cause, Failure, innermost};
use crate::settings::{Credentials, Settings};
use crate::{logging, probe};

/// Default request size limit, in bytes.
const REQUEST_BYTES_MAX: usize = 2 << 20;
const RESPONSE_BYTES_MAX: usize = i32::MAX as usize;
/// Pause before a retry.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long a request without a deadline is retried before that is logged. An election takes less.
const RETRY_REPORT_DELAY: Duration = Duration::from_secs(3);
/// How long an endpoint has to respond before the next one is tried as well.
const NEXT_ENDPOINT_DELAY: Duration = Duration::from_millis(100);
/// How much longer the other endpoints have to respond than one that has just failed a request.
const FAILED_ENDPOINT_DELAY: Duration = Duration::from_millis(500);
/// How many times a request is retried after reaching a learner.
const LEARNER_RETRIES_MAX: usize = 30;
/// The minimum keepalive interval of gRPC clients. etcd disconnects clients that ping more often.
const PING_INTERVAL_MIN: Duration = Duration::from_secs(10);
pub const API_VERSION: &str = "3.7";

pub type Service = InterceptedService<Channel, Headers>;

/// Metadata added to every request.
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

/// Whether a request may be retried when its outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    Read,
    /// A write that has no further effect when it is executed again.
    Idempotent,
    Never,
}

/// Whether the status reports a lost connection rather than an error from the server.
pub fn is_lost(status: &Status) -> bool {
    // Only transport errors have a source.
    status.code() == Code::Unavailable || std::error::Error::source(status).is_some()
}

#[derive(Clone, Debug)]
struct Connection {
    channel: Channel,
    endpoint: String,
}

#[derive(Debug)]
pub struct Client {
    settings: Settings,
    /// The command's deadline, if it has one.
    deadline: Cell<Option<Instant>>,
    connection: watch::Sender<Connection>,
    headers: RefCell<Headers>,
    /// Whether no request has ended yet.
    is_new: Cell<bool>,
    /// Whether the user has been told that the endpoint has no leader.
    has_hinted: Cell<bool>,
}

// Defines a constructor for each service client, with the message size limits applied.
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
    /// Connects and authenticates. `timeout` covers this and all later calls.
    pub async fn connect(settings: &Settings, timeout: Option<Duration>) -> Result<Self, Failure> {
        let deadline = timeout.map(|timeout| Instant::now() + timeout);
        let connection = first_dial(settings, deadline).await?;
        Self::with_connection(connection, settings, deadline).await
    }

    /// Connects without a deadline. After the dial timeout, prints once why it cannot connect.
    pub async fn connect_without_deadline(settings: &Settings) -> Result<Self, Failure> {
        let dial_deadline = Instant::now() + settings.dial_timeout;
        let connection = match first_dial(settings, Some(dial_deadline)).await {
            Err(failure) if failure.cause == Cause::NoConnection => {
                err_line!("Hint: {}", failure.hint);
                dial(settings, None, None, None).await?
            }
            dialled => dialled?,
        };
        Self::with_connection(connection, settings, None).await
    }

    async fn with_connection(
        connection: Connection,
        settings: &Settings,
        deadline: Option<Instant>,
    ) -> Result<Self, Failure> {
        let client = Self {
            settings: settings.clone(),
            deadline: Cell::new(deadline),
            connection: watch::Sender::new(connection),
            headers: RefCell::default(),
            is_new: Cell::new(true),
            has_hinted: Cell::new(false),
        };
        let authenticated = client.authenticate().await;
        authenticated.map_err(|failure| failure.with_code(failure::BAD_CONNECTION))?;
        Ok(client)
    }

    /// Reconnects to the first endpoint that responds, and prefers the others to the current one.
    pub async fn reconnect(&self) -> Result<(), Failure> {
        self.leave(&self.endpoint(), None).await
    }

    async fn leave(&self, endpoint: &str, why: Option<Failure>) -> Result<(), Failure> {
        let connection = dial(&self.settings, self.deadline.get(), Some(endpoint), why).await?;
        self.connection.send_replace(connection);
        Ok(())
    }

    fn endpoint(&self) -> String {
        self.connection.borrow().endpoint.clone()
    }

    /// Completes once the client has left its current endpoint. A stream must then move too: on a member
    /// that is frozen, it would neither fail nor deliver.
    pub fn moved(&self) -> impl Future<Output = ()> + use<> {
        let (endpoint, mut connection) = (self.endpoint(), self.connection.subscribe());
        async move {
            if connection.wait_for(|it| it.endpoint != endpoint).await.is_err() {
                std::future::pending().await
            }
        }
    }

    /// Removes the deadline for later calls.
    pub fn without_deadline(self) -> Self {
        self.deadline.set(None);
        self
    }

    /// Sets a new deadline for later calls.
    pub fn with_timeout(self, timeout: Duration) -> Self {
        self.restart_timeout(timeout);
        self
    }

    /// Like `with_timeout`, for a client that is shared.
    pub fn restart_timeout(&self, timeout: Duration) {
        self.deadline.set(Instant::now().checked_add(timeout));
    }

    /// Obtains a token, if there are credentials, and attaches it to later requests.
    pub async fn authenticate(&self) -> Result<(), Failure> {
        let token = match self.settings.credentials.clone() {
            None => return Ok(()),
            Some(Credentials::Token(token)) => token.expose().to_owned(),
            Some(Credentials::Password { user, password }) => {
                let request =
                    pb::AuthenticateRequest { name: user, password: password.expose().to_owned() };
                let response = self
                    .send(Retry::Read, |service| {
                        let mut client = self.auth(service);
                        let request = request.clone();
                        async move { client.authenticate(request).await }
                    })
                    .await;
                match response {
                    Ok(response) => response.token,
                    // With authentication off, no token is needed, and etcd 3.4 rejects an old one.
                    Err(failure) if failure.cause == Cause::AuthNotEnabled => {
                        self.headers.replace(Headers { token: None });
                        return Ok(());
                    }
                    Err(failure) => return Err(failure),
                }
            }
        };
        let mut token: MetadataValue<Ascii> = token
            .parse()
            .map_err(|_| Failure::error("the auth token is not a valid header value"))?;
        token.set_sensitive(true);
        self.headers.replace(Headers { token: Some(token) });
        Ok(())
    }

    /// The largest request and the largest response.
    pub fn limits(&self) -> (usize, usize) {
        let or = |given: usize, default: usize| if given == 0 { default } else { given };
        (
            or(self.settings.request_bytes_max, REQUEST_BYTES_MAX),
            or(self.settings.response_bytes_max, RESPONSE_BYTES_MAX),
        )
    }

    /// Checks the request size limit. tonic checks it too, but aborts the call without a reason.
    pub fn check_size(&self, request: &impl Message) -> Result<(), Failure> {
        let ((limit, _), bytes) = (self.limits(), request.encoded_len());
        if bytes <= limit {
            Ok(())
        } else {
            Err(Status::resource_exhausted(format!(
                "trying to send message larger than max ({bytes} vs. {limit})"
            ))
            .into())
        }
    }

    with_limits! {
        kv: KvClient,
        watch: WatchClient,
        lease: LeaseClient,
        cluster: ClusterClient,
        instar_cluster: InstarClusterClient,
        maintenance: MaintenanceClient,
        load: LoadClient,
        machine: MachineClient,
        module: ModuleClient,
        tenants: TenantsClient,
        upgrade: UpgradeClient,
        auth: AuthClient,
    }

    /// Returns the connection, for streaming calls.
    pub fn service(&self) -> Service {
        let channel = self.connection.borrow().channel.clone();
        InterceptedService::new(channel, self.headers.borrow().clone())
    }

    /// Sends a request and waits for the response until the deadline. If the token is rejected,
    /// authenticates again and retries once.
    pub async fn call<T, F, A>(&self, retry: Retry, attempt: F) -> Result<T, Failure>
    where
        F: Fn(Service) -> A,
        A: Future<Output = Result<Response<T>, Status>>,
    {
        let response = self.send(retry, &attempt).await;
        if !response.as_ref().is_err_and(|failure| self.needs_login(failure.cause)) {
            return response;
        }
        self.authenticate().await?;
        self.send(retry, &attempt).await
    }

    /// Whether a request has had no effect, and may succeed with a new token.
    pub fn needs_login(&self, cause: Cause) -> bool {
        matches!(self.settings.credentials, Some(Credentials::Password { .. }))
            && [Cause::InvalidToken, Cause::OldAuthRevision, Cause::UserEmpty].contains(&cause)
    }

    async fn send<T, F, A>(&self, retry: Retry, attempt: F) -> Result<T, Failure>
    where
        F: Fn(Service) -> A,
        A: Future<Output = Result<Response<T>, Status>>,
    {
        let last_error = RefCell::default();
        let response = tokio::select! {
            response = self.send_with_retries(retry, attempt, &last_error) => response,
            never = self.report_retries(&last_error) => match never {},
        };
        let response = response.map_err(|failure| with_last_error(failure, last_error.take()));
        let is_first = self.is_new.replace(false);
        match response {
            Err(failure) if is_first => Err(probe::explain(failure, &self.settings).await),
            response => response,
        }
    }

    /// Without a deadline, nothing else would tell the user that a request keeps failing.
    async fn report_retries(&self, last_error: &RefCell<Option<Failure>>) -> Infallible {
        while self.deadline.get().is_none() {
            tokio::time::sleep(RETRY_REPORT_DELAY).await;
            if !self.has_hinted.get()
                && let Some(hint) = probe::lack_of_leader(&self.settings, &self.endpoint()).await
                && !self.has_hinted.replace(true)
            {
                err_line!("Hint: {hint}");
            }
            if let Some(last) = &*last_error.borrow() {
                logging::log("warn", "retrying until a member serves", &[("error", &last.message)]);
                break;
            }
        }
        std::future::pending().await
    }

    async fn send_with_retries<T, F, A>(
        &self,
        retry: Retry,
        attempt: F,
        last_error: &RefCell<Option<Failure>>,
    ) -> Result<T, Failure>
    where
        F: Fn(Service) -> A,
        A: Future<Output = Result<Response<T>, Status>>,
    {
        let mut learners = if self.settings.endpoints.len() > 1 { LEARNER_RETRIES_MAX } else { 0 };
        loop {
            let endpoint = self.endpoint();
            let status = match self.before_deadline(attempt(self.service())).await? {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) => status,
            };
            let failure = Failure::from(status.clone());
            last_error.replace(Some(failure.clone()));
            // A client that authenticates by certificate has no token to renew, and just retries.
            let has_certificate_only = self.settings.credentials.is_none();
            if failure.cause == Cause::NotProposed
                || (has_certificate_only && failure.cause == Cause::OldAuthRevision)
            {
                debug(&self.settings, "request not proposed, retrying", "", status.message());
                with_deadline(self.deadline.get(), tokio::time::sleep(RETRY_INTERVAL)).await?;
                if failure.cause != Cause::NotProposed || self.settings.endpoints.len() == 1 {
                    continue;
                }
            } else if learners > 0 && failure.cause == Cause::NotForLearner {
                learners -= 1;
            } else if retry == Retry::Never || !is_lost(&status) {
                return Err(failure);
            } else {
                debug(&self.settings, "connection lost", "", &failure.message);
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            self.leave(&endpoint, Some(failure)).await?;
        }
    }

    /// Awaits `request` until the deadline, which `restart_timeout` may move meanwhile.
    async fn before_deadline<T>(&self, request: impl Future<Output = T>) -> Result<T, Failure> {
        let mut request = std::pin::pin!(request);
        loop {
            let deadline = self.deadline.get();
            match send_in_time(deadline, &mut request).await {
                Err(_) if self.deadline.get() > deadline => {}
                response => return response,
            }
        }
    }

    /// Fetches an HTTP endpoint of the server, and stops once it has read `bytes_max`. Works only
    /// over TLS: on plaintext connections, servers treat all HTTP/2 as gRPC.
    pub async fn http_get(&self, path: &'static str, bytes_max: usize) -> Result<Vec<u8>, Failure> {
        send_in_time(self.deadline.get(), self.read_body(path, bytes_max)).await?
    }

    async fn read_body(&self, path: &'static str, bytes_max: usize) -> Result<Vec<u8>, Failure> {
        let failed = |error: tonic::transport::Error| Failure::error(innermost(&error));
        let mut channel = self.connection.borrow().channel.clone();
        poll_fn(|context| channel.poll_ready(context)).await.map_err(failed)?;
        let mut request = http::Request::new(Body::empty());
        *request.uri_mut() = http::Uri::from_static(path);
        let mut body = channel.call(request).await.map_err(failed)?.into_body();
        let mut bytes = Vec::new();
        while bytes.len() < bytes_max
            && let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await
        {
            // Skip trailers.
            if let Ok(data) = frame?.into_data() {
                bytes.extend_from_slice(&data);
            }
        }
        Ok(bytes)
    }

    /// Whether the server's health service says that clients should use another member. Older releases
    /// of etcd lack that service.
    pub async fn refuses_clients(&self) -> bool {
        let response = self.call(Retry::Read, |connection| async {
            HealthClient::new(connection).check(HealthCheckRequest::default()).await
        });
        response.await.is_ok_and(|response| response.status() == ServingStatus::NotServing)
    }

    /// The configured endpoints.
    pub fn endpoints(&self) -> &[String] {
        &self.settings.endpoints
    }
}

async fn first_dial(settings: &Settings, deadline: Option<Instant>) -> Result<Connection, Failure> {
    match dial(settings, deadline, None, None).await {
        Err(failure) => Err(probe::explain(failure, settings).await),
        dialled => dialled,
    }
}

/// The deadline usually ends a request during a retry, and would then hide why the earlier attempts failed.
fn with_last_error(mut failure: Failure, last_error: Option<Failure>) -> Failure {
    let has_timed_out = matches!(failure.cause, Cause::Deadline | Cause::NoConnection);
    // The messages of these two causes would only repeat that a deadline has passed.
    let adds_reason = |last: &Failure| !matches!(last.cause, Cause::Deadline | Cause::NotProposed);
    if has_timed_out && let Some(last) = last_error.filter(adds_reason) {
        if failure.hint.is_empty() {
            failure.hint = format!("the last error was: {last}");
        }
        failure.last_error = Some(last.message.into());
    }
    failure
}

/// Like `with_deadline`, but does not send `request` if the deadline has already passed. A timer expires up to a
/// millisecond late, which is enough for a member to execute the request.
async fn send_in_time<T>(
    deadline: Option<Instant>,
    request: impl Future<Output = T>,
) -> Result<T, Failure> {
    if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
        return Err(Failure::deadline());
    }
    with_deadline(deadline, request).await
}

/// Awaits `work`, and fails if the deadline passes first.
async fn with_deadline<T>(
    deadline: Option<Instant>,
    work: impl Future<Output = T>,
) -> Result<T, Failure> {
    match deadline {
        None => Ok(work.await),
        Some(deadline) => {
            let response = tokio::time::timeout_at(deadline.into(), work).await;
            response.map_err(|_| Failure::deadline())
        }
    }
}

/// Connects to the first endpoint that responds before the deadline. The attempts overlap, because
/// a frozen member accepts connections and never fails them. After an error, `failed` is its
/// endpoint and `why` the error.
async fn dial(
    settings: &Settings,
    deadline: Option<Instant>,
    failed: Option<&str>,
    why: Option<Failure>,
) -> Result<Connection, Failure> {
    // A trailing comma adds an empty endpoint, which must not block the others.
    let mut endpoints: Vec<&String> = settings.endpoints.iter().collect();
    if endpoints.len() > 1 {
        endpoints.retain(|address| !address.is_empty());
    }
    if endpoints.is_empty() {
        return Err(Failure::new(failure::BAD_CONNECTION, "etcdclient: no available endpoints"));
    }
    let first = rand::random_range(0..endpoints.len());
    endpoints.rotate_left(first);
    let has_failed = |address: &str| Some(address) == failed;
    endpoints.sort_by_key(|address| has_failed(address));
    let hint = &RefCell::new(match why {
        None => format!("no response from {}", settings.endpoints.join(", ")),
        Some(failure) => format!("the last error was: {failure}"),
    });
    let attempts = endpoints.into_iter().zip(0..).map(|(address, turn)| {
        Box::pin(async move {
            if turn > 0 {
                let more = if has_failed(address) { FAILED_ENDPOINT_DELAY } else { Duration::ZERO };
                tokio::time::sleep(NEXT_ENDPOINT_DELAY * turn + more).await;
            }
            let channel = connect_with_retries(address, settings, hint).await?;
            Ok(Connection { channel, endpoint: address.clone() })
        })
    });
    // An invalid endpoint fails the command only if all are invalid.
    match with_deadline(deadline, select_ok(attempts)).await {
        Ok(connected) => connected.map(|(connection, _)| connection),
        Err(failure) => Err(Failure { cause: Cause::NoConnection, hint: hint.take(), ..failure }),
    }
}

/// Fails only if the address is invalid. Sets `hint` to why the latest attempt has failed.
async fn connect_with_retries(
    address: &str,
    settings: &Settings,
    hint: &RefCell<String>,
) -> Result<Channel, Failure> {
    let endpoint = endpoint(address, settings)?;
    loop {
        match connect(&endpoint, address, settings).await {
            Ok(channel) => {
                debug(settings, "connected", address, "");
                return Ok(channel);
            }
            Err(error) => {
                let why = innermost(&error);
                debug(settings, "cannot connect", address, &why);
                let advice = "check --endpoints and that the server is running";
                hint.replace(format!("cannot connect to {address}: {why}; {advice}"));
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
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
    // A write cannot be retried once it is sent, so another request goes first; any response will do.
    let request = if is_secure {
        // With TLS 1.3, a client learns only after the handshake that its certificate was rejected.
        http::Request::new(Body::empty())
    } else if settings.endpoints.len() > 1 {
        // Without TLS, nothing has shown yet that the member is not frozen.
        health_check()
    } else {
        return Ok(channel);
    };
    poll_fn(|context| channel.poll_ready(context)).await?;
    channel.call(request).await?;
    Ok(channel)
}

/// Without TLS, etcd treats all HTTP/2 as gRPC, and some releases reset any other request.
fn health_check() -> http::Request<Body> {
    /// gRPC's frame of a message without fields.
    const EMPTY_MESSAGE: &str = "\0\0\0\0\0";
    let request = http::Request::post("/grpc.health.v1.Health/Check")
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    request.body(Body::new(EMPTY_MESSAGE.to_owned())).expect("the path and the headers are valid")
}

/// Logs a connection event if `--debug` is set.
fn debug(settings: &Settings, message: &str, endpoint: &str, error: &str) {
    if settings.debug {
        let fields = [("endpoint", endpoint), ("error", error)];
        let fields = fields.iter().copied().filter(|(_, value)| !value.is_empty());
        logging::log("debug", message, &fields.collect::<Vec<_>>());
    }
}

fn endpoint(address: &str, settings: &Settings) -> Result<Endpoint, Failure> {
    let socket = socket_path(address);
    let tls = settings.tls_for(address)?;
    let secure = tls.is_some();
    if let Some(path) = socket
        && !secure
    {
        return unix_endpoint(path, settings);
    }
    // For a Unix socket, the TLS server name is the file name.
    let named = socket.map(|path| path.rsplit('/').next().unwrap_or(path));
    let address = named.unwrap_or(address);
    let (scheme, rest) = address.split_once("://").unwrap_or(("", address));
    if !["", "http", "https"].contains(&scheme) {
        let message = format!("unsupported endpoint scheme {scheme:?}: use http, https or unix");
        return Err(Failure::new(failure::BAD_CONNECTION, message));
    }
    let rest = rest.split('/').next().unwrap_or_default();
    // A bare port means localhost.
    let host = if rest.starts_with(':') { "localhost" } else { "" };
    let uri = format!("{}://{host}{rest}", if secure { "https" } else { "http" });
    let invalid = |error: tonic::transport::Error| {
        Failure::new(
            failure::BAD_CONNECTION,
            format!("endpoint {address:?}: {}", innermost(&error)),
        )
    };
    let endpoint = configured(Endpoint::from_shared(uri).map_err(invalid)?, settings);
    match tls {
        None => Ok(endpoint),
        Some(tls) => tls.secure(endpoint).map_err(invalid),
    }
}

/// Returns the path of a Unix socket endpoint.
fn socket_path(address: &str) -> Option<&str> {
    let path = ["unix:", "unixs:"].iter().find_map(|scheme| address.strip_prefix(scheme))?;
    Some(path.strip_prefix("//").unwrap_or(path))
}

fn unix_endpoint(path: &str, settings: &Settings) -> Result<Endpoint, Failure> {
    let endpoint = Endpoint::from_shared(format!("unix:{path}")).map_err(|error| {
        Failure::new(failure::BAD_CONNECTION, format!("endpoint {path:?}: {}", innermost(&error)))
    })?;
    Ok(configured(endpoint, settings))
}

fn configured(endpoint: Endpoint, settings: &Settings) -> Endpoint {
    endpoint
        .user_agent(concat!("instarctl/", env!("CARGO_PKG_VERSION")))
        .expect("the user agent is a valid header value")
        .connect_timeout(settings.dial_timeout)
        .http2_keep_alive_interval(settings.keepalive_time.max(PING_INTERVAL_MIN))
        .keep_alive_timeout(settings.keepalive_timeout)
        .tcp_nodelay(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn request_is_not_sent_after_its_deadline() {
        let is_sent = Cell::new(false);
        let request = || async { is_sent.set(true) };
        assert_eq!(send_in_time(Some(Instant::now()), request()).await, Err(Failure::deadline()));
        assert!(!is_sent.get());
        assert_eq!(send_in_time(None, request()).await, Ok(()));
        assert!(is_sent.get());
    }

    #[test]
    fn timeout_names_the_last_error_unless_that_is_a_timeout_too() {
        let after = |status: Status| with_last_error(Failure::deadline(), Some(status.into()));
        let no_leader = after(Status::unavailable("etcdserver: no leader"));
        assert_eq!(no_leader.hint, "the last error was: etcdserver: no leader");
        for code in [Code::DeadlineExceeded, Code::Unknown] {
            assert_eq!(after(Status::new(code, "context deadline exceeded")), Failure::deadline());
        }
    }
}
