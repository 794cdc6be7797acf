//! What a member knows about its load: which clients and keys cause it, and how it has changed.
//!
//! ```text
//! call ─> Account ─> its thread's Tally ─> rows of a thread ─> of a member ─> of the cluster
//!                 └> RequestLog
//! ```
//!
//! - All of it is local to the member, and lost at a restart. No request waits for any of it.
//! - Memory is bounded whatever clients send: names are cut off, and counted in a [`Sketch`].
//! - Counting a request takes no lock that another thread uses. It allocates only for a name that
//!   is new in the current interval.
//!
//! How `instarctl top` counts:
//!
//! - The estimated work is 20 µs per request, 10 ns per byte in, 1 ns per byte out, and the time of large reads and
//!   module queries.
//! - `--by prefix` descends to the `/` at which keys differ, unless a prefix has over 128 branches. A range counts
//!   under the prefix that its keys share, and a transaction under its first key.
//! - `\xNN` in a name stands for an unprintable byte.
//! - `--by size` leaves out the overhead of storage.

mod account;
mod leases;
mod line_limit;
pub mod prefixes;
mod request_log;
pub mod rows;
mod samples;
mod sketch;
mod source;
mod tally;

pub use account::{Account, Notes, Stage};
pub use leases::Leases;
pub use line_limit::LineLimit;
pub use request_log::{Filter, RequestLog, RequestLogError, RequestLogWriter};
pub use samples::{Reading, Samples};
pub use sketch::Sketch;
pub use source::Source;
pub use tally::Tally;
