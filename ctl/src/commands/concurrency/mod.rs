//! HEADER

pub(crate) mod child;
pub mod elect;
pub mod lock;
pub mod session;
