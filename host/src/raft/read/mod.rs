//! HEADER

pub(crate) mod leader_client;
pub(crate) mod leadership_check;
pub(crate) mod read_index;
