//! The two ends of a snapshot transfer between members. The format is in `copies::snapshot`.

pub(crate) mod receiver;
pub(crate) mod source;
