//! HEADER

pub mod completion;
pub mod help;
pub mod options;
pub mod version;
