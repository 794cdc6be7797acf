//! Outgoing communication with peers, and the snapshot transfer that both sides use.
//!
//! [`client`] owns the connections and implements openraft's network traits. The other modules are
//! its building blocks. Incoming requests are served by `crate::peer_service`.

pub mod channel;
pub mod client;
pub mod connector;
mod delivery;
pub(crate) mod error;
pub(crate) mod lazy_replication;
mod link;
pub(crate) mod message_age;
mod offload;
pub(crate) mod peer_state;
pub(super) mod rejection;
pub(crate) mod snapshot;
pub(crate) mod snapshot_partials;
pub(crate) mod snapshot_progress;
pub(crate) mod snapshot_sender;
pub(crate) mod stream_pool;
