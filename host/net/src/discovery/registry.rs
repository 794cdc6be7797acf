//! etcd's v3 discovery: a running cluster keeps a registry, in which the members of a new one enter themselves.
//!
//! ```text
//! /_etcd/registry/TOKEN/_config/size   how many members the cluster is to have; whoever makes the cluster puts it
//! /_etcd/registry/TOKEN/members/ID     name=peer-url of a member
//! ```
//!
//! The members are those that entered first. Whoever loses the connection begins anew: to read changes nothing, and to
//! enter twice neither.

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
/// gRPC's own clients never ask more often, and etcd hangs up on those that do.
const PING_EVERY_LEAST: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: &str = "--discovery-request-timeout";
/// The longest pause between two attempts is two to the power of this, in seconds; etcd's figure.
const MOST_DOUBLINGS: usize = 8;

/// Enters this member, and waits for the others. Returns all as `--initial-cluster` has them.
pub(super) async fn join(
    registry: &RegistryDiscovery,
    config: &Config,
) -> Result<String, DiscoveryError> {
    let tls = Tls::read(&registry.tls)?;
    let endpoints = registry.endpoints.iter().map(|it| endpoint(it, registry, tls.as_ref()));
    let endpoints = endpoints.collect::<Result<Vec<Endpoint>, DiscoveryError>>()?;
    let entrant = Entrant::new(&registry.token, config);
    tracing::info!(
        "discovery-token" = registry.token,
        "discovery-endpoints" = registry.endpoints.join(","),
        "bootstrapping the cluster by v3 discovery"
    );
    let mut failures = 0;
    loop {
        let at = failures % endpoints.len();
        let reason = match converse(&endpoints[at], registry, &entrant, &mut failures).await {
            Ok(cluster) => return Ok(cluster),
            Err(Interruption::Final(error)) => return Err(error),
            Err(Interruption::Passing(reason)) => reason,
        };
        failures += 1;
        // The others are tried soon, and then all again after a while.
        let pause = Duration::from_secs(1 << (failures / endpoints.len()).min(MOST_DOUBLINGS));
        let endpoint = &registry.endpoints[at];
        tracing::warn!(endpoint, reason, ?pause, "retry connecting to discovery service");
        tokio::time::sleep(pause).await;
    }
}

/// Why a conversation with the registry ended without a cluster.
pub(super) enum Interruption {
    /// Worth another try.
    Passing(String),
    Final(DiscoveryError),
}

impl Interruption {
    fn silence(flag: &str) -> Self {
        Self::Passing(format!("it does not answer within {flag}"))
    }
}

impl From<DiscoveryError> for Interruption {
    fn from(error: DiscoveryError) -> Self {
        Self::Final(error)
    }
}

impl From<Status> for Interruption {
    fn from(status: Status) -> Self {
        let message = status.message();
        // A token ends while the member waits (`Unauthenticated`), or is too old once somebody has changed the users. The
        // next conversation has another one. A wrong user or password is an invalid argument.
        let is_final = match status.code() {
            Code::InvalidArgument => !message.ends_with("revision of auth store is old"),
            code => matches!(code, Code::PermissionDenied | Code::Unimplemented),
        };
        match status.source() {
            _ if is_final => Self::Final(DiscoveryError::Refused(message.to_owned())),
            Some(cause) => Self::Passing(innermost(cause)),
            None => Self::Passing(message.to_owned()),
        }
    }
}

