//! Linearizable reads, and other requests that need a confirmed leader.
//!
//! [`read_index`] serves batches of reads through [`leader_client`], which uses
//! [`leadership_check`] when this member leads.

pub mod leader_client;
pub mod leadership_check;
pub(crate) mod read_index;
