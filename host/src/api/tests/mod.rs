//! Tests of the whole API over real sockets, against a fake backend.

mod auth;
mod bad_clients;
mod bench;
mod connections;
mod direct_send;
mod gateway;
mod grpc;
mod http1;
mod reflection;
mod streaming;
mod tonic_clients;
mod windows;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use http::{HeaderMap, Method, Request, StatusCode};
use instar_config::{
    AuthConfig, AuthToken, ConsoleConfig, ConsoleMode, GrpcConfig, HttpConfig, Url,
};
use prost::Message;
use proto::instar::kv;
use proto::instar::v1::Machines;
use proto::{Alarm, etcdserverpb as pb};
use tokio::net::TcpStream;
use tokio::sync::{Notify, watch};

use self::auth::FakeUsers;
use super::backend::MachineRequest;
use super::{
    Backend, Listeners, MemberInfo, NodeStatus, RaftStatus, ReadResponse, RequestError, Server,
    Settings, SnapshotFile, WriteResponse, serve,
};
use crate::apply::{EventFeed, TokenKey, WatchEvent};
use crate::metrics::Calls;
use crate::raft::{ChangeRejected, MembershipChange};
use crate::runtime::{Admission, Rejection, Route};
use crate::watch::Hub;

pub(super) const SETTINGS: Settings = Settings {
    cluster_id: 0xc1,
    member_id: 0xa1,
    max_request_bytes: 1_572_864,
    quota_backend_bytes: 0,
    election_timeout: Duration::from_millis(20),
    http: HttpConfig {
        listen_http_urls: Vec::new(),
        listen_metrics_urls: Vec::new(),
        gateway: true,
        cors: Vec::new(),
        host_whitelist: Vec::new(),
        console: ConsoleConfig {
            mode: ConsoleMode::Auto,
            read_only: false,
            host_names: Vec::new(),
        },
    },
    grpc: GrpcConfig {
        max_concurrent_streams: u32::MAX,
        keepalive_min_time: Duration::from_secs(5),
        keepalive_interval: Duration::from_secs(7_200),
        keepalive_timeout: Duration::from_secs(20),
        extensive_metrics: true,
        warning_duration: Duration::from_millis(300),
        watch_progress_notify_interval: Duration::from_secs(600),
        tracing: None,
    },
    auth: AuthConfig {
        token: AuthToken::Simple,
        token_ttl: Duration::from_secs(300),
        bcrypt_cost: 4,
    },
    minimum_lease_ttl_s: 2,
    machine_upgrades: true,
    build: crate::api::Build { commit: "unknown", console_files: Vec::new() },
};

/// `query` and `propose` block on this key until `release` is notified.
pub(super) const KEY_THAT_WAITS: &str = "wait";
/// A range of this key returns a value of `limit` bytes.
pub(super) const KEY_THAT_IS_LARGE: &str = "large";

/// A backend with canned responses.
#[derive(Debug, Default)]
pub(super) struct Fake {
    pub(super) has_no_leader: AtomicBool,
    /// The number of `raft_status` calls while there was no leader.
    pub(super) leaderless_checks: AtomicU64,
    pub(super) is_learner: AtomicBool,
    pub(super) is_out_of_service: watch::Sender<bool>,
    pub(super) alarm: std::sync::Mutex<Option<Alarm>>,
    pub(super) revision: AtomicU64,
    pub(super) db_size_bytes: AtomicU64,
    /// The number of alarms raised.
    pub(super) raised: AtomicU64,
    /// Calls that have blocked, and those that were dropped while blocked.
    pub(super) waiting: AtomicU64,
    pub(super) dropped: AtomicU64,
    /// The number of responses for `KEY_THAT_IS_LARGE`.
    pub(super) large_responses: AtomicU64,
    pub(super) release: Notify,
    pub(super) watches: FakeHub,
    pub(super) users: FakeUsers,
}

/// The watch hub of a store without events.
#[derive(Debug)]
pub(super) struct FakeHub(Hub);

impl Default for FakeHub {
    fn default() -> FakeHub {
        FakeHub(Hub::new(Arc::new(EventFeed::new(5, 1)), 0, Arc::default()))
    }
}

/// Counts a call that is dropped while it is blocked.
struct DropCounter<'a>(&'a Fake);

impl Drop for DropCounter<'_> {
    fn drop(&mut self) {
        self.0.dropped.fetch_add(1, Ordering::SeqCst);
    }
}

impl Fake {
    async fn wait(&self) {
        self.waiting.fetch_add(1, Ordering::SeqCst);
        let waits = DropCounter(self);
        self.release.notified().await;
        std::mem::forget(waits);
    }

    fn check_leader(&self) -> Result<(), RequestError> {
        match self.has_no_leader.load(Ordering::SeqCst) {
            true => Err(RequestError::NoLeader),
            false => Ok(()),
        }
    }

