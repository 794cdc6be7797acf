//! HEADER

pub(crate) mod changer;
pub(crate) mod wire;