/// The cause behind the others, which names what happened.
fn innermost(error: &dyn Error) -> String {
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
    let (scheme, place) = match address.split_once("://") {
        None if tls.is_some() => ("https", address),
        None => ("http", address),
        Some((scheme @ ("http" | "https"), place)) => (scheme, place),
        Some(_) => return Err(invalid("its scheme has to be http or https".to_owned())),
    };
    let endpoint = Endpoint::from_shared(format!("{scheme}://{place}"))
        .map_err(|error| invalid(innermost(&error)))?
        .http2_keep_alive_interval(registry.keepalive_time.max(PING_EVERY_LEAST))
        .keep_alive_timeout(registry.keepalive_timeout);
    let secured = match (scheme, tls) {
        ("http", _) => Ok(endpoint),
        (_, Some(tls)) => tls.secure(endpoint),
        (_, None) => Tls::by_default()?.secure(endpoint),
    };
    secured.map_err(|error| invalid(innermost(&error)))
}

/// Enters the member, and waits until the cluster is complete. What fails once the members have been read is the first of
/// the `failures` again.
async fn converse(
    endpoint: &Endpoint,
    registry: &RegistryDiscovery,
    entrant: &Entrant,
    failures: &mut usize,
) -> Result<String, Interruption> {
    let service = Service::connect(endpoint, registry).await?;
    let size = entrant.size(service.range(&entrant.size_key, "").await?)?;
    loop {
        let members = service.range(&entrant.members_prefix, &entrant.members_end).await?;
        *failures = 0;
        let revision = members.header.as_ref().map_or(0, |header| header.revision);
        match entrant.step(size, members)? {
            Step::Enter => service.put(&entrant.key, &entrant.entry).await?,
            Step::Wait { found } => {
                tracing::info!(
                    "clusterSize" = size,
                    "found-peers" = found,
                    "waiting for peers from discovery service"
                );
                let (key, end) = (&entrant.members_prefix, &entrant.members_end);
                service.wait_for_change(key, end, revision + 1).await?;
            }
            Step::Begin(cluster) => {
                tracing::info!(cluster, "discovery joined cluster successfully");
                return Ok(cluster);
            }
        }
    }
}

/// This member, as the registry is to have it.
pub(super) struct Entrant {
    token: String,
    size_key: String,
    members_prefix: String,
    members_end: String,
    pub(super) key: String,
    /// `name=url`, for each of its peer URLs.
    pub(super) entry: String,
}

/// What the registry leads to.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Enter,
    Wait {
        found: usize,
    },
    /// All are there: `--initial-cluster`.
    Begin(String),
}

impl Entrant {
    pub(super) fn new(token: &str, config: &Config) -> Self {
        let cluster = format!("{REGISTRY}/{}", token.trim_matches('/'));
        let (name, urls) = (&config.name, &config.advertise_peer_urls);
        Self {
            token: token.to_owned(),
            size_key: format!("{cluster}/_config/size"),
            members_prefix: format!("{cluster}/members/"),
            // What follows the slash.
            members_end: format!("{cluster}/members0"),
            key: format!("{cluster}/members/{:x}", config.member_id),
            entry: urls.iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>().join(","),
        }
    }

    /// How many members the cluster is to have.
    pub(super) fn size(&self, found: pb::RangeResponse) -> Result<usize, DiscoveryError> {
        let key = self.size_key.clone();
        let Some(row) = found.kvs.first() else { return Err(DiscoveryError::NoSize { key }) };
        let size = std::str::from_utf8(&row.value).ok().and_then(|size| size.parse::<usize>().ok());
        size.filter(|size| *size > 0).ok_or(DiscoveryError::BadSize { key })
    }

    /// What to do, now that these have entered.
    pub(super) fn step(
        &self,
        size: usize,
        found: pb::RangeResponse,
    ) -> Result<Step, DiscoveryError> {
        let mut members = found.kvs;
        // What is no member's may stand there, too.
        members.retain(|row| row.value.contains(&b'='));
        members.sort_by_key(|row| row.create_revision);
        let own = members.iter().position(|row| row.key == self.key);
        if own.unwrap_or(members.len()) >= size {
            return Err(DiscoveryError::Full { token: self.token.clone(), size });
        }
        // It may have been given another name since.
        if own.is_none_or(|own| members[own].value != self.entry) {
            return Ok(Step::Enter);
        }
        if members.len() < size {
            return Ok(Step::Wait { found: members.len() });
        }
        let entry =
            |row: &proto::mvccpb::KeyValue| String::from_utf8_lossy(&row.value).into_owned();
        let entries: Vec<String> = members.iter().take(size).map(entry).collect();
        match shared_name(&entries) {
            Some(name) => Err(DiscoveryError::SameName(name.to_owned())),
            None => Ok(Step::Begin(entries.join(","))),
        }
    }
}

