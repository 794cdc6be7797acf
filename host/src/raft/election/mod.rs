//! HEADER

pub(crate) mod driver;
pub(crate) mod timer;
