//! etcd's v3 discovery: the members of a new cluster register in a running cluster.
//!
//! ```text
//! /_etcd/registry/TOKEN/_config/size   the cluster size, put by the operator
//! /_etcd/registry/TOKEN/members/ID     name=peer-url of a member
//! ```
//!
//! The first members to register form the cluster. After a lost connection a member starts over,
//! which is safe because registration is idempotent.

use std::collections::HashSet;
use std::error::Error;
use std::future::Future;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use instar_config::{Config, RegistryDiscovery};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::auth_client::AuthClient;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status};

use super::DiscoveryError;
use super::tls::Tls;

const REGISTRY: &str = "/_etcd/registry";
/// gRPC clients never ping more often, and etcd disconnects those that do.
const MIN_PING_INTERVAL: Duration = Duration::from_secs(10);
/// glibc's resolver needs over 10 s if only the last of its three name servers responds.
const LOOKUP_ALLOWANCE: Duration = Duration::from_secs(15);
const REQUEST_TIMEOUT: &str = "--discovery-request-timeout";
/// The backoff is at most 2 to this power, in seconds, as in etcd.
const MAX_BACKOFF_EXPONENT: usize = 8;

/// Registers this member, and waits for the others. Returns all members in `--initial-cluster`
/// syntax.
pub(super) async fn join(
    registry: &RegistryDiscovery,
    config: &Config,
) -> Result<String, DiscoveryError> {
    let tls = Tls::read(&registry.tls)?;
    let endpoints = registry.endpoints.iter().map(|it| endpoint(it, registry, tls.as_ref()));
    let endpoints = endpoints.collect::<Result<Vec<Endpoint>, DiscoveryError>>()?;
    let registration = Registration::new(&registry.token, config);
    tracing::info!(
        "discovery-token" = registry.token,
        "discovery-endpoints" = registry.endpoints.join(","),
        "bootstrapping the cluster by v3 discovery"
    );
    let mut failures = 0;
    loop {
        let at = failures % endpoints.len();
        let reason = match attempt(&endpoints[at], registry, &registration, &mut failures).await {
            Ok(cluster) => return Ok(cluster),
            Err(AttemptError::Fatal(error)) => return Err(error),
            Err(AttemptError::Transient(reason)) => reason,
        };
        failures += 1;
        // Try each endpoint, and double the backoff after each full round.
        let pause =
            Duration::from_secs(1 << (failures / endpoints.len()).min(MAX_BACKOFF_EXPONENT));
        let endpoint = &registry.endpoints[at];
        tracing::warn!(endpoint, reason, ?pause, "retry connecting to discovery service");
        tokio::time::sleep(pause).await;
    }
}

/// Why a discovery attempt failed.
pub(super) enum AttemptError {
    /// Retryable.
    Transient(String),
    Fatal(DiscoveryError),
}

impl AttemptError {
    fn timed_out(flag: &str) -> Self {
        Self::Transient(format!("no response within {flag}"))
    }
}

impl From<DiscoveryError> for AttemptError {
    fn from(error: DiscoveryError) -> Self {
        Self::Fatal(error)
    }
}

impl From<Status> for AttemptError {
    fn from(status: Status) -> Self {
        let message = status.message();
        // A token can expire while the member waits (`Unauthenticated`), or become stale when users
        // change. The next attempt gets a new one. A wrong user or password is `InvalidArgument`.
        let is_fatal = match status.code() {
            Code::InvalidArgument => !message.ends_with("revision of auth store is old"),
            code => matches!(code, Code::PermissionDenied | Code::Unimplemented),
        };
        match status.source() {
            _ if is_fatal => Self::Fatal(DiscoveryError::Rejected(message.to_owned())),
            Some(cause) => Self::Transient(root_cause(cause)),
            None => Self::Transient(message.to_owned()),
        }
    }
}

/// The message of the root cause.
fn root_cause(error: &dyn Error) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

