//! HEADER

pub(crate) mod cors;
pub(crate) mod identity;
pub(crate) mod passwords;
pub(crate) mod tokens;
