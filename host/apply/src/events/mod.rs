//! Watch events, and the feed that carries them from the apply thread to the watch hubs.

pub(crate) mod event;
pub(crate) mod feed;
pub(crate) mod intervals;
pub(crate) mod prefix_filter;
pub(crate) mod previous;