fn endpoint(
    address: &str,
    registry: &RegistryDiscovery,
    tls: Option<&Tls>,
) -> Result<Endpoint, DiscoveryError> {
    let invalid =
        |reason: String| DiscoveryError::Endpoint { endpoint: address.to_owned(), reason };
    let (scheme, target) = match address.split_once("://") {
        None if tls.is_some() => ("https", address),
        None => ("http", address),
        Some((scheme @ ("http" | "https"), target)) => (scheme, target),
        Some(_) => return Err(invalid("its scheme must be http or https".to_owned())),
    };
    let endpoint = Endpoint::from_shared(format!("{scheme}://{target}"))
        .map_err(|error| invalid(root_cause(&error)))?
        .connect_timeout(registry.dial_timeout)
        .http2_keep_alive_interval(registry.keepalive_time.max(MIN_PING_INTERVAL))
        .keep_alive_timeout(registry.keepalive_timeout);
    let secured = match (scheme, tls) {
        ("http", _) => Ok(endpoint),
        (_, Some(tls)) => tls.secure(endpoint),
        (_, None) => Tls::by_default()?.secure(endpoint),
    };
    secured.map_err(|error| invalid(root_cause(&error)))
}

/// Registers the member, and waits until the cluster is complete. Reading the members successfully
/// resets `failures`, and with it the backoff.
async fn attempt(
    endpoint: &Endpoint,
    registry: &RegistryDiscovery,
    registration: &Registration,
    failures: &mut usize,
) -> Result<String, AttemptError> {
    let service = Service::connect(endpoint, registry).await?;
    let size = registration.size(service.range(&registration.size_key, "").await?)?;
    loop {
        let members =
            service.range(&registration.members_prefix, &registration.members_end).await?;
        *failures = 0;
        let revision = members.header.as_ref().map_or(0, |header| header.revision);
        match registration.step(size, members)? {
            Step::Register => service.put(&registration.key, &registration.entry).await?,
            Step::Wait { found } => {
                tracing::info!(
                    "clusterSize" = size,
                    "found-peers" = found,
                    "waiting for peers from discovery service"
                );
                let (key, end) = (&registration.members_prefix, &registration.members_end);
                service.wait_for_change(key, end, revision + 1).await?;
            }
            Step::Bootstrap(cluster) => {
                tracing::info!(cluster, "discovery joined cluster successfully");
                return Ok(cluster);
            }
        }
    }
}

/// This member's keys and value in the registry.
pub(super) struct Registration {
    token: String,
    size_key: String,
    members_prefix: String,
    members_end: String,
    pub(super) key: String,
    /// `name=url`, for each of its peer URLs.
    pub(super) entry: String,
}

/// The next action, given the registry's content.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Register,
    Wait {
        found: usize,
    },
    /// All members have registered. Holds the value for `--initial-cluster`.
    Bootstrap(String),
}

impl Registration {
    pub(super) fn new(token: &str, config: &Config) -> Self {
        let cluster = format!("{REGISTRY}/{}", token.trim_matches('/'));
        let (name, urls) = (&config.name, &config.advertise_peer_urls);
        Self {
            token: token.to_owned(),
            size_key: format!("{cluster}/_config/size"),
            members_prefix: format!("{cluster}/members/"),
            // `0` is the byte after `/`.
            members_end: format!("{cluster}/members0"),
            key: format!("{cluster}/members/{:x}", config.member_id),
            entry: urls.iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>().join(","),
        }
    }

    /// Parses the expected cluster size.
    pub(super) fn size(&self, found: pb::RangeResponse) -> Result<usize, DiscoveryError> {
        let key = self.size_key.clone();
        let Some(row) = found.kvs.first() else { return Err(DiscoveryError::NoSize { key }) };
        let size = std::str::from_utf8(&row.value).ok().and_then(|size| size.parse::<usize>().ok());
        size.filter(|size| *size > 0).ok_or(DiscoveryError::BadSize { key })
    }

    /// Decides the next step from the registered members.
    pub(super) fn step(
        &self,
        size: usize,
        found: pb::RangeResponse,
    ) -> Result<Step, DiscoveryError> {
        let mut members = found.kvs;
        // Skip values that are not member entries.
        members.retain(|row| row.value.contains(&b'='));
        members.sort_by_key(|row| row.create_revision);
        let own = members.iter().position(|row| row.key == self.key);
        if own.unwrap_or(members.len()) >= size {
            return Err(DiscoveryError::Full { token: self.token.clone(), size });
        }
        // The member may have been renamed since it registered.
        if own.is_none_or(|own| members[own].value != self.entry) {
            return Ok(Step::Register);
        }
        if members.len() < size {
            return Ok(Step::Wait { found: members.len() });
        }
        let entry =
            |row: &proto::mvccpb::KeyValue| String::from_utf8_lossy(&row.value).into_owned();
        let entries: Vec<String> = members.iter().take(size).map(entry).collect();
        match shared_name(&entries) {
            Some(name) => Err(DiscoveryError::SameName(name.to_owned())),
            None => Ok(Step::Bootstrap(entries.join(","))),
        }
    }
}

