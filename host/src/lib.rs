//! Starts and stops a member. The code of a running member is in the other crates under `host/`.
//!
//! ```text
//! server > takeover > startup
//! ```

mod limits;
pub mod server;
pub mod startup;
pub mod takeover;