    async fn range(&self, range: pb::RangeRequest) -> ReadResponse {
        let revision = self.revision.load(Ordering::SeqCst);
        if range.key == KEY_THAT_WAITS {
            self.wait().await;
        }
        let value = if range.key == KEY_THAT_IS_LARGE {
            self.large_responses.fetch_add(1, Ordering::SeqCst);
            Bytes::from(vec![b'v'; range.limit as usize])
        } else {
            Bytes::from_static(b"value")
        };
        let kv = proto::mvccpb::KeyValue { key: range.key, value, ..Default::default() };
        let response = pb::RangeResponse { kvs: vec![kv], count: 1, ..Default::default() };
        ReadResponse { revision, body: response.encode_to_vec().into(), next: None }
    }

    /// Three messages with one key each.
    async fn range_stream(&self, step: kv::RangeStreamStep) -> ReadResponse {
        let mut response = self.range(step.range.clone().unwrap_or_default()).await;
        response.revision = 7;
        if step.sent_count < 2 {
            let next = kv::RangeStreamStep { sent_count: step.sent_count + 1, ..step };
            let kind = kv::request::Kind::RangeStreamStep(next);
            response.next = Some(kv::Request { kind: Some(kind) }.encode_to_vec().into());
        }
        response
    }
}

fn parse(request: &[u8]) -> Result<kv::request::Kind, RequestError> {
    let rejection =
        |code, message: &str| RequestError::Rejected(Rejection { code, message: message.into() });
    let malformed = || rejection(13, "grpc: error unmarshalling request: malformed");
    let kind = kv::Request::decode(request).map_err(|_| malformed())?.kind.ok_or_else(malformed)?;
    if let kv::request::Kind::Etcd(etcd) = &kind {
        let range = etcd.range.as_ref().map(|range| &range.key);
        let put = etcd.put.as_ref().map(|put| &put.key);
        if range.or(put).is_some_and(|key| key.is_empty()) {
            return Err(rejection(3, "etcdserver: key is not provided"));
        }
    }
    Ok(kind)
}

impl Backend for Fake {
    fn admit(&self, request: &[u8]) -> Result<Admission, RequestError> {
        let kind = parse(request)?;
        let route = match &kind {
            kv::request::Kind::Etcd(etcd) => match &etcd.range {
                Some(range) if range.serializable => Route::LocalRead,
                Some(_) => Route::Read,
                None if etcd.alarm.is_some_and(|alarm| alarm.action == 0) => Route::Read,
                None => Route::Write,
            },
            kv::request::Kind::RangeStreamStep(_) => Route::Read,
            _ => Route::LocalRead,
        };
        let heavy = match &kind {
            kv::request::Kind::Etcd(etcd) => {
                etcd.range.as_ref().is_some_and(|range| !range.range_end.is_empty())
            }
            kind => matches!(kind, kv::request::Kind::RangeStreamStep(_)),
        };
        Ok(Admission { route, heavy })
    }

    async fn propose(&self, request: Bytes) -> Result<WriteResponse, RequestError> {
        self.check_leader()?;
        self.users.note(&request);
        if let kv::request::Kind::Etcd(etcd) = parse(&request)?
            && etcd.put.is_some_and(|put| put.key == KEY_THAT_WAITS)
        {
            self.wait().await;
        }
        if let kv::request::Kind::Etcd(etcd) = parse(&request)?
            && etcd.alarm.is_some()
        {
            self.raised.fetch_add(1, Ordering::SeqCst);
        }
        let revision = self.revision.fetch_add(1, Ordering::SeqCst) + 1;
        Ok(WriteResponse { revision, body: Bytes::new() })
    }

    async fn query(&self, request: Bytes, _heavy: bool) -> Result<ReadResponse, RequestError> {
        self.users.note(&request);
        match parse(&request)? {
            kv::request::Kind::Etcd(etcd) if etcd.alarm.is_some() => {
                Ok(ReadResponse { revision: 9, body: Bytes::new(), next: None })
            }
            kv::request::Kind::Etcd(etcd) => Ok(self.range(etcd.range.unwrap_or_default()).await),
            kv::request::Kind::RangeStreamStep(step) => Ok(self.range_stream(step).await),
            kv::request::Kind::HashKv(request) => {
                let response = pb::HashKvResponse {
                    hash: 5,
                    hash_revision: request.revision,
                    ..Default::default()
                };
                Ok(ReadResponse { revision: 9, body: response.encode_to_vec().into(), next: None })
            }
            _ => {
                let response = pb::HashResponse { hash: 6, ..Default::default() };
                Ok(ReadResponse { revision: 9, body: response.encode_to_vec().into(), next: None })
            }
        }
    }

