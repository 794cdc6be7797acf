//! A thin gRPC client for tests: one connection to one member, no retries.

mod concurrency;
mod instar;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::auth_client::AuthClient;
use proto::etcdserverpb::cluster_client::ClusterClient;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::grpc::health::v1::health_client::HealthClient;
use tokio::task::JoinSet;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// An interceptor that adds the auth token, if there is one, to every request. Clones share the
/// token.
#[derive(Clone, Debug, Default)]
pub struct Token(Arc<Mutex<Option<MetadataValue<Ascii>>>>);

impl Token {
    /// Panics if `token` is not a valid header value.
    pub fn new(token: &str) -> Self {
        let new = Self::default();
        new.replace(token);
        new
    }

    /// Changes the token of all clients that share it. Panics like `new`.
    pub fn replace(&self, token: &str) {
        let token = token.parse().expect("token is not a valid header value");
        *self.0.lock() = Some(token);
    }
}

impl Interceptor for Token {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &*self.0.lock() {
            request.metadata_mut().insert("token", token.clone());
        }
        Ok(request)
    }
}

pub type Service = InterceptedService<Channel, Token>;

/// How to reach a member: its URL, TLS configuration and auth token.
#[derive(Clone, Debug)]
pub struct Target {
    pub endpoint: Endpoint,
    pub token: Token,
}

impl Target {
    /// Creates a client with a connection of its own.
    pub fn connect(&self) -> Client {
        let channel = self.endpoint.clone().connect_timeout(CONNECT_TIMEOUT).connect_lazy();
        Client::from_channel(channel, self.token.clone())
    }
}

/// An unauthenticated plaintext connection to `host:port`. Panics if the address is invalid.
impl From<String> for Target {
    fn from(address: String) -> Self {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("a valid address");
        Self { endpoint, token: Token::default() }
    }
}

/// Creates one client for each member.
pub fn connect_all(members: &[impl Into<Target> + Clone]) -> Vec<Client> {
    members.iter().map(|member| member.clone().into().connect()).collect()
}

/// A connection to one member. Connects on the first request, and reconnects on the first request
/// after a failure. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Client {
    pub kv: KvClient<Service>,
    pub lease: LeaseClient<Service>,
    pub watch: WatchClient<Service>,
    pub auth: AuthClient<Service>,
    pub maintenance: MaintenanceClient<Service>,
    pub cluster: ClusterClient<Service>,
    pub health: HealthClient<Service>,
    channel: Channel,
    token: Token,
}

impl Client {
    /// Creates a client for the member at `address` (`host:port`). Panics if the address is
    /// invalid.
    pub fn new(address: &str) -> Self {
        Target::from(address.to_owned()).connect()
    }

    pub fn from_channel(channel: Channel, token: Token) -> Self {
        let service = InterceptedService::new(channel.clone(), token.clone());
        Self {
            kv: KvClient::new(service.clone())
                .max_decoding_message_size(usize::MAX)
                .max_encoding_message_size(usize::MAX),
            lease: LeaseClient::new(service.clone()),
            watch: WatchClient::new(service.clone()),
            auth: AuthClient::new(service.clone()),
            maintenance: MaintenanceClient::new(service.clone()),
            cluster: ClusterClient::new(service.clone()),
            health: HealthClient::new(service),
            channel,
            token,
        }
    }

    fn service(&self) -> Service {
        InterceptedService::new(self.channel.clone(), self.token.clone())
    }

    /// The same connection, authenticated with `token`. Panics if the token is not a valid header
    /// value.
    pub fn with_token(&self, token: &str) -> Self {
        Self::from_channel(self.channel.clone(), Token::new(token))
    }

    /// The same connection, unauthenticated.
    pub fn without_token(&self) -> Self {
        Self::from_channel(self.channel.clone(), Token::default())
    }

    /// Authenticates and returns the token.
    pub async fn authenticate(&self, user: &str, password: &str) -> Result<String, Status> {
        let (name, password) = (user.to_owned(), password.to_owned());
        let request = pb::AuthenticateRequest { name, password };
        Ok(self.auth.clone().authenticate(request).await?.into_inner().token)
    }

    /// The same connection, authenticated as `user`.
    pub async fn as_user(&self, user: &str, password: &str) -> Result<Self, Status> {
        Ok(self.with_token(&self.authenticate(user, password).await?))
    }

