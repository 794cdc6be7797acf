//! The events of keys, and the past events that a lagging watcher reads.

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::{InternalRaftRequest, RangeRequest, RangeResponse};
use proto::instar::kv;

use crate::api::backend::{RequestError, WatchBackend};
use crate::apply::{self, WatchEvent};
use crate::runtime::QueryError;
use crate::scheduler::{Client, Work};
use crate::server::backend::node_backend::NodeBackend;
use crate::watch::{self, Hub, PastEvents, ReadError};

impl WatchBackend for NodeBackend {
    fn watches(&self) -> &Hub {
        &self.watches
    }

    fn previous(&self, event: &WatchEvent) -> Option<Bytes> {
        self.previous_values.get(event, || self.read_previous(event))
    }
}

impl NodeBackend {
    /// The key's value at the revision before the event.
    fn read_previous(&self, event: &WatchEvent) -> Option<Bytes> {
        let range = RangeRequest {
            key: Bytes::copy_from_slice(event.key()),
            revision: event.revision - 1,
            ..RangeRequest::default()
        };
        let etcd = InternalRaftRequest { range: Some(range), ..InternalRaftRequest::default() };
        // The watcher's permission was checked when the watch was created.
        let request = apply::internal_request(kv::request::Kind::Etcd(etcd));
        let view = self.shared.views.latest();
        match self.with_reader(|reader| reader.query(&view, &request)) {
            Ok(reply) => {
                let response = RangeResponse::decode(reply.body).ok()?;
                Some(response.kvs.into_iter().next()?.encode_to_vec().into())
            }
            // The revision has been compacted.
            Err(QueryError::Rejected(_)) => None,
            Err(error) => {
                tracing::warn!(%error, "cannot read the previous value; sending the watch event without it");
                None
            }
        }
    }
}

impl PastEvents for NodeBackend {
    async fn page(&self, request: Bytes) -> Result<Bytes, ReadError> {
        let read = async {
            self.check_service()?;
            // A page serves the watchers of all clients that lag that far.
            let slot = self.shared.scheduler.admit(Client::member(), Work::WatchPage).await?;
            let view = self.shared.views.latest();
            let page = self.query_pool.run_charged(slot, move |reader| {
                watch::read_page(&view, &request, |query| Ok(reader.query(&view, query)?.body))
            });
            page.await
        };
        let page = read.await.map_err(|error: RequestError| ReadError(error.to_string()))?;
        page.map_err(|error| ReadError(error.to_string()))
    }
}