    async fn read_index(&self) -> Result<(), RequestError> {
        self.check_leader()?;
        // Simulates one ReadIndex round for all pending reads.
        tokio::task::yield_now().await;
        Ok(())
    }

    /// Leases with even IDs exist, and their TTL equals their ID.
    async fn renew_lease(&self, id: i64) -> Result<Option<i64>, RequestError> {
        self.check_leader()?;
        Ok((id % 2 == 0).then_some(id))
    }

    async fn lease_remaining(&self, id: i64) -> Result<Option<i64>, RequestError> {
        self.renew_lease(id).await
    }

    async fn compacted(&self, _revision: i64) -> Result<(), RequestError> {
        self.wait().await;
        Ok(())
    }

    fn is_authentication_on(&self) -> Result<bool, RequestError> {
        Ok(self.users.are_on())
    }

    fn query_local(&self, request: &[u8]) -> Result<Bytes, RequestError> {
        self.users.query_local(request)
    }

    fn token_key(&self) -> Result<Option<TokenKey>, RequestError> {
        Ok(self.users.token_key())
    }

    async fn make_token_key(&self) -> Result<(), RequestError> {
        self.users.make_token_key();
        Ok(())
    }

    fn db_size_in_use_bytes(&self) -> u64 {
        self.db_size_bytes.load(Ordering::SeqCst)
    }

    async fn defragment(&self) -> Result<(), RequestError> {
        self.db_size_bytes.store(4096, Ordering::SeqCst);
        Ok(())
    }

    async fn snapshot(&self) -> Result<SnapshotFile, RequestError> {
        let mut file = tempfile::tempfile().unwrap();
        let size_bytes = 1_300_000;
        std::io::Write::write_all(&mut file, &vec![b's'; size_bytes]).unwrap();
        std::io::Seek::rewind(&mut file).unwrap();
        Ok(SnapshotFile { file, size_bytes: size_bytes as u64 })
    }

    fn raft_status(&self) -> RaftStatus {
        let has_leader = !self.has_no_leader.load(Ordering::SeqCst);
        if !has_leader {
            self.leaderless_checks.fetch_add(1, Ordering::SeqCst);
        }
        RaftStatus {
            raft_term: 2,
            leader: if has_leader { 0xa1 } else { 0 },
            is_learner: self.is_learner.load(Ordering::SeqCst),
        }
    }

    async fn in_service(&self) {
        let mut is_out = self.is_out_of_service.subscribe();
        drop(is_out.wait_for(|is_out| !is_out).await);
    }

    async fn out_of_service(&self) -> RequestError {
        let mut is_out = self.is_out_of_service.subscribe();
        drop(is_out.wait_for(|is_out| *is_out).await);
        RequestError::Unavailable("out of service".to_owned())
    }

    fn status(&self) -> NodeStatus {
        NodeStatus {
            raft_status: self.raft_status(),
            revision: self.revision.load(Ordering::SeqCst),
            raft_index: 11,
            raft_applied_index: 10,
            db_size_bytes: 4096,
            db_size_in_use_bytes: 2048,
            state_file_bytes: 0,
            alarms: self.alarm.lock().unwrap().iter().copied().collect(),
            errors: Vec::new(),
        }
    }

    fn watches(&self) -> &Hub {
        &self.watches.0
    }

    fn previous(&self, _event: &WatchEvent) -> Option<Bytes> {
        None
    }

    fn members(&self) -> Vec<MemberInfo> {
        vec![MemberInfo {
            id: 0xa1,
            name: "a".into(),
            peer_urls: vec!["http://localhost:2380".into()],
            client_urls: vec!["http://localhost:2379".into()],
            is_learner: false,
        }]
    }

    async fn change_membership(
        &self,
        change: MembershipChange,
    ) -> Result<Vec<MemberInfo>, RequestError> {
        match change {
            MembershipChange::Add { .. } => Ok(self.members()),
            _ => Err(ChangeRejected::MemberNotFound.into()),
        }
    }

    async fn machine(&self, _: MachineRequest) -> Result<Machines, RequestError> {
        Ok(Machines::default())
    }

    async fn move_leader(&self, to: u64) -> Result<(), RequestError> {
        if to == 0xa1 { Ok(()) } else { Err(RequestError::BadLeaderTransferee) }
    }
}

/// A server with two threads that share one backend.
pub(super) struct Running {
    pub(super) server: Server,
    pub(super) fake: Arc<Fake>,
    pub(super) address: SocketAddr,
}

pub(super) fn start() -> Running {
    start_with(SETTINGS)
}

pub(super) fn start_with(settings: Settings) -> Running {
    let running = start_closed(settings);
    running.server.open();
    running
}

