//! Reads what etcd wrote. All of it is untrusted, and nothing here writes to it.
//!
//! - `backup`: validates a database file, and turns it into rows of the built-in state machine.
//! - `majority`: checks with running etcd members whether a take-over may start.
//! - `member`: the data directory of a stopped etcd member, for a take-over in place.
//! - `rehearsal`: the messages with which a take-over is rehearsed.
//! - `restore`: creates data directories from a backup.

pub mod backup;
mod limits;
pub mod majority;
pub mod member;
pub mod rehearsal;
pub mod restore;
