//! Commands that open the data directory of a stopped member, or a database file, without a server.

pub mod data_directory;
pub mod hashkv;
