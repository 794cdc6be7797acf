//! A watch on its own stream, which resumes after a lost connection without missing events.
//!
//! Every response advances the resume revision: to its last event, or to its header revision if it has no events.
//! This also covers a watch that has not yet received any event. A fragment of a response does not advance it:
//! after a reconnect the server repeats the fragment's events, and they are skipped here.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status, Streaming};

use crate::cause::Cause;
use crate::client::{self, Client, Retry};
use crate::failure::Failure;

/// The capacity of the request channel. A watch sends few requests.
const REQUESTS_MAX: usize = 16;

/// The sender for the watch's current stream. It is replaced on reconnect.
pub type Requests = Rc<RefCell<mpsc::Sender<pb::WatchRequest>>>;

/// An open watch.
pub struct WatchStream {
    requests: Requests,
    responses: Streaming<pb::WatchResponse>,
    /// Completes when the client leaves the endpoint that has the stream.
    moved: LocalBoxFuture<'static, ()>,
    request: pb::WatchCreateRequest,
    /// The events of fragments since the resume revision: those returned, and those on this stream.
    returned: usize,
    received: usize,
}

impl WatchStream {
    pub async fn open(client: &Client, request: pb::WatchCreateRequest) -> Result<Self, Failure> {
        let (requests, responses) = open_stream(client, &request).await?;
        Ok(Self {
            requests: Rc::new(RefCell::new(requests)),
            responses,
            moved: Box::pin(client.moved()),
            request,
            returned: 0,
            received: 0,
        })
    }

    /// Returns the next response, skipping creation acknowledgements. `None` when the server closes
    /// the stream.
    pub async fn next(&mut self, client: &Client) -> Result<Option<pb::WatchResponse>, Failure> {
        loop {
            let received = tokio::select! {
                biased;
                received = self.responses.message() => received,
                () = &mut self.moved => Err(Status::unavailable("the client has moved")),
            };
            let mut response = match received {
                // The token has ended between the login and the request.
                Ok(Some(refused))
                    if refused.created
                        && client.needs_login(Cause::of_text(&refused.cancel_reason)) =>
                {
                    self.reopen(client).await?;
                    continue;
                }
                Ok(Some(response)) => response,
                Ok(None) => return Ok(None),
                Err(status) if is_lost(&status) => {
                    self.reopen(client).await?;
                    continue;
                }
                Err(status) => return Err(status.into()),
            };
            let events = response.events.len();
            let repeated = self.returned - self.received;
            self.advance(&response);
            response.events.drain(..repeated.min(events));
            let is_repeated = events > 0 && response.events.is_empty();
            if (response.created || is_repeated) && !response.canceled {
                continue;
            }
            return Ok(Some(response));
        }
    }

    async fn reopen(&mut self, client: &Client) -> Result<(), Failure> {
        // If this call is cancelled, the next one must reopen the stream too.
        self.moved = Box::pin(std::future::ready(()));
        let (requests, responses) = open_stream(client, &self.request).await?;
        self.requests.replace(requests);
        self.responses = responses;
        self.moved = Box::pin(client.moved());
        self.received = 0;
        Ok(())
    }

    /// Advances the resume revision.
    fn advance(&mut self, response: &pb::WatchResponse) {
        let header_revision = response.header.map_or(0, |header| header.revision);
        let last = response.events.last().and_then(|event| event.kv.as_ref());
        let seen = last.map_or(header_revision, |pair| pair.mod_revision);
        let begins_later = response.created && self.request.start_revision != 0;
        self.received += response.events.len();
        self.returned = self.returned.max(self.received);
        if !response.canceled && !begins_later && !response.fragment {
            self.returned -= self.received;
            self.received = 0;
            // A watch that starts at a future revision keeps that revision.
            self.request.start_revision = self.request.start_revision.max(seen + 1);
        }
    }

    /// Returns a sender for progress requests.
    pub fn requests(&self) -> Requests {
        self.requests.clone()
    }
}

pub fn progress_request() -> pb::WatchRequest {
    let progress = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
    pb::WatchRequest { request_union: Some(progress) }
}

/// Like etcd's client, also reconnect after an internal error.
fn is_lost(status: &Status) -> bool {
    client::is_lost(status) || status.code() == Code::Internal
}

type Opened = (mpsc::Sender<pb::WatchRequest>, Streaming<pb::WatchResponse>);

async fn open_stream(client: &Client, request: &pb::WatchCreateRequest) -> Result<Opened, Failure> {
    // The token may have expired. A watch learns of that in a response, not from an error that
    // `call` would handle.
    client.authenticate().await?;
    let create = RequestUnion::CreateRequest(request.clone());
    let create = pb::WatchRequest { request_union: Some(create) };
    let senders = RefCell::new(None);
    let responses = client
        .call(Retry::Read, |connection| {
            let mut service = client.watch(connection);
            let (sender, receiver) = mpsc::channel(REQUESTS_MAX);
            // Cannot fail: the channel is empty.
            drop(sender.try_send(create.clone()));
            senders.replace(Some(sender));
            let mut request = Request::new(ReceiverStream::new(receiver));
            let leader = MetadataValue::from_static("true");
            request.metadata_mut().insert("hasleader", leader);
            async move { service.watch(request).await }
        })
        .await?;
    let sender = senders.take().ok_or_else(|| Failure::error("failed to open the watch stream"))?;
    Ok((sender, responses))
}

/// Builds a request to watch one key from a revision.
pub fn key_request(key: Bytes, start_revision: i64) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key, start_revision, ..Default::default() }
}
