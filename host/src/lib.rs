//! Starts and stops a member. What runs in between is in the crates beside this folder.
//!
//! ```text
//! server > takeover > startup
//! ```

mod limits;
pub mod server;
pub mod startup;
pub mod takeover;
