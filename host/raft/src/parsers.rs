//! The parsers of what peers send, for the fuzz target in `tests/fuzz`.

pub use super::peer_service::append::{append_request, append_response};
pub use super::peer_service::{proposals_from_pb, vote_request};
pub use super::reconfigure::wire::{attempt_from_pb, attempt_to_pb, change_from_pb, change_to_pb};
pub use super::transport::client::append::append_result;
pub use super::transport::snapshot::receive as receive_snapshot;
pub use super::transport::snapshot_partials::Partials;
pub use super::types::{entry_from_pb, entry_to_pb, log_id_to_pb, vote_to_pb};
