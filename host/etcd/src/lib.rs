//! Reads etcd's backups and data directories. These files are untrusted, and this crate never writes to them.
//!
//! - `backup`: validates a database file, and turns it into rows of the built-in state machine.
//! - `majority`: checks with running etcd members whether a *take-over* may start, in which Instar replaces
//!   etcd on etcd's own data directories.
//! - `member`: the data directory of a stopped etcd member, for a take-over in place.
//! - `rehearsal`: the messages for a dry run of a take-over (`instarctl rehearse`).
//! - `restore`: creates data directories from a backup.

pub mod backup;
mod limits;
pub mod majority;
pub mod member;
pub mod rehearsal;
pub mod restore;
