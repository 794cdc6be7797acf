//! The events of keys, and the past events that a lagging watcher reads.

use std::error::Error;
use std::sync::Arc;

use bytes::Bytes;
use instar_apply::WatchEvent;
use instar_node::scheduler::{Client, Work};
use instar_node::watch::{self, Hub, PartEnd, PastEvents, ReadError, RowSpan, RowVisitor};
use instar_runtime::{ActiveQuerier, ResponseMemory};
use instar_storage::View;
use prost::Message;
use proto::instar::kv;

use crate::backend::{RequestError, WatchBackend};
use crate::limits::WATCH_PAGE_MEMORY_BYTES;
use crate::node_backend::worker::NodeBackend;

impl WatchBackend for NodeBackend {
    fn watches(&self) -> &Hub {
        &self.watches
    }

    fn previous(&self, event: &WatchEvent) -> Option<Bytes> {
        self.previous_values.get(event, || {
            // Damage takes the member out of service, which ends the stream.
            let value = instar_apply::previous_value(&*self.shared.views.latest(), event);
            value.map_err(|error| self.shared.storage_error(&error)).ok()?
        })
    }
}

impl PastEvents for NodeBackend {
    async fn page(&self, request: Bytes) -> Result<Option<Bytes>, ReadError> {
        self.read_past(move |reader, view| {
            let claim = ResponseMemory::new(WATCH_PAGE_MEMORY_BYTES).claim();
            match reader.query_through(view, view, &request, &claim) {
                Err(_) if claim.end_attempt().is_some() => Ok(None),
                page => Ok(Some(page?.body)),
            }
        })
        .await
    }

    async fn part<V: RowVisitor>(
        &self,
        span: RowSpan,
        mut visitor: V,
    ) -> Result<(V, PartEnd), ReadError> {
        self.read_past(move |reader, view| {
            // A page after the last revision has only the compacted revision.
            let step = kv::WatchStep { revision: i64::MAX, target_bytes: 0 };
            let request = kv::Request { kind: Some(kv::request::Kind::WatchStep(step)) };
            let last = kv::WatchPage::decode(reader.query(view, &request.encode_to_vec())?.body)?;
            let next = watch::read_part(view, &span, &mut visitor)?;
            Ok((visitor, PartEnd { next, compacted: last.compacted_revision }))
        })
        .await
    }
}

impl NodeBackend {
    async fn read_past<T: Send + 'static>(
        &self,
        read: impl FnOnce(&mut ActiveQuerier, &Arc<View>) -> Result<T, Box<dyn Error>> + Send + 'static,
    ) -> Result<T, ReadError> {
        let read = async {
            self.check_service()?;
            // A page serves the watchers of all clients that lag that far.
            let slot = self.shared.scheduler.admit(Client::member(), Work::WatchPage).await?;
            let view = self.shared.views.latest();
            let read =
                move |reader: &mut _| read(reader, &view).map_err(|it| ReadError(it.to_string()));
            self.query_pool.run_charged(slot, read).await
        };
        read.await.map_err(|error: RequestError| ReadError(error.to_string()))?
    }
}
