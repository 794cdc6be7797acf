//! The backend for watching keys, which the Watch, Lock and Election services use.

use bytes::Bytes;
use instar_apply::WatchEvent;
use instar_node::watch::{Hub, PastEvents};

use super::identity::IdentityBackend;

/// For the Watch, Lock and Election services.
pub trait WatchBackend: IdentityBackend + PastEvents {
    /// The watch hub of this runtime.
    fn watches(&self) -> &Hub;

    /// The key's KeyValue before the event. `None` if there was none or it has been compacted.
    fn previous(&self, event: &WatchEvent) -> Option<Bytes>;
}