    /// Adds a user, and a role of the same name that the user has.
    pub async fn add_user(&self, name: &str, password: &str) -> Result<(), Status> {
        let (mut auth, name, password) =
            (self.auth.clone(), || name.to_owned(), password.to_owned());
        auth.user_add(pb::AuthUserAddRequest { name: name(), password, ..Default::default() })
            .await?;
        auth.role_add(pb::AuthRoleAddRequest { name: name() }).await?;
        auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: name(), role: name() })
            .await
            .map(drop)
    }

    /// Puts a key.
    pub async fn put(&self, key: &str, value: &str) -> Result<pb::PutResponse, Status> {
        let (key, value) = (key.to_owned().into(), value.to_owned().into());
        let request = pb::PutRequest { key, value, ..Default::default() };
        Ok(self.kv.clone().put(request).await?.into_inner())
    }

    /// Sends a Range request.
    pub async fn range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        Ok(self.kv.clone().range(request).await?.into_inner())
    }

    /// Reads one key, linearizably.
    pub async fn get(&self, key: &str) -> Result<pb::RangeResponse, Status> {
        self.range(pb::RangeRequest { key: key.to_owned().into(), ..Default::default() }).await
    }

    /// Reads one key from this member's local state.
    pub async fn get_serializable(&self, key: &str) -> Result<pb::RangeResponse, Status> {
        let key = key.to_owned().into();
        self.range(pb::RangeRequest { key, serializable: true, ..Default::default() }).await
    }

    /// Puts `hundreds` times 100 keys, whose names end in five digits.
    pub async fn fill(
        &self,
        prefix: &str,
        hundreds: usize,
        value_bytes: usize,
    ) -> Result<(), Status> {
        let value = "v".repeat(value_bytes);
        for hundred in 0..hundreds {
            let put = |key| put_op(&format!("{prefix}{hundred:03}{key:02}"), &value);
            self.txn_of((0..100).map(put).collect()).await?;
        }
        Ok(())
    }

    /// Has `writers` concurrent clients each put a key of its own under `prefix`, `times` times.
    pub async fn put_concurrently(
        &self,
        prefix: &str,
        writers: usize,
        times: usize,
    ) -> Result<(), Status> {
        let write = |writer| {
            let (client, key) = (self.clone(), format!("{prefix}{writer}"));
            async move {
                for number in 0..times {
                    client.put(&key, &number.to_string()).await?;
                }
                Ok(())
            }
        };
        (0..writers).map(write).collect::<JoinSet<_>>().join_all().await.into_iter().collect()
    }

    /// Deletes the keys from `key` up to `end`, or only `key` if `end` is empty.
    pub async fn delete(&self, key: &str, end: &str) -> Result<pb::DeleteRangeResponse, Status> {
        let (key, range_end) = (key.to_owned().into(), end.to_owned().into());
        self.delete_range(pb::RangeRequest { key, range_end, ..Default::default() }).await
    }

    /// Deletes the keys of a range, such as `prefix` returns.
    pub async fn delete_range(
        &self,
        range: pb::RangeRequest,
    ) -> Result<pb::DeleteRangeResponse, Status> {
        let pb::RangeRequest { key, range_end, .. } = range;
        let request = pb::DeleteRangeRequest { key, range_end, prev_kv: false };
        Ok(self.kv.clone().delete_range(request).await?.into_inner())
    }

    /// Compacts, and waits until the old revisions are removed.
    pub async fn compact(&self, revision: i64) -> Result<(), Status> {
        self.kv.clone().compact(pb::CompactionRequest { revision, physical: true }).await.map(drop)
    }

    /// Puts a key that is attached to a lease.
    pub async fn put_leased(&self, key: &str, lease: i64) -> Result<pb::PutResponse, Status> {
        let key = key.to_owned().into();
        let request = pb::PutRequest { key, lease, ..Default::default() };
        Ok(self.kv.clone().put(request).await?.into_inner())
    }

    /// Grants a lease. The server chooses the ID if `id` is 0.
    pub async fn grant(&self, id: i64, ttl: i64) -> Result<pb::LeaseGrantResponse, Status> {
        let request = pb::LeaseGrantRequest { ttl, id };
        Ok(self.lease.clone().lease_grant(request).await?.into_inner())
    }

    pub async fn revoke(&self, id: i64) -> Result<pb::LeaseRevokeResponse, Status> {
        let request = pb::LeaseRevokeRequest { id };
        Ok(self.lease.clone().lease_revoke(request).await?.into_inner())
    }

    /// Renews a lease once, on a new stream.
    pub async fn keep_alive(&self, id: i64) -> Result<pb::LeaseKeepAliveResponse, Status> {
        let requests = tonic::codegen::tokio_stream::iter([pb::LeaseKeepAliveRequest { id }]);
        let mut responses = self.lease.clone().lease_keep_alive(requests).await?.into_inner();
        responses
            .message()
            .await?
            .ok_or_else(|| Status::unknown("stream closed before the first response"))
    }

    /// Returns a lease's remaining TTL and attached keys.
    pub async fn time_to_live(&self, id: i64) -> Result<pb::LeaseTimeToLiveResponse, Status> {
        let request = pb::LeaseTimeToLiveRequest { id, keys: true };
        Ok(self.lease.clone().lease_time_to_live(request).await?.into_inner())
    }

    /// Returns the sorted IDs of all leases that this member knows.
    pub async fn leases(&self) -> Result<Vec<i64>, Status> {
        let response = self.lease.clone().lease_leases(pb::LeaseLeasesRequest {}).await?;
        let mut ids: Vec<i64> = response.into_inner().leases.iter().map(|it| it.id).collect();
        ids.sort_unstable();
        Ok(ids)
    }

    /// Runs a transaction.
    pub async fn txn(&self, request: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
        Ok(self.kv.clone().txn(request).await?.into_inner())
    }

    /// Runs a transaction without conditions.
    pub async fn txn_of(&self, success: Vec<pb::RequestOp>) -> Result<pb::TxnResponse, Status> {
        self.txn(pb::TxnRequest { success, ..Default::default() }).await
    }

    /// The active alarms.
    pub async fn alarms(&self) -> Result<Vec<pb::AlarmMember>, Status> {
        Ok(self.maintenance.clone().alarm(pb::AlarmRequest::default()).await?.into_inner().alarms)
    }

    /// This member's status.
    pub async fn status(&self) -> Result<pb::StatusResponse, Status> {
        Ok(self.maintenance.clone().status(pb::StatusRequest {}).await?.into_inner())
    }

    /// Lists the members with a linearizable read.
    pub async fn members(&self) -> Result<Vec<pb::Member>, Status> {
        let request = pb::MemberListRequest { linearizable: true };
        Ok(self.cluster.clone().member_list(request).await?.into_inner().members)
    }

    /// Adds a member with this peer URL.
    pub async fn member_add(
        &self,
        peer_url: &str,
        is_learner: bool,
    ) -> Result<pb::MemberAddResponse, Status> {
        let request = pb::MemberAddRequest { peer_ur_ls: vec![peer_url.to_owned()], is_learner };
        Ok(self.cluster.clone().member_add(request).await?.into_inner())
    }

    /// Removes a member.
    pub async fn member_remove(&self, id: u64) -> Result<Vec<pb::Member>, Status> {
        let request = pb::MemberRemoveRequest { id };
        Ok(self.cluster.clone().member_remove(request).await?.into_inner().members)
    }

    /// Promotes a learner to a voter.
    pub async fn member_promote(&self, id: u64) -> Result<Vec<pb::Member>, Status> {
        let request = pb::MemberPromoteRequest { id };
        Ok(self.cluster.clone().member_promote(request).await?.into_inner().members)
    }

    /// Replaces a member's peer URLs.
    pub async fn member_update(
        &self,
        id: u64,
        urls: Vec<String>,
    ) -> Result<Vec<pb::Member>, Status> {
        let request = pb::MemberUpdateRequest { id, peer_ur_ls: urls };
        Ok(self.cluster.clone().member_update(request).await?.into_inner().members)
    }

    /// Transfers leadership. This member must be the leader.
    pub async fn move_leader(&self, target_id: u64) -> Result<(), Status> {
        let request = pb::MoveLeaderRequest { target_id };
        self.maintenance.clone().move_leader(request).await.map(|_| ())
    }

    /// The hash of this member's keys at a revision (0: its latest).
    pub async fn hash_kv(&self, revision: i64) -> Result<pb::HashKvResponse, Status> {
        let request = pb::HashKvRequest { revision };
        Ok(self.maintenance.clone().hash_kv(request).await?.into_inner())
    }
}

/// A transaction's operation that puts a key.
pub fn put_op(key: &str, value: &str) -> pb::RequestOp {
    let (key, value) = (key.to_owned().into(), value.to_owned().into());
    let put = pb::PutRequest { key, value, ..Default::default() };
    pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
}

/// A range over every key that starts with `prefix`.
pub fn prefix(prefix: &str) -> pb::RangeRequest {
    let range_end = proto::prefix_end(prefix.as_bytes());
    pb::RangeRequest { key: prefix.to_owned().into(), range_end, ..Default::default() }
}

/// A range over all keys.
pub fn everything() -> pb::RangeRequest {
    let zero = bytes::Bytes::from_static(b"\0");
    pb::RangeRequest { key: zero.clone(), range_end: zero, ..Default::default() }
}

/// Applies a client-side deadline to a request. A timeout becomes `DeadlineExceeded`.
pub async fn within<T>(
    time: Duration,
    response: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    match tokio::time::timeout(time, response).await {
        Ok(response) => response,
        Err(_) => Err(Status::new(Code::DeadlineExceeded, "client-side deadline exceeded")),
    }
}
