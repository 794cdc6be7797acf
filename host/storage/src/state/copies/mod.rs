//! Copies of the whole state: snapshots, and the new files that are built from one or by a defragmentation.

pub(crate) mod defragment;
pub(crate) mod new_file;
pub(crate) mod position;
pub(crate) mod snapshot;
