//! Listening sockets, and the I/O adapters between a client's socket and HTTP/2.

pub(crate) mod connection_limit;
pub(crate) mod drain;
pub(crate) mod http2;
pub(crate) mod listener;
pub(crate) mod malformed;
pub(crate) mod protocol;
pub(crate) mod rewind;
pub(crate) mod socket;
pub(crate) mod window;
pub(crate) mod write_coalescing;
