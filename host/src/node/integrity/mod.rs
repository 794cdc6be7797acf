//! HEADER

pub(crate) mod hash_checks;
pub(crate) mod monitor;
pub(crate) mod resync;
pub(crate) mod scrub;
