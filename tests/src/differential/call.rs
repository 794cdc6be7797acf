//! The requests that are sent to both servers, and their normalised responses.

use proto::etcdserverpb as pb;
use proto::etcdserverpb::ResponseHeader;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::watch_request::RequestUnion;
use tonic::codegen::tokio_stream::{self, StreamExt};
use tonic::{Code, Status};

use super::auth::{AdminCall, AuthCall, AuthMessage};
use super::ties;
use crate::client::Client;

/// A request.
#[derive(Clone, PartialEq, Debug)]
pub enum Call {
    Range(pb::RangeRequest),
    RangeStream(pb::RangeRequest),
    Put(pb::PutRequest),
    DeleteRange(pb::DeleteRangeRequest),
    Txn(pb::TxnRequest),
    Compact(pb::CompactionRequest),
    HashKv(pb::HashKvRequest),
    LeaseGrant(pb::LeaseGrantRequest),
    LeaseRevoke(i64),
    LeaseKeepAlive(i64),
    LeaseTimeToLive(pb::LeaseTimeToLiveRequest),
    LeaseLeases,
    /// Creates a watch and reads its first response.
    Watch(pb::WatchCreateRequest),
    Auth(AuthCall),
    Admin(AdminCall),
    /// Sends a request as the named user, with that user's latest token, or unauthenticated if
    /// there is none.
    As(&'static str, Box<Call>),
}

/// One response message.
#[derive(Clone, PartialEq, Debug)]
pub enum Message {
    Range(pb::RangeResponse),
    Put(pb::PutResponse),
    DeleteRange(pb::DeleteRangeResponse),
    Txn(pb::TxnResponse),
    Compact(pb::CompactionResponse),
    HashKv(pb::HashKvResponse),
    LeaseGrant(pb::LeaseGrantResponse),
    LeaseRevoke(pb::LeaseRevokeResponse),
    LeaseKeepAlive(pb::LeaseKeepAliveResponse),
    LeaseTimeToLive(pb::LeaseTimeToLiveResponse),
    LeaseLeases(pb::LeaseLeasesResponse),
    Watch(pb::WatchResponse),
    Auth(AuthMessage),
    Served,
}

/// How far a lease's remaining TTL may be below its granted TTL and still compare as equal. The two
/// servers never handle a request at the same instant.
const LEASE_TOLERANCE_S: i64 = 200;

/// A response: its messages (several for a stream), then an optional error.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Reply {
    pub messages: Vec<Message>,
    pub error: Option<(Code, String)>,
}

impl Call {
    /// Sends the request and normalises the response. IDs and the term are reduced to present or
    /// absent, and rows that tie in a sort are ordered by key.
    pub async fn send(&self, client: &Client) -> Reply {
        let mut reply = self.send_raw(client).await;
        self.normalise(&mut reply);
        reply
    }

    /// Sends the request and returns the raw response.
    pub async fn send_raw(&self, client: &Client) -> Reply {
        let mut messages = Vec::new();
        let error = match self.inner().send_into(client, &mut messages).await {
            Ok(()) => None,
            Err(status) => Some((status.code(), status.message().to_owned())),
        };
        Reply { messages, error }
    }

    pub fn normalise(&self, reply: &mut Reply) {
        reply.messages.iter_mut().for_each(Message::anonymise);
        ties::normalise(self.inner(), &mut reply.messages);
    }

    /// The request without its `As` wrapper.
    pub fn inner(&self) -> &Self {
        match self {
            Self::As(_, call) => call.inner(),
            call => call,
        }
    }

    async fn send_into(&self, client: &Client, into: &mut Vec<Message>) -> Result<(), Status> {
        let mut kv = client.kv.clone();
        into.push(match self.clone() {
            Self::Range(request) => Message::Range(kv.range(request).await?.into_inner()),
            Self::Put(request) => Message::Put(kv.put(request).await?.into_inner()),
            Self::DeleteRange(request) => {
                Message::DeleteRange(kv.delete_range(request).await?.into_inner())
            }
            Self::Txn(request) => Message::Txn(kv.txn(request).await?.into_inner()),
            Self::Compact(request) => Message::Compact(kv.compact(request).await?.into_inner()),
            Self::HashKv(request) => {
                let response = client.maintenance.clone().hash_kv(request).await?;
                Message::HashKv(response.into_inner())
            }
            Self::LeaseGrant(request) => {
                Message::LeaseGrant(client.grant(request.id, request.ttl).await?)
            }
            Self::LeaseRevoke(id) => Message::LeaseRevoke(client.revoke(id).await?),
            Self::LeaseKeepAlive(id) => Message::LeaseKeepAlive(client.keep_alive(id).await?),
            Self::LeaseTimeToLive(request) => {
                let response = client.lease.clone().lease_time_to_live(request).await?;
                Message::LeaseTimeToLive(response.into_inner())
            }
            Self::LeaseLeases => {
                let response = client.lease.clone().lease_leases(pb::LeaseLeasesRequest {}).await?;
                Message::LeaseLeases(response.into_inner())
            }
            Self::Watch(request) => {
                let request = Some(RequestUnion::CreateRequest(request));
                let request = pb::WatchRequest { request_union: request };
                // Keep the request stream open: a server need not respond once the client closes
                // it.
                let requests = tokio_stream::iter([request]).chain(tokio_stream::pending());
                let mut responses = client.watch.clone().watch(requests).await?.into_inner();
                let first = responses.message().await?;
                Message::Watch(first.ok_or_else(|| Status::unknown("stream closed early"))?)
            }
            Self::Auth(call) => Message::Auth(call.send(client).await?),
            Self::Admin(admin) => {
                admin.send(client).await?;
                Message::Served
            }
            Self::As(..) => return Err(Status::internal("nested Call::As")),
            Self::RangeStream(request) => {
                let mut stream = kv.range_stream(request).await?.into_inner();
                while let Some(part) = stream.message().await? {
                    into.push(Message::Range(part.range_response.unwrap_or_default()));
                }
                return Ok(());
            }
        });
        Ok(())
    }
}

