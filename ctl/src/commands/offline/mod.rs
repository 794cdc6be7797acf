//! HEADER

pub mod data_directory;
pub mod file_hash;
pub mod restore;
