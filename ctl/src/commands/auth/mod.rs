//! HEADER

pub mod enable;
pub mod role;
pub mod user;