impl Reply {
    /// The revision in the response header, if any.
    pub fn revision(&self) -> Option<i64> {
        self.messages.iter().rev().find_map(Message::header).map(|header| header.revision)
    }

    /// The token in an Authenticate response.
    pub fn token(&self) -> Option<&str> {
        self.messages.iter().find_map(|message| match message {
            Message::Auth(AuthMessage::Authenticate(response)) => Some(response.token.as_str()),
            _ => None,
        })
    }
}

impl Message {
    fn header(&self) -> Option<&ResponseHeader> {
        match self {
            Self::Range(message) => message.header.as_ref(),
            Self::Put(message) => message.header.as_ref(),
            Self::DeleteRange(message) => message.header.as_ref(),
            Self::Txn(message) => message.header.as_ref(),
            Self::Compact(message) => message.header.as_ref(),
            Self::HashKv(message) => message.header.as_ref(),
            Self::LeaseGrant(message) => message.header.as_ref(),
            Self::LeaseRevoke(message) => message.header.as_ref(),
            Self::LeaseKeepAlive(message) => message.header.as_ref(),
            Self::LeaseTimeToLive(message) => message.header.as_ref(),
            Self::LeaseLeases(message) => message.header.as_ref(),
            Self::Watch(message) => message.header.as_ref(),
            Self::Auth(message) => message.header(),
            Self::Served => None,
        }
    }

    fn anonymise(&mut self) {
        match self {
            Self::Range(message) => anonymise(&mut message.header),
            Self::Put(message) => anonymise(&mut message.header),
            Self::DeleteRange(message) => anonymise(&mut message.header),
            Self::Txn(message) => anonymise_txn(message),
            Self::Compact(message) => anonymise(&mut message.header),
            Self::HashKv(message) => anonymise(&mut message.header),
            Self::LeaseGrant(message) => anonymise(&mut message.header),
            Self::LeaseRevoke(message) => anonymise(&mut message.header),
            Self::LeaseKeepAlive(message) => anonymise(&mut message.header),
            Self::LeaseTimeToLive(message) => {
                anonymise(&mut message.header);
                message.keys.sort();
                if (0..LEASE_TOLERANCE_S).contains(&(message.granted_ttl - message.ttl)) {
                    message.ttl = message.granted_ttl;
                }
            }
            Self::LeaseLeases(message) => {
                anonymise(&mut message.header);
                message.leases.sort_by_key(|lease| lease.id);
            }
            Self::Watch(message) => anonymise(&mut message.header),
            Self::Auth(message) => {
                anonymise(message.header_mut());
                message.normalise();
            }
            Self::Served => {}
        }
    }
}

/// Reduces the IDs and the term to 0 or 1. A header that lacks them still differs from one that has
/// them, including the headers of nested responses.
fn anonymise(header: &mut Option<ResponseHeader>) {
    if let Some(header) = header {
        header.cluster_id = u64::from(header.cluster_id != 0);
        header.member_id = u64::from(header.member_id != 0);
        header.raft_term = u64::from(header.raft_term != 0);
    }
}

fn anonymise_txn(txn: &mut pb::TxnResponse) {
    anonymise(&mut txn.header);
    for op in &mut txn.responses {
        match &mut op.response {
            Some(Response::ResponseRange(inner)) => anonymise(&mut inner.header),
            Some(Response::ResponsePut(inner)) => anonymise(&mut inner.header),
            Some(Response::ResponseDeleteRange(inner)) => anonymise(&mut inner.header),
            Some(Response::ResponseTxn(inner)) => anonymise_txn(inner),
            None => {}
        }
    }
}
