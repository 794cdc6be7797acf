//! Opens each kind of call that goes on after its permission check.

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use instar_net::discovery::Tls;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::v3electionpb::LeaderRequest;
use serde_json::json;
use tests::client::{Client, prefix};
use tests::wait::until;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tonic::Streaming;

use crate::live_queries::script;

/// The key, the election and the prefix of locks that the streams use.
pub const KEY: &str = "/p/key";
pub const ELECTION: &str = "/election";
/// More data than a client's window and the server's buffers hold.
pub const BULK: &str = "/bulk/";
pub const SECRET: &str = "later-secret";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Watch,
    GatewayWatch,
    WebSocketWatch,
    LiveQuery,
    RangeStream,
    KeepAlive,
    WaitingLock,
    Observer,
    Backup,
}

pub const KINDS: [Kind; 9] = [
    Kind::Watch,
    Kind::GatewayWatch,
    Kind::WebSocketWatch,
    Kind::LiveQuery,
    Kind::RangeStream,
    Kind::KeepAlive,
    Kind::WaitingLock,
    Kind::Observer,
    Kind::Backup,
];

/// Reads on, and returns true if the call gets what it waits for, or false if it is ended before that.
pub type Opened = BoxFuture<'static, bool>;

/// One client of one member.
pub struct Holder {
    /// On a connection of its own, with the token.
    pub client: Client,
    pub address: String,
    pub token: Option<String>,
    pub tls: Option<Tls>,
    /// A lock that another client holds.
    pub lock: String,
}

pub async fn open(kind: Kind, holder: Holder) -> Result<Opened> {
    let mut client = holder.client.clone();
    Ok(match kind {
        Kind::Watch => watch(&client, KEY.to_owned()).await?,
        Kind::LiveQuery => watch(&client, script(&json!([{"op": "get", "key": KEY}]))).await?,
        Kind::GatewayWatch | Kind::WebSocketWatch => {
            let stream = TcpStream::connect(&holder.address).await?;
            match &holder.tls {
                Some(tls) => {
                    http_watch(kind, &holder, tls.secure_http1("localhost", stream).await?).await?
                }
                None => http_watch(kind, &holder, stream).await?,
            }
        }
        Kind::RangeStream => {
            to_its_end(client.kv.range_stream(prefix(BULK)).await?.into_inner()).await?
        }
        Kind::Backup => {
            to_its_end(client.maintenance.snapshot(pb::SnapshotRequest {}).await?.into_inner())
                .await?
        }
        Kind::KeepAlive => keep_alive(client).await?,
        Kind::WaitingLock => {
            let (lease, name) = (client.grant(0, 600).await?.id, holder.lock.clone());
            let waiter = tokio::spawn(async move { client.lock(&name, lease).await.is_ok() });
            let key = format!("{}/{lease:x}", holder.lock);
            let is_queued = async || Ok(!holder.client.get(&key).await?.kvs.is_empty());
            until("the waiter has its key", is_queued).await?;
            waiter.map(|acquired| acquired.unwrap()).boxed()
        }
        Kind::Observer => {
            let observed =
                client.election().observe(LeaderRequest { name: ELECTION.into() }).await?;
            let mut leaders = observed.into_inner();
            leaders.message().await?.context("no leader")?;
            until_secret(leaders, |_| false)
        }
    })
}

fn has_secret(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    text.contains(SECRET) || text.contains(&BASE64_STANDARD.encode(SECRET))
}

fn until_secret<M: Message + 'static>(mut stream: Streaming<M>, is_last: fn(&M) -> bool) -> Opened {
    Box::pin(async move {
        while let Ok(Some(message)) = stream.message().await {
            if has_secret(&message.encode_to_vec()) || is_last(&message) {
                return has_secret(&message.encode_to_vec());
            }
        }
        false
    })
}

async fn to_its_end<M: Send + 'static>(mut stream: Streaming<M>) -> Result<Opened> {
    stream.message().await?.context("no first message")?;
    Ok(Box::pin(async move {
        loop {
            match stream.message().await {
                Ok(Some(_)) => {}
                end => return end.is_ok(),
            }
        }
    }))
}

pub fn create(key: String) -> pb::WatchRequest {
    let create = pb::WatchCreateRequest { key: key.into(), ..Default::default() };
    pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

async fn watch(client: &Client, key: String) -> Result<Opened> {
    let requests = futures_util::stream::iter([create(key)]);
    let mut responses = client.watch.clone().watch(requests).await?.into_inner();
    let created = responses.message().await?.context("no response")?;
    ensure!(created.created && !created.canceled, "{created:?}");
    Ok(until_secret(responses, |response| response.canceled))
}

async fn keep_alive(mut client: Client) -> Result<Opened> {
    let id = client.grant(0, 600).await?.id;
    client.put_leased(&format!("/leased/{id}"), id).await?;
    let (requests, mut queued) = mpsc::unbounded_channel();
    requests.send(pb::LeaseKeepAliveRequest { id })?;
    let queued = futures_util::stream::poll_fn(move |cx| queued.poll_recv(cx));
    let mut renewals = client.lease.lease_keep_alive(queued).await?.into_inner();
    renewals.message().await?.context("no renewal")?;
    Ok(Box::pin(async move {
        requests.send(pb::LeaseKeepAliveRequest { id }).is_ok()
            && matches!(renewals.message().await, Ok(Some(renewed)) if renewed.ttl > 0)
    }))
}

async fn http_watch(
    kind: Kind,
    holder: &Holder,
    mut stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<Opened> {
    let body = json!({"create_request": {"key": BASE64_STANDARD.encode(KEY)}}).to_string();
    let token =
        holder.token.as_ref().map(|it| format!("Authorization: {it}\r\n")).unwrap_or_default();
    let head = format!("/v3/watch HTTP/1.1\r\nHost: {}\r\n{token}", holder.address);
    let mut seen = Vec::new();
    let has = |seen: &[u8], text: &str| String::from_utf8_lossy(seen).contains(text);
    if kind == Kind::GatewayWatch {
        let request =
            format!("POST {head}Connection: close\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        stream.write_all(request.as_bytes()).await?;
    } else {
        let upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                       Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==";
        stream.write_all(format!("GET {head}{upgrade}\r\n\r\n").as_bytes()).await?;
        while !has(&seen, "\r\n\r\n") {
            ensure!(stream.read_buf(&mut seen).await? > 0, "no handshake");
        }
        // One text frame, with a mask of zeros.
        let frame = [&[0x81, 0x80 | body.len() as u8, 0, 0, 0, 0], body.as_bytes()].concat();
        stream.write_all(&frame).await?;
    }
    stream.flush().await?;
    while !has(&seen, r#""created":true"#) {
        ensure!(stream.read_buf(&mut seen).await? > 0, "{}", String::from_utf8_lossy(&seen));
    }
    Ok(Box::pin(async move {
        while !has_secret(&seen) && !has(&seen, r#""canceled":true"#) && !has(&seen, r#""error""#) {
            if !stream.read_buf(&mut seen).await.is_ok_and(|bytes| bytes > 0) {
                break;
            }
        }
        has_secret(&seen)
    }))
}