/// A name that two members have. Together they would be taken for one with several URLs.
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
    ) -> Result<Self, Interruption> {
        let channel = match tokio::time::timeout(registry.dial_timeout, endpoint.connect()).await {
            Ok(Ok(channel)) => channel,
            Ok(Err(error)) => return Err(Interruption::Passing(innermost(&error))),
            Err(_) => return Err(Interruption::silence("--discovery-dial-timeout")),
        };
        let request_timeout = registry.request_timeout;
        let mut service = Self { channel, request_timeout, auth_token: None };
        if let Some(credentials) = &registry.credentials {
            let (name, password) = (credentials.user.clone(), credentials.password.clone());
            let request = service.request(pb::AuthenticateRequest { name, password });
            let mut client = AuthClient::new(service.channel.clone());
            let answer = tokio::time::timeout(request_timeout, client.authenticate(request)).await;
            match answer.map_err(|_| Interruption::silence(REQUEST_TIMEOUT))? {
                Ok(answer) => service.auth_token = answer.into_inner().token.parse().ok(),
                // Then it does not matter who asks.
                Err(status) if status.message().ends_with("authentication is not enabled") => {}
                Err(status) => return Err(status.into()),
            }
        }
        Ok(service)
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let metadata = request.metadata_mut();
        // A member that is cut off from its own cluster would have us wait for nothing.
        metadata.insert("hasleader", MetadataValue::from_static("true"));
        if let Some(token) = &self.auth_token {
            metadata.insert("token", token.clone());
        }
        request
    }

    async fn answer<T>(
        &self,
        answer: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, Interruption> {
        let answer = tokio::time::timeout(self.request_timeout, answer).await;
        Ok(answer.map_err(|_| Interruption::silence(REQUEST_TIMEOUT))??.into_inner())
    }

    /// One key, or all from `key` to before `range_end`.
    async fn range(&self, key: &str, range_end: &str) -> Result<pb::RangeResponse, Interruption> {
        let (key, range_end) = (key.to_owned().into(), range_end.to_owned().into());
        let request = self.request(pb::RangeRequest { key, range_end, ..Default::default() });
        self.answer(KvClient::new(self.channel.clone()).range(request)).await
    }

    async fn put(&self, key: &str, value: &str) -> Result<(), Interruption> {
        let (key, value) = (key.to_owned().into(), value.to_owned().into());
        let request = self.request(pb::PutRequest { key, value, ..Default::default() });
        self.answer(KvClient::new(self.channel.clone()).put(request)).await.map(drop)
    }

    /// Returns when something has changed in a range, from a revision on.
    async fn wait_for_change(
        &self,
        key: &str,
        range_end: &str,
        start_revision: i64,
    ) -> Result<(), Interruption> {
        let (key, range_end) = (key.to_owned().into(), range_end.to_owned().into());
        let create =
            pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        // The watch ends with the stream of requests, so that one has no end.
        let requests = self.request(stream::iter([create]).chain(stream::pending()));
        let answers = WatchClient::new(self.channel.clone()).watch(requests).await?;
        let mut answers = answers.into_inner();
        while let Some(answer) = answers.message().await? {
            if answer.canceled {
                return Err(Interruption::Passing(answer.cancel_reason));
            }
            if !answer.events.is_empty() {
                return Ok(());
            }
        }
        Err(Interruption::Passing("the watch has ended".to_owned()))
    }
}
