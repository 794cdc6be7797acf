//! `export` and `import`, which copy a prefix through a file. They use only etcd's API, apart from
//! asking Instar for its mounts.

mod destination;
pub mod export;
mod format;
pub mod import;
mod input;
mod report;
mod requests;
mod retry;