/// Starts a server that does not accept calls yet.
pub(super) fn start_closed(settings: Settings) -> Running {
    let url = Url::parse("http://127.0.0.1:0").unwrap();
    let listeners = Listeners::bind(&[url], "listen-client-urls").unwrap();
    let fake = Arc::new(Fake::default());
    let server = serve(listeners, vec![fake.clone(), fake.clone()], settings).unwrap();
    let address = server.addresses()[0];
    Running { server, fake, address }
}

/// Polls a condition for up to ten seconds.
pub(super) async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(10);
    while !condition() {
        assert!(tokio::time::Instant::now() < deadline, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// The complete response to a call.
#[derive(Debug)]
pub(super) struct Reply {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
    /// The headers, if the response was trailers-only.
    pub(super) trailers: HeaderMap,
}

impl Reply {
    pub(super) fn grpc(&self) -> (u32, &str) {
        let text = |name| self.trailers.get(name).map_or("", |value| value.to_str().unwrap());
        (text("grpc-status").parse().unwrap(), text("grpc-message"))
    }

    /// The message of a successful unary call.
    pub(super) fn message<M: Message + Default>(&self) -> M {
        assert_eq!(self.grpc(), (0, ""), "{self:?}");
        let mut messages = unframe::<M>(&self.body);
        assert_eq!(messages.len(), 1);
        messages.remove(0)
    }
}

pub(super) fn unframe<M: Message + Default>(mut body: &[u8]) -> Vec<M> {
    let mut messages = Vec::new();
    while !body.is_empty() {
        assert_eq!(body[0], 0);
        let length = u32::from_be_bytes(body[1..5].try_into().unwrap()) as usize;
        messages.push(M::decode(&body[5..5 + length]).unwrap());
        body = &body[5 + length..];
    }
    messages
}

pub(super) fn frame(message: &impl Message) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u8(0);
    out.put_u32(message.encoded_len() as u32);
    message.encode(&mut out).unwrap();
    out.freeze()
}

pub(super) type Sender = h2::client::SendRequest<Bytes>;

/// Opens a raw HTTP/2 connection.
pub(super) async fn connect(address: SocketAddr) -> Sender {
    let stream = TcpStream::connect(address).await.unwrap();
    let (sender, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(async move {
        let _ = connection.await;
    });
    sender
}

pub(super) fn grpc_request(path: &str) -> Request<()> {
    Request::builder()
        .method(Method::POST)
        .uri(format!("http://server{path}"))
        .header("content-type", "application/grpc")
        .body(())
        .unwrap()
}

/// Sends a request with these body chunks and collects the response.
pub(super) async fn exchange(
    sender: &Sender,
    request: Request<()>,
    body: &[Bytes],
) -> Result<Reply, h2::Error> {
    let mut sender = sender.clone().ready().await?;
    let (response, mut stream) = sender.send_request(request, body.is_empty())?;
    for (number, part) in body.iter().enumerate() {
        stream.reserve_capacity(part.len());
        let is_last = number + 1 == body.len();
        // The server may respond before it has read the whole request.
        if stream.send_data(part.clone(), is_last).is_err() {
            break;
        }
    }
    collect(response.await?).await
}

pub(super) async fn collect(
    response: ::http::Response<h2::RecvStream>,
) -> Result<Reply, h2::Error> {
    let (head, mut body) = response.into_parts();
    let mut bytes = BytesMut::new();
    while let Some(chunk) = body.data().await {
        let chunk = chunk?;
        body.flow_control().release_capacity(chunk.len())?;
        bytes.extend_from_slice(&chunk);
    }
    let trailers = body.trailers().await?.unwrap_or_else(|| head.headers.clone());
    Ok(Reply { status: head.status, headers: head.headers, body: bytes.freeze(), trailers })
}

/// Makes one unary call on a new connection.
pub(super) async fn call(address: SocketAddr, path: &str, message: &impl Message) -> Reply {
    call_with(address, path, message, &[]).await
}

pub(super) async fn call_with(
    address: SocketAddr,
    path: &str,
    message: &impl Message,
    headers: &[(&'static str, &str)],
) -> Reply {
    let mut request = grpc_request(path);
    for (name, value) in headers {
        request.headers_mut().insert(*name, value.parse().unwrap());
    }
    exchange(&connect(address).await, request, &[frame(message)]).await.unwrap()
}

pub(super) fn put(key: &str, value_bytes: usize) -> pb::PutRequest {
    let value = vec![b'v'; value_bytes].into();
    pb::PutRequest { key: Bytes::copy_from_slice(key.as_bytes()), value, ..Default::default() }
}

pub(super) fn range(key: &str) -> pb::RangeRequest {
    pb::RangeRequest { key: Bytes::copy_from_slice(key.as_bytes()), ..Default::default() }
}
