//! The events of keys, and the past events that a lagging watcher reads.

use bytes::Bytes;
use instar_apply::WatchEvent;
use instar_node::scheduler::{Client, Work};
use instar_node::watch::{self, Hub, PastEvents, ReadError};

use crate::backend::{RequestError, WatchBackend};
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