/// Finds a name that two members share. They would be parsed as one member with several URLs.
fn shared_name(entries: &[String]) -> Option<&str> {
    let mut names = HashSet::new();
    let mut all = entries.iter().filter_map(|entry| Some(entry.split_once('=')?.0));
    all.find(|name| !names.insert(*name))
}

/// A connection to the registry's cluster.
struct Service {
    channel: Channel,
    request_timeout: Duration,
    auth_token: Option<MetadataValue<Ascii>>,
}

impl Service {
    async fn connect(
        endpoint: &Endpoint,
        registry: &RegistryDiscovery,
    ) -> Result<Self, AttemptError> {
        // The endpoint limits the TCP handshake. This limit also covers the lookup and TLS.
        let limit = registry.dial_timeout.saturating_add(LOOKUP_ALLOWANCE);
        let channel = match tokio::time::timeout(limit, endpoint.connect()).await {
            Ok(Ok(channel)) => channel,
            Ok(Err(error)) => return Err(AttemptError::Transient(root_cause(&error))),
            Err(_) => return Err(AttemptError::timed_out("--discovery-dial-timeout")),
        };
        let request_timeout = registry.request_timeout;
        let mut service = Self { channel, request_timeout, auth_token: None };
        if let Some(credentials) = &registry.credentials {
            let (name, password) =
                (credentials.user.clone(), credentials.password.expose().to_owned());
            let request = service.request(pb::AuthenticateRequest { name, password });
            let mut client = AuthClient::new(service.channel.clone());
            let response =
                tokio::time::timeout(request_timeout, client.authenticate(request)).await;
            match response.map_err(|_| AttemptError::timed_out(REQUEST_TIMEOUT))? {
                Ok(response) => service.auth_token = response.into_inner().token.parse().ok(),
                // No token is needed.
                Err(status) if status.message().ends_with("authentication is not enabled") => {}
                Err(status) => return Err(status.into()),
            }
        }
        Ok(service)
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let metadata = request.metadata_mut();
        // Fail instead of waiting on a registry member that has no leader.
        metadata.insert("hasleader", MetadataValue::from_static("true"));
        if let Some(token) = &self.auth_token {
            metadata.insert("token", token.clone());
        }
        request
    }

    async fn response<T>(
        &self,
        response: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, AttemptError> {
        let response = tokio::time::timeout(self.request_timeout, response).await;
        Ok(response.map_err(|_| AttemptError::timed_out(REQUEST_TIMEOUT))??.into_inner())
    }

    /// One key, or all from `key` to before `range_end`.
    async fn range(&self, key: &str, range_end: &str) -> Result<pb::RangeResponse, AttemptError> {
        let (key, range_end) = (key.to_owned().into(), range_end.to_owned().into());
        let request = self.request(pb::RangeRequest { key, range_end, ..Default::default() });
        self.response(KvClient::new(self.channel.clone()).range(request)).await
    }

    async fn put(&self, key: &str, value: &str) -> Result<(), AttemptError> {
        let (key, value) = (key.to_owned().into(), value.to_owned().into());
        let request = self.request(pb::PutRequest { key, value, ..Default::default() });
        self.response(KvClient::new(self.channel.clone()).put(request)).await.map(drop)
    }

    /// Waits for a change in a range, at or after `start_revision`.
    async fn wait_for_change(
        &self,
        key: &str,
        range_end: &str,
        start_revision: i64,
    ) -> Result<(), AttemptError> {
        let (key, range_end) = (key.to_owned().into(), range_end.to_owned().into());
        let create =
            pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        // The watch ends when the request stream does, so keep that open.
        let requests = self.request(stream::iter([create]).chain(stream::pending()));
        let responses = WatchClient::new(self.channel.clone()).watch(requests).await?;
        let mut responses = responses.into_inner();
        while let Some(response) = responses.message().await? {
            if response.canceled {
                return Err(AttemptError::Transient(response.cancel_reason));
            }
            if !response.events.is_empty() {
                return Ok(());
            }
        }
        Err(AttemptError::Transient("the watch stream ended".to_owned()))
    }
}
