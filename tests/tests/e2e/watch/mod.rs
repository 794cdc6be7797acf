//! Tests of watches: compared with etcd, under faults, and with misbehaving clients.

mod backlogs;
mod differential;
mod guarantees;
mod known_bugs;
mod load;
mod progress;
mod streams;
mod tools;
mod writer;

pub use backlogs::backlogs_arrive_on_an_idle_store;
pub use differential::random_streams_match_etcd;
pub use guarantees::guarantees_hold_under_faults;
pub use known_bugs::{known_etcd_bugs_are_absent, leader_loss_ends_require_leader_stream};
pub use load::{Intensity, REQUEST_TIMEOUT, WatchLoad};
pub use progress::periodic_progress_matches_etcd;
pub use streams::{
    fragments_and_half_close_match_etcd, key_bytes_per_stream_are_limited,
    stalled_readers_use_bounded_memory, ten_thousand_streams_use_bounded_memory,
    watchers_per_stream_are_limited,
};
pub use tools::etcd_tools_work;
