//! Watches: beside etcd's, under faults, and against clients that mean no good.

mod backlogs;
mod differential;
mod load;
mod named;
mod progress;
mod promises;
mod shapes;
mod tools;
mod writer;

pub use backlogs::backlogs_arrive_on_an_idle_store;
pub use differential::same_streams;
pub use load::{Intensity, WatchLoad};
pub use named::{etcds_known_bugs, no_leader_ends_the_stream};
pub use progress::periodic_progress_is_etcds;
pub use promises::promises_hold_under_faults;
pub use shapes::{
    a_stream_of_long_keys, a_stream_of_many_watchers, readers_that_stop,
    requests_and_responses_are_etcds, ten_thousand_streams,
};
pub use tools::etcds_tools_work;
