//! One watch over its own stream: responses in order, begun again where it stopped when a server is lost.
//!
//! Where that is, every response says: one with events by the last of them, any other by the revision in its header. So
//! also a watch that has seen nothing yet misses nothing.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status, Streaming};

use crate::client::{self, Client, Repeat};
use crate::failure::Failure;

/// How many requests wait to be sent; a watch sends few.
const REQUESTS_MAX: usize = 16;

/// The way to the server that a watch has now: it is another one after a server was lost.
pub type Requests = Rc<RefCell<mpsc::Sender<pb::WatchRequest>>>;

/// A watch that has been created.
#[derive(Debug)]
pub struct Watching {
    requests: Requests,
    responses: Streaming<pb::WatchResponse>,
    request: pb::WatchCreateRequest,
}

impl Watching {
    pub async fn begin(client: &Client, request: pb::WatchCreateRequest) -> Result<Self, Failure> {
        let (requests, responses) = open(client, &request).await?;
        Ok(Self { requests: Rc::new(RefCell::new(requests)), responses, request })
    }

    /// The next response that says something; `None` when the server has ended the stream.
    pub async fn next(&mut self, client: &Client) -> Result<Option<pb::WatchResponse>, Failure> {
        loop {
            let response = match self.responses.message().await {
                Ok(Some(response)) => response,
                Ok(None) => return Ok(None),
                Err(status) if is_lost(&status) => {
                    let (requests, responses) = open(client, &self.request).await?;
                    self.requests.replace(requests);
                    self.responses = responses;
                    continue;
                }
                Err(status) => return Err(status.into()),
            };
            self.note(&response);
            if response.created && !response.canceled {
                continue;
            }
            return Ok(Some(response));
        }
    }

    /// Keeps where to begin again.
    fn note(&mut self, response: &pb::WatchResponse) {
        let told = response.header.map_or(0, |header| header.revision);
        let last = response.events.last().and_then(|event| event.kv.as_ref());
        let seen = last.map_or(told, |pair| pair.mod_revision);
        let begins_later = response.created && self.request.start_revision != 0;
        if !response.canceled && !begins_later {
            // A watch of the future waits for its revision.
            self.request.start_revision = self.request.start_revision.max(seen + 1);
        }
    }

    /// For whoever asks the server to tell its revision.
    pub fn requests(&self) -> Requests {
        self.requests.clone()
    }
}

pub fn progress_request() -> pb::WatchRequest {
    let progress = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
    pb::WatchRequest { request_union: Some(progress) }
}

/// As etcd's client sees it, an internal error is none of the watch's.
fn is_lost(status: &Status) -> bool {
    client::is_lost(status) || status.code() == Code::Internal
}

type Opened = (mpsc::Sender<pb::WatchRequest>, Streaming<pb::WatchResponse>);

async fn open(client: &Client, request: &pb::WatchCreateRequest) -> Result<Opened, Failure> {
    // The token may be too old by now. Of that a watch is told in a response, not by an error that `call` would mend.
    client.authenticate().await?;
    let create = RequestUnion::CreateRequest(request.clone());
    let create = pb::WatchRequest { request_union: Some(create) };
    let senders = RefCell::new(None);
    let responses = client
        .call(Repeat::Reading, |connection| {
            let mut service = client.watch(connection);
            let (sender, receiver) = mpsc::channel(REQUESTS_MAX);
            // The channel is new and takes it.
            drop(sender.try_send(create.clone()));
            senders.replace(Some(sender));
            let mut request = Request::new(ReceiverStream::new(receiver));
            let leader = MetadataValue::from_static("true");
            request.metadata_mut().insert("hasleader", leader);
            async move { service.watch(request).await }
        })
        .await?;
    let sender = senders.take().ok_or_else(|| Failure::error("no watch was opened"))?;
    Ok((sender, responses))
}

/// A watch of one key from a revision on.
pub fn of_key(key: Bytes, start_revision: i64) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key, start_revision, ..Default::default() }
}
