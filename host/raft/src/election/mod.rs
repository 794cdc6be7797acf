//! Leader election: when to campaign, send heartbeats and step down.
//!
//! [`timer`] holds the timing rules, and [`driver`] applies them to openraft.

pub(crate) mod driver;
pub(crate) mod timer;
