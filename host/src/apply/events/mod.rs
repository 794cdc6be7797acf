//! HEADER

pub(crate) mod event;
pub(crate) mod feed;
pub(crate) mod prefix_filter;
